package filesync

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"text/template"
	"text/template/parse"
)

// Go writes placeholders such as <no value> and %!d(string=a) instead of failing. They are caught where they would arise,
// because in the output they look the same as a stored value that contains such text.

var errNull = errors.New(`the value is null or missing, or contains a null; use default, if or json, as in {{ .port | default "80" }}`)

// guardFunctions replace the built-in functions that format values, and include those that [guard] inserts.
var guardFunctions = template.FuncMap{
	"print":    withoutNull(fmt.Sprint),
	"println":  withoutNull(fmt.Sprintln),
	"html":     withoutNull(template.HTMLEscaper),
	"js":       withoutNull(template.JSEscaper),
	"urlquery": withoutNull(template.URLQueryEscaper),
	"printf":   printf,
	indexable:  asIndexable,

	compared + "print":  fmt.Sprint,
	compared + "printf": comparedPrintf,
}

const (
	indexable = "_indexable" // the name of [asIndexable] in a template
	compared  = "_compared_" // precedes the name of a function whose result is only compared
)

// guard pipes everything that a template writes through print, and the operands of index and slice through [asIndexable].
func guard(node parse.Node) {
	pipeInto := func(pipe *parse.PipeNode, function string) {
		name := parse.NewIdentifier(function).SetPos(pipe.Pos)
		pipe.Cmds = append(pipe.Cmds, &parse.CommandNode{Pos: pipe.Pos, Args: []parse.Node{name}})
	}
	switch n := node.(type) {
	case *parse.ListNode:
		for i := 0; n != nil && i < len(n.Nodes); i++ {
			guard(n.Nodes[i])
		}
	case *parse.IfNode:
		guard(&n.BranchNode)
	case *parse.RangeNode:
		guard(&n.BranchNode)
	case *parse.WithNode:
		guard(&n.BranchNode)
	case *parse.BranchNode:
		guard(n.Pipe)
		guard(n.List)
		guard(n.ElseList)
	case *parse.TemplateNode:
		guard(n.Pipe)
	case *parse.ChainNode:
		guard(n.Node)
	case *parse.ActionNode:
		if guard(n.Pipe); len(n.Pipe.Decl) == 0 {
			pipeInto(n.Pipe, "print")
		}
	case *parse.PipeNode:
		for i := 0; n != nil && i < len(n.Cmds); i++ {
			args := n.Cmds[i].Args
			for _, arg := range args {
				guard(arg)
			}
			switch f, _ := args[0].(*parse.IdentifierNode); {
			case f == nil:
			case f.Ident == "eq" || f.Ident == "ne":
				allowNull(n.Cmds[:i])
				for _, arg := range args {
					if operand, ok := arg.(*parse.PipeNode); ok && len(operand.Decl) == 0 {
						allowNull(operand.Cmds)
					}
				}
			case len(args) > 1 && (f.Ident == "index" || f.Ident == "slice"):
				operand, ok := args[1].(*parse.PipeNode)
				if !ok {
					operand = &parse.PipeNode{Pos: f.Pos, Cmds: []*parse.CommandNode{{Pos: f.Pos, Args: []parse.Node{args[1]}}}}
				}
				pipeInto(operand, indexable)
				args[1] = operand
			}
		}
	}
}

// allowNull lets a pipeline that is only compared end by formatting a null, as in eq (print .tls) "true".
func allowNull(pipeline []*parse.CommandNode) {
	if len(pipeline) == 0 {
		return
	}
	if f, ok := pipeline[len(pipeline)-1].Args[0].(*parse.IdentifierNode); ok && (f.Ident == "print" || f.Ident == "printf") {
		f.Ident = compared + f.Ident
	}
}

func comparedPrintf(format string, values ...any) (string, error) {
	if hasNull(values) {
		return fmt.Sprintf(format, values...), nil
	}
	return printf(format, values...)
}

// noParts is the result of split for an empty value.
type noParts []string

// asIndexable keeps index (split "," "") 0 working, as the empty string.
func asIndexable(v any) any {
	if _, ok := v.(noParts); ok {
		return []string{""}
	}
	return v
}

func withoutNull(format func(...any) string) func(...any) (string, error) {
	return func(values ...any) (string, error) {
		if hasNull(values) {
			return "", errNull
		}
		return format(values...), nil
	}
}

// hasNull reports whether a value would print as <nil>, in whole or in part. Typed values never do.
func hasNull(v any) bool {
	switch v := v.(type) {
	case []any:
		return slices.ContainsFunc(v, hasNull)
	case map[string]any:
		return hasNull(slices.Collect(maps.Values(v)))
	}
	return v == nil
}

// badVerb starts each of fmt's placeholders for a format that does not fit its operands.
const badVerb = "%!"

func printf(format string, values ...any) (string, error) {
	if hasNull(values) && format != "%T" {
		return "", errNull
	}
	probes := slices.Clone(values)
	for i, v := range values {
		if _, ok := v.(int); !ok { // it may be the width of %*s
			probes[i] = verbProbe{v}
		}
	}
	if strings.Contains(fmt.Sprintf(strings.ReplaceAll(format, "%%", "_"), probes...), badVerb) {
		return "", errors.New("the format does not fit the values; pass one value per verb, and use %v for any value, %d with int, and %% for a percent sign")
	}
	return fmt.Sprintf(format, values...), nil
}

// verbProbe prints badVerb if a verb does not fit its value, and never any of that value's own text.
type verbProbe struct{ value any }

func (p verbProbe) Format(f fmt.State, verb rune) {
	text := fmt.Sprintf(fmt.FormatString(f, verb), p.value)
	if strings.Count(text, badVerb) > strings.Count(fmt.Sprint(p.value), badVerb) {
		fmt.Fprint(f, badVerb)
	}
}
