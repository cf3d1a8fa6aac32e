// Package document parses JSON, YAML and TOML that users provide into one kind of tree.
//
// It is the only reader of these formats for imports and config files, and it bounds what a small
// or mistaken file can cost: the number of values, their nesting, and what aliases expand to.
// Scalars keep their spelling, so 0100 and 1.10 survive. An error is one line, with the line number
// and, for common mistakes, advice. It never quotes a value, which may be a secret.
package document

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/big"
	"slices"
	"strconv"
	"strings"
)

// Kind is the type of a value.
type Kind uint8

// The kinds before Map are scalars.
const (
	Null Kind = iota
	String
	Number
	Bool
	Time
	Binary
	Map
	List
)

// Node is a value. The zero Node is null.
type Node struct {
	Name     string // in the parent map
	Text     string // of a scalar: a string's content, decoded bytes, or the spelling of any other
	Children []Node // members of a map, whose names are unique, or items of a list
	Line     int32  // 0 if unknown
	Kind     Kind
	Plain    bool // an unquoted YAML scalar, whose type depends on the parser
	Blank    bool // a YAML null that is not spelled out
	// Bare and BareName are set for YAML text that is not in double quotes, so its quotes and
	// backslashes are not escaped.
	Bare, BareName bool
	Escaped        bool // a JSON string that starts with an escape
}

// Member returns the member of a map, or null if there is none.
func (n Node) Member(name string) Node {
	for _, m := range n.Children {
		if m.Name == name && n.Kind == Map {
			return m
		}
	}
	return Node{}
}

// Literal returns a number or boolean in JSON's notation: 31 for 0x1F, true for True. It returns
// false for other kinds, and for infinity and NaN.
func (n Node) Literal() (string, bool) {
	switch {
	case n.Kind == Bool:
		text := strings.ToLower(n.Text)
		return text, text == "true" || text == "false"
	case n.Kind != Number:
		return "", false
	case json.Valid([]byte(n.Text)):
		return n.Text, true
	}
	digits := strings.ReplaceAll(n.Text, "_", "")
	if i, ok := new(big.Int).SetString(digits, 0); ok {
		return i.String(), true
	}
	f, err := strconv.ParseFloat(digits, 64)
	return formatFloat(f), err == nil && !math.IsInf(f, 0) && !math.IsNaN(f)
}

// formatFloat always includes a decimal point, without which YAML 1.1 reads an integer or a string.
func formatFloat(f float64) string {
	mantissa, exponent, scientific := strings.Cut(strconv.FormatFloat(f, 'g', -1, 64), "e")
	if a := math.Abs(f); 1e-6 <= a && a < 1e21 {
		mantissa, scientific = strconv.FormatFloat(f, 'f', -1, 64), false
	}
	if !strings.Contains(mantissa, ".") {
		mantissa += ".0"
	}
	if scientific {
		return mantissa + "e" + exponent
	}
	return mantissa
}

// Errorf returns an error about a line of a file, or about the whole file if line is 0.
func Errorf[L int | int32](line L, format string, args ...any) error {
	if line == 0 {
		return fmt.Errorf(format, args...)
	}
	return fmt.Errorf("line %d: %w", line, fmt.Errorf(format, args...))
}

// syntaxError marks a file that is not valid in its format.
type syntaxError struct{ error }

func (e syntaxError) Unwrap() error { return e.error }

// IsSyntaxError reports whether a file was rejected for its syntax, as opposed to its contents.
func IsSyntaxError(err error) bool { return errors.As(err, new(syntaxError)) }

// memberList collects the members of a map.
type memberList struct {
	members []Node
	first   map[string]firstMember
}

// firstMember is the index of a member, and the line of its name.
type firstMember struct{ index, line int32 }

// add adds a member whose name is on the given line, unless it only repeats an earlier one.
func (l *memberList) add(m Node, line int32) error {
	switch first, twice := l.first[m.Name]; {
	case twice && l.members[first.index].equal(m):
		return nil
	case twice:
		return Errorf(line, "%w", alreadySet(m.Name, int(first.line)))
	case l.first == nil:
		l.first = make(map[string]firstMember)
	}
	l.first[m.Name] = firstMember{int32(len(l.members)), line}
	l.members = append(l.members, m)
	return nil
}

// equal reports whether two nodes have the same name and value. The order within a map does not count.
func (n Node) equal(other Node) bool {
	return n.Name == other.Name && n.Kind == other.Kind && n.Text == other.Text && slices.EqualFunc(n.sortedChildren(), other.sortedChildren(), Node.equal)
}

// sortedChildren returns the members of a map by name, or the items of a list in their order.
func (n Node) sortedChildren() []Node {
	if n.Kind != Map {
		return n.Children
	}
	return slices.SortedFunc(slices.Values(n.Children), func(a, b Node) int { return cmp.Compare(a.Name, b.Name) })
}

func alreadySet(name string, line int) error {
	return fmt.Errorf("%.100q is already set in line %d; remove one of them", name, line)
}
