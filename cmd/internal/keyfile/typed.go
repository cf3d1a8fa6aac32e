package keyfile

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/fanout"
)

// The typed mapping needs no metadata, so a value that is set by hand does what one expects:
//
//   - A value that is valid JSON means that JSON. Anything else is a string.
//   - A string is stored bare, unless it would be valid JSON: db1, but "8080".
//   - Each name is one token of the key, with %2E for a dot.

const escapedDot = "%2E"

// An escaped dot in a name is escaped once more, and so on. Other percent signs stay, so that every name has exactly one
// token, and every token one name.
var (
	dotInName  = regexp.MustCompile(`\.|%(25)*2E`)
	dotInToken = regexp.MustCompile(`%(25)*2E`)
)

// tokenOf returns the token of a key for a name. The empty name is %, which makes % itself %%.
func tokenOf(name string) string {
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

// nameOfToken is the inverse of [tokenOf].
func nameOfToken(token string) string {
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

// typedValue returns the value to store for a node.
func (d *decoder) typedValue(key string, n document.Node) []byte {
	if n.Kind == document.Binary && !utf8.ValidString(n.Text) {
		return []byte(n.Text)
	}
	if d.normalize(key, &n); n.Kind == document.String && !json.Valid([]byte(n.Text)) {
		return []byte(n.Text)
	}
	return appendCompact(nil, n)
}

var leadingZero = regexp.MustCompile(`^[-+]?0[0-9_]+$`)

// normalize reduces n to JSON's types, and warns where that may change its meaning.
func (d *decoder) normalize(key string, n *document.Node) {
	for i := range n.Children {
		d.checkName(key, n.Children[i])
		d.normalize(key, &n.Children[i])
	}
	switch literal, ok := n.Literal(); {
	case ok:
		if literal != n.Text && leadingZero.MatchString(n.Text) {
			d.warn(n.Line, "%s: a number with a leading zero is read as octal if it can be; put it in quotes if it is a string", fanout.SubjectForm(key))
		}
		n.Text = literal
	case n.Kind == document.String:
		if n.Plain && len(n.Text) > 1 && otherThanString.MatchString(n.Text) {
			d.warn(n.Line, "%s: yes, no, on and off are read as strings; write true or false for a boolean", fanout.SubjectForm(key))
		}
	case n.Kind != document.Null && n.Kind < document.Map:
		d.warn(n.Line, "%s: dates, times, binary data, infinity and NaN become strings, because JSON has no such types", fanout.SubjectForm(key))
		if n.Kind != document.Binary || utf8.ValidString(n.Text) {
			n.Kind = document.String
		}
	}
}

func (d *decoder) checkName(key string, n document.Node) {
	if n.NameKind > document.String {
		d.warn(n.Line, "%s: names such as %s become strings", fanout.SubjectForm(key), n.Name)
	}
}

func isJSONString(value []byte) bool {
	return bytes.HasPrefix(bytes.TrimSpace(value), []byte(`"`)) && utf8.Valid(value) && json.Valid(value)
}

// unquoteString returns a typed value for a format that has only strings.
func unquoteString(value []byte) []byte {
	if isJSONString(value) {
		if n, err := document.ParseJSON(value); err == nil {
			return []byte(n.Text)
		}
	}
	return value
}

// typedMap is a map that is being built from keys.
type typedMap struct {
	members []*typedMember
	byToken map[string]*typedMember
}

type typedMember struct {
	token string
	entry *Entry    // nil if no key ends here
	below *typedMap // nil if no key continues
	first string    // the first key that continues
}

// typedTree returns the entries as a map.
func typedTree(entries []Entry) (document.Node, error) {
	root := &typedMember{below: &typedMap{}}
	for i, e := range entries {
		m := root
		for token := range strings.SplitSeq(e.Key, ".") {
			if token == "" || !utf8.ValidString(token) {
				return document.Node{}, fmt.Errorf("the key %s has an empty or binary token, which a typed file cannot contain; rename it, or omit --typed", fanout.SubjectForm(e.Key))
			}
			if m.below == nil {
				m.below, m.first = &typedMap{}, e.Key
			}
			m = m.below.member(token)
		}
		if m.entry != nil {
			return document.Node{}, &SameNameError{e.Key, [2]string{e.Key, e.Key}}
		}
		m.entry = &entries[i]
	}
	return root.node()
}

func (t *typedMap) member(token string) *typedMember {
	m := t.byToken[token]
	if m == nil {
		if t.byToken == nil {
			t.byToken = make(map[string]*typedMember)
		}
		m = &typedMember{token: token}
		t.byToken[token], t.members = m, append(t.members, m)
	}
	return m
}

func (m *typedMember) node() (n document.Node, err error) {
	if e := m.entry; e != nil {
		if n = stringNode("", string(e.Value)); utf8.Valid(e.Value) && json.Valid(e.Value) {
			if n, err = document.ParseJSON(e.Value); err != nil {
				return n, fmt.Errorf("the JSON in %s: %w", fanout.SubjectForm(e.Key), err)
			}
		}
		if m.below == nil {
			return wrap(*e, n), nil
		}
		// An imported {} or null is a placeholder, which keys that are added later fill.
		if n.Kind != document.Null && (n.Kind != document.Map || len(n.Children) > 0) {
			return n, fmt.Errorf("%s cannot be both a value and the map that contains %s; delete one of them, or omit --typed", fanout.SubjectForm(e.Key), fanout.SubjectForm(m.first))
		}
	}
	n = document.Node{Kind: document.Map, Children: make([]document.Node, len(m.below.members))}
	for i, child := range m.below.members {
		if n.Children[i], err = child.node(); err != nil {
			break
		}
		n.Children[i].Name = nameOfToken(child.token)
	}
	return n, err
}
