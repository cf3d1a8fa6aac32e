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

// Go writes placeholders such as <no value> and %!d(string=a) instead of failing. In the output
// they look the same as a stored value that contains such text, so they are caught where they
// arise. A template may format a null and never write the result, however, so that text is only
// marked by its type, which the text functions pass on.
type (
	nullText string // made from a null; writing it fails
	goText   string // made from Go's notation for a list, a map or an item of keys; writing it also fails
)

// falseText is the text of a false that is not a string. Go takes any text that is not empty as true,
// so a condition gets it as a [falseOperand].
type falseText string

func spellsFalse(text string) bool { return text == "false" || text == "False" || text == "FALSE" }

// isFalse reports whether v is a [falseText], or the boolean that --typed returns in its place.
func isFalse(v any) bool {
	_, ok := v.(falseText)
	return ok || v == false
}

// falseOperand has its own type because and and or return an operand, which must be text again.
type falseOperand bool

func asOperand(v any) any {
	if _, ok := v.(falseText); ok {
		return falseOperand(false)
	}
	return v
}

func fromOperand(v any) any {
	if _, ok := v.(falseOperand); ok {
		return falseText("false")
	}
	return v
}

const indexExample = `{{ index . "port" | default "80" }}`

var (
	errNull       = errors.New("the value is null or missing, or contains a null; use default, if or json, as in " + indexExample)
	errGoNotation = errors.New("a list, a map or an item of keys would be written in Go's notation, such as [a b]; use json, join or .Value")
)

// guardFunctions replace the built-in functions that format values, and include those that [guard]
// inserts into operands.
var guardFunctions = template.FuncMap{
	"print":    marking(fmt.Sprint),
	"println":  marking(fmt.Sprintln),
	"html":     marking(template.HTMLEscaper),
	"js":       marking(template.JSEscaper),
	"urlquery": marking(template.URLQueryEscaper),
	"printf":   printf,
	indexable:  asIndexable,
	unmarked:   unmark,
	tested:     asOperand,
	untested:   fromOperand,
	written:    checkWritten,
}

// The names of the functions that [guard] inserts.
const (
	indexable = "_indexable"
	unmarked  = "_unmarked"
	tested    = "_tested"
	untested  = "_untested"
	written   = "_written_value"
)

// guard pipes everything that a template writes through [checkWritten], each condition through
// [asOperand], and each operand through its [operandGuard].
func guard(node parse.Node) {
	switch n := node.(type) {
	case *parse.ListNode:
		for i := 0; n != nil && i < len(n.Nodes); i++ {
			guard(n.Nodes[i])
		}
	case *parse.IfNode:
		guard(&n.BranchNode)
		n.Pipe = pipeThrough(n.Pipe, tested)
	case *parse.RangeNode:
		guard(&n.BranchNode)
	case *parse.WithNode:
		guard(&n.BranchNode)
		n.Pipe = pipeThrough(n.Pipe, tested)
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
			action := &parse.StringNode{Pos: n.Pos, Quoted: "(" + n.Pipe.String() + ")"} // errors show Quoted
			n.Pipe.Cmds = append(n.Pipe.Cmds, callNode(n.Pos, written, action))
		}
	case *parse.PipeNode:
		for i := 0; n != nil && i < len(n.Cmds); i++ {
			args := n.Cmds[i].Args
			for _, arg := range args {
				guard(arg)
			}
			if f, ok := args[0].(*parse.IdentifierNode); ok {
				guardOperands(f.Ident, args[1:])
				if through := operandGuard(f.Ident, len(args)-1); i > 0 && through != "" { // the piped operand
					n.Cmds = slices.Insert(n.Cmds, i, callNode(f.Pos, through))
					i++
				}
				if f.Ident == "and" || f.Ident == "or" {
					i++
					n.Cmds = slices.Insert(n.Cmds, i, callNode(f.Pos, untested))
				}
			}
		}
	}
}

// guardOperands pipes each operand that is not a constant through its [operandGuard].
func guardOperands(function string, operands []parse.Node) {
	for i, operand := range operands {
		isConstant := slices.Contains([]parse.NodeType{parse.NodeString, parse.NodeNumber, parse.NodeNil}, operand.Type())
		if through := operandGuard(function, i); through != "" && !isConstant {
			operands[i] = pipeThrough(operand, through)
		}
	}
}

// operandGuard returns the name of the function through which operand i of a function passes, or "".
func operandGuard(function string, i int) string {
	switch {
	case function == "not", function == "and", function == "or":
		return tested
	case i == 0 && (function == "index" || function == "slice"):
		return indexable
	case function == "index", i == 0 && slices.Contains([]string{"key", "keys", "env", "split", "replace"}, function):
		return unmarked // it is only searched for, and must be a plain string
	}
	return ""
}

// pipeThrough returns a pipeline that passes the value of node to a function. A variable that node
// declares keeps the original value.
func pipeThrough(node parse.Node, function string) *parse.PipeNode {
	pos := node.Position()
	pipe, ok := node.(*parse.PipeNode)
	if !ok || len(pipe.Decl) > 0 {
		pipe = &parse.PipeNode{Pos: pos, Cmds: []*parse.CommandNode{{Pos: pos, Args: []parse.Node{node}}}}
	}
	pipe.Cmds = append(pipe.Cmds, callNode(pos, function))
	return pipe
}

func callNode(pos parse.Pos, function string, args ...parse.Node) *parse.CommandNode {
	return &parse.CommandNode{Pos: pos, Args: append([]parse.Node{parse.NewIdentifier(function).SetPos(pos)}, args...)}
}

// checkWritten formats a value for the output. Its first operand only shows the action in errors.
func checkWritten(_ string, value any) (string, error) {
	switch {
	case hasNull(value):
		return "", errNull
	case inGoNotation(value):
		return "", errGoNotation
	}
	return fmt.Sprint(value), nil
}

// noParts is the result of split for an empty value.
type noParts []string

// asIndexable keeps index (split "," "") 0 working, as the empty string.
func asIndexable(v any) any {
	if _, ok := v.(noParts); ok {
		return []string{""}
	}
	if text, ok := v.(falseText); ok { // a part of it is not false
		return string(text)
	}
	return v
}

func marking(format func(...any) string) func(...any) any {
	return func(values ...any) any { return marked(format(slices.Clone(values)...), values...) } // the escapers overwrite nulls
}

// marked returns a text that was made from values, as a [nullText], a [goText], a [falseText] or
// a string.
func marked(text string, values ...any) any {
	switch {
	case hasNull(values):
		return nullText(text)
	case slices.ContainsFunc(values, inGoNotation):
		return goText(text)
	case spellsFalse(text) && slices.ContainsFunc(values, isFalse):
		return falseText(text)
	}
	return text
}

func unmark(v any) any {
	switch v.(type) {
	case nullText, goText, falseText:
		return fmt.Sprint(v)
	}
	return v
}

func inGoNotation(v any) bool {
	switch v.(type) {
	case goText, []any, map[string]any, []string, noParts, templateKey, unopenedKey, keyList:
		return true
	}
	return false
}

// hasNull reports whether a value would print as <nil>, in whole or in part. Typed values never do.
func hasNull(v any) bool {
	switch v := v.(type) {
	case nullText, []nullText:
		return true
	case []any:
		return slices.ContainsFunc(v, hasNull)
	case map[string]any:
		return hasNull(slices.Collect(maps.Values(v)))
	}
	return v == nil
}

// badVerb starts each of fmt's placeholders for a format that does not fit its operands.
const badVerb = "%!"

func printf(formatValue any, values ...any) (any, error) {
	format, err := textOf(formatValue)
	if format == "%T" && len(values) == 1 {
		return fmt.Sprintf("%T", unmark(values[0])), nil
	}
	text := marked(fmt.Sprintf(format, values...), append(values, formatValue)...)
	if err != nil || hasNull(text) {
		return text, err
	}
	probes := slices.Clone(values)
	for i, v := range values {
		if _, ok := v.(int); !ok { // it may be the width of %*s
			probes[i] = verbProbe{v}
		}
	}
	if strings.Contains(fmt.Sprintf(strings.ReplaceAll(format, "%%", "_"), probes...), badVerb) {
		if slices.Contains(values, any(typedNull(""))) {
			return nullText(fmt.Sprint(text)), nil
		}
		return "", errors.New("the format does not fit the values; pass one value per verb, and use %v for any value, %d with int, and %% for a percent sign")
	}
	return text, nil
}

// verbProbe prints badVerb if a verb does not fit its value, and never any of that value's own
// text.
type verbProbe struct{ value any }

func (p verbProbe) Format(f fmt.State, verb rune) {
	text := fmt.Sprintf(fmt.FormatString(f, verb), p.value)
	if strings.Count(text, badVerb) > strings.Count(fmt.Sprint(p.value), badVerb) {
		fmt.Fprint(f, badVerb)
	}
}
