package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// exitCodes starts the last paragraph of a command's help. Semicolons separate the codes.
const exitCodes = "Exit codes: "

// page builds the Markdown of a generated reference.
type page struct{ strings.Builder }

func (p *page) heading(level int, title string) {
	fmt.Fprintf(p, "\n%s %s\n", strings.Repeat("#", level), title)
}

func (p *page) paragraph(text string) { fmt.Fprintf(p, "\n%s\n", wrap(text, "", "", 120)) }

func (p *page) codeBlock(text string) { fmt.Fprintf(p, "\n```text\n%s\n```\n", text) }

func (p *page) header(titles ...string) {
	fmt.Fprintf(p, "\n| %s |\n|%s\n", strings.Join(titles, " | "), strings.Repeat("---|", len(titles)))
}

func (p *page) row(cells ...string) {
	for _, cell := range cells {
		fmt.Fprintf(p, "| %s ", strings.ReplaceAll(cell, "|", `\|`))
	}
	p.WriteString("|\n")
}

// helpText renders the description of a command, in which examples are indented.
func (p *page) helpText(text string) {
	for block := range strings.SplitSeq(strings.TrimSpace(text), "\n\n") {
		if indent := block[:len(block)-len(strings.TrimLeft(block, " "))]; indent != "" {
			p.codeBlock(strings.ReplaceAll(block[len(indent):], "\n"+indent, "\n"))
		} else {
			p.paragraph(escape(block))
		}
	}
}

// options renders a table of flags, without its empty columns.
func (p *page) options(options []option) {
	if len(options) == 0 {
		return
	}
	rows := [][]string{{"Flag", "Variable", "Default", "Description"}}
	for _, o := range options {
		fallback := code(o.fallback)
		if strings.Contains(o.fallback, " ") {
			fallback = escape(o.fallback)
		}
		rows = append(rows, []string{code(o.usage), code(o.variable), fallback, escape(o.help)})
	}
	for column := len(rows[0]) - 1; column >= 0; column-- {
		if slices.ContainsFunc(rows[1:], func(row []string) bool { return row[column] != "" }) {
			continue
		}
		for i := range rows {
			rows[i] = slices.Delete(rows[i], column, column+1)
		}
	}
	p.header(rows[0]...)
	for _, row := range rows[1:] {
		p.row(row...)
	}
}

var exitCode = regexp.MustCompile(`^(\d+) (.*)`)

// usualExitCodes are stated once, at the top of docs/reference/cli.md.
var usualExitCodes = []string{"0 done", "0 written", "0 restored", "1 failed", "1 no response", "1 rejected or no response", "2 usage error"}

func (p *page) exitCodes(list string) {
	items := slices.DeleteFunc(strings.Split(strings.TrimSuffix(list, "."), "; "), func(item string) bool {
		return item == "" || slices.Contains(usualExitCodes, item)
	})
	if len(items) == 0 {
		return
	}
	p.header("Exit code", "Meaning")
	for _, item := range items {
		if m := exitCode.FindStringSubmatch(item); m != nil {
			p.row(m[1], escape(m[2]))
		} else {
			p.row("any", escape(item))
		}
	}
}

// literal matches the parts of a help text that must be code in Markdown: flags, variables, URLs
// and wildcards.
var literal = regexp.MustCompile(`--(?:[a-z][a-z-]*)?|\$?\b[A-Z]+_[A-Z_]+|\b[a-z]+://(?:[\w.]*\w)?|(?:\w+\.)*[*>]|\{\}`)

func escape(text string) string { return literal.ReplaceAllStringFunc(text, code) }

func code(text string) string {
	if text == "" {
		return ""
	}
	return "`" + text + "`"
}

func link(heading string) string { return fmt.Sprintf("[%s](#%s)", heading, anchor(heading)) }

func anchor(heading string) string { return strings.ToLower(strings.ReplaceAll(heading, " ", "-")) }

// wrap breaks text into lines of at most width bytes. The first line starts with first, and the
// others with next.
func wrap(text, first, next string, width int) string {
	var lines []string
	for word := range strings.FieldsSeq(text) {
		switch last := len(lines) - 1; {
		case last < 0:
			lines = append(lines, first+word)
		case len(lines[last])+1+len(word) > width:
			lines = append(lines, next+word)
		default:
			lines[last] += " " + word
		}
	}
	return strings.Join(lines, "\n")
}
