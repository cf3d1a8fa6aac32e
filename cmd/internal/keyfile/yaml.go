package keyfile

import (
	"encoding/base64"
	"regexp"
	"strings"
	"unicode"

	"github.com/watchcast/watchcast/cmd/internal/document"
)

// maxYAMLNameBytes is below the 1024 characters that a name may have without a preceding question
// mark.
const maxYAMLNameBytes = 1000

// appendYAML appends the members of a map or the items of a list, each line starting with indent.
func appendYAML(data []byte, n document.Node, indent string) []byte {
	inner := indent + "  "
	for _, child := range n.Children {
		data = append(data, indent...)
		if n.Kind == document.List {
			data = append(data, '-')
		} else {
			data = append(data, yamlName(child.Name, indent)+":"...)
		}
		switch {
		case child.Blank:
			data = append(data, '\n')
		case inline(child, inner):
			data = append(appendYAMLValue(append(data, ' '), child, inner), '\n')
		case n.Kind == document.List: // the first line of the item follows the dash
			data = append(append(data, ' '), appendYAML(nil, child, inner)[len(inner):]...)
		default:
			data = appendYAML(append(data, '\n'), child, inner)
		}
	}
	return data
}

func yamlName(name, indent string) string {
	if !plainYAML(name) {
		name = quote(name)
	}
	if len(name) > maxYAMLNameBytes {
		return "? " + name + "\n" + indent
	}
	return name
}

// appendYAMLValue appends an inline value. indent starts each line of a multi-line string.
func appendYAMLValue(data []byte, n document.Node, indent string) []byte {
	unescaped := n.Kind == document.String && avoidsEscapes(n.Text) && !strings.ContainsFunc(n.Text, needsEscape)
	switch {
	case n.Kind == document.Binary:
		return base64.StdEncoding.AppendEncode(append(data, "!!binary "...), []byte(n.Text))
	case n.Kind == document.String && plainYAML(n.Text), unescaped && !needsQuotes.MatchString(n.Text):
		return append(data, n.Text...)
	case unescaped && !strings.ContainsAny(n.Text, "'\n"):
		return append(data, "'"+n.Text+"'"...)
	case n.Kind == document.String && blockYAML(n.Text), unescaped && !needsBlockHints.MatchString(n.Text):
		body, newline := strings.CutSuffix(n.Text, "\n")
		data = append(data, '|')
		if !newline {
			data = append(data, '-')
		}
		return append(data, strings.ReplaceAll("\n"+body, "\n", "\n"+indent)...)
	}
	return appendJSON(data, mapScalars(n, yamlScalar), " ")
}

// yamlScalar prepares a scalar for [appendJSON], which writes numbers without quotes.
func yamlScalar(n document.Node) document.Node {
	if n.Plain {
		n.Kind = document.Number
	} else if n.Kind == document.Number {
		n.Text = YAMLNumber(n.Text)
	}
	return n
}

// YAMLNumber returns a JSON number in a notation that every YAML parser reads as a number. YAML 1.1
// parsers, such as PyYAML, accept an exponent only with a sign and after a decimal point.
func YAMLNumber(number string) string {
	mantissa, exponent, scientific := strings.Cut(strings.ToLower(number), "e")
	if !scientific {
		return number
	}
	if !strings.Contains(mantissa, ".") {
		mantissa += ".0"
	}
	if !strings.ContainsAny(exponent, "+-") {
		exponent = "+" + exponent
	}
	return mantissa + "e" + exponent
}

// plainYAML reports whether every YAML parser reads text without quotes as this string.
func plainYAML(text string) bool {
	return plainWord.MatchString(text) && !otherThanString.MatchString(text)
}

var (
	plainWord       = regexp.MustCompile(`^[A-Za-z/][A-Za-z0-9_./@+-]*$`)
	otherThanString = regexp.MustCompile(`(?i)^(true|false|yes|no|on|off|y|n|null|inf|nan)$`)
	// needsQuotes matches the text that YAML's syntax does not allow as a plain scalar in a block.
	needsQuotes = regexp.MustCompile("^([ ?:,\\[\\]{}#&*!|>'\"%@`]|- )|: | #|[: ]$|[\t\n]")
	// needsBlockHints matches the text that starts with whitespace, or whose last line has nothing else.
	needsBlockHints = regexp.MustCompile(`^\s|\n[ \t]*\n$|\n[ \t]+$`)
)

// needsEscape reports whether YAML can represent r only in double quotes.
func needsEscape(r rune) bool {
	return r == unicode.ReplacementChar || r != '\t' && r != '\n' && !unicode.IsPrint(r)
}

// blockYAML reports whether text can be written as a block scalar, which is easier to read than
// escapes.
func blockYAML(text string) bool {
	body, _ := strings.CutSuffix(text, "\n")
	if !strings.Contains(text, "\n") || strings.IndexByte(" \t\n", text[0]) >= 0 {
		return false
	}
	for line := range strings.SplitSeq(body, "\n") {
		if strings.TrimSpace(line) == "" || strings.ContainsFunc(line, needsEscape) {
			return false
		}
	}
	return true
}
