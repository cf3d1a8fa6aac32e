// Package typed defines what typed keys and values mean. The commands' --typed flag and
// fanout.State.Decode both use it, and the Python and JavaScript clients follow the same rule for
// values.
//
// The rule needs no metadata, so a value that is set by hand does what one expects:
//
//   - A value that is valid JSON means that JSON. Anything else is a string.
//   - A string is stored bare, unless it would be valid JSON: db1, but "8080".
//   - Each name is one token of the key, with %2E for a dot.
//   - A key cannot both hold a value and have keys under it, unless the value is null or {}.
package typed

import (
	"bytes"
	"encoding/json"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/watchcast/watchcast/internal/jsonerr"
)

// Kind is the type of a value.
type Kind string

// The kinds, spelled as in messages.
const (
	Null   Kind = "null"
	String Kind = "a string"
	Number Kind = "a number"
	Bool   Kind = "a boolean"
	List   Kind = "a list"
	Map    Kind = "a map"
)

// IsJSON reports whether a value means JSON, rather than being a bare string.
func IsJSON(value []byte) bool { return json.Valid(value) && utf8.Valid(value) }

// KindOf returns the type of a value.
func KindOf(value []byte) Kind {
	if !IsJSON(value) {
		return String
	}
	switch bytes.TrimSpace(value)[0] {
	case '"':
		return String
	case 'n':
		return Null
	case 't', 'f':
		return Bool
	case '[':
		return List
	case '{':
		return Map
	}
	return Number
}

// Text returns a value for a reader that has only strings, such as an environment variable: a
// string without its quotes, null as empty, and any other value as JSON.
func Text(value []byte) []byte {
	if !IsJSON(value) {
		return value
	}
	value = bytes.TrimSpace(value)
	var text string
	if jsonerr.UnpairedSurrogate(value) != "" || json.Unmarshal(value, &text) != nil {
		return value
	}
	return []byte(text)
}

// IsPlaceholder reports whether a value is null or {}, which keys that are added under it replace.
func IsPlaceholder(value []byte) bool { return placeholder.Match(value) }

var placeholder = regexp.MustCompile(`^[ \t\r\n]*(null|\{[ \t\r\n]*\})[ \t\r\n]*$`)

const escapedDot = "%2E"

// An escaped dot in a name is escaped once more, and so on. Other percent signs stay, so that every
// name has exactly one token, and every token one name.
var (
	dotInName  = regexp.MustCompile(`\.|%(25)*2E`)
	dotInToken = regexp.MustCompile(`%(25)*2E`)
)

// Token returns the key token for a name. The empty name is %, which makes % itself %%.
func Token(name string) string {
	switch {
	case strings.Trim(name, "%") == "":
		return name + "%"
	case !strings.ContainsAny(name, ".%"):
		return name
	}
	return dotInName.ReplaceAllStringFunc(name, func(s string) string {
		if s == "." {
			return escapedDot
		}
		return "%25" + s[1:]
	})
}

// Name is the inverse of [Token].
func Name(token string) string {
	switch {
	case !strings.Contains(token, "%"):
		return token
	case strings.Trim(token, "%") == "":
		return token[1:]
	}
	return dotInToken.ReplaceAllStringFunc(token, func(s string) string {
		if s == escapedDot {
			return "."
		}
		return "%" + s[3:]
	})
}

// Names returns the name of each token of a key.
func Names(key string) []string {
	names := strings.Split(key, ".")
	for i, token := range names {
		names[i] = Name(token)
	}
	return names
}

// FlatName returns a key for a reader without nesting, in which a dot in a name needs no escape.
func FlatName(key string) string { return strings.Join(Names(key), ".") }

// Key is the inverse of [Names].
func Key(names []string) string {
	tokens := make([]string, len(names))
	for i, name := range names {
		tokens[i] = Token(name)
	}
	return strings.Join(tokens, ".")
}

// Node is a position in a tree of keys. The zero Node is an empty root.
type Node struct {
	Name    string // in the parent
	Key     string
	Value   []byte
	Exists  bool    // whether Key has a value
	Members []*Node // in the order in which they were added

	byToken map[string]*Node
	part    string                  // where the node is inside the JSON value of Key, such as [0].host; empty for a key
	ignored func(*Node, ForeignTag) // see Checked; each node passes it on to the members that it decodes
}

// At returns the node of a key in the tree whose root is n, and creates it if necessary.
func (n *Node) At(key string) *Node {
	end := -1
	for token := range strings.SplitSeq(key, ".") {
		end += 1 + len(token)
		member := n.byToken[token]
		if member == nil {
			if n.byToken == nil {
				n.byToken = make(map[string]*Node)
			}
			member = &Node{Name: Name(token), Key: key[:end]}
			n.byToken[token], n.Members = member, append(n.Members, member)
		}
		n = member
	}
	return n
}

// Set sets the value of n.
func (n *Node) Set(value []byte) { n.Value, n.Exists = value, true }

// Relabel replaces the keys by which errors refer to the nodes under n. A node without a value
// follows its first member.
func (n *Node) Relabel(stored func(key string) string) {
	for _, m := range n.Members {
		m.Relabel(stored)
		if m.Exists {
			m.Key = stored(m.Key)
		} else {
			first := m.Members[0].Key
			m.Key = first[:strings.LastIndexByte(first, '.')]
		}
	}
}

// Clash returns a key under n if n would have to be both a value and a map. Otherwise it returns
// "".
func (n *Node) Clash() string {
	if !n.Exists || len(n.Members) == 0 || IsPlaceholder(n.Value) {
		return ""
	}
	under := n.Members[0]
	for !under.Exists && len(under.Members) > 0 {
		under = under.Members[0]
	}
	return under.Key
}
