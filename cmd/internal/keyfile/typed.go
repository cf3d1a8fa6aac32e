package keyfile

import (
	"fmt"
	"regexp"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/typed"
)

// typedValue returns the value to store for a node.
func (d *decoder) typedValue(key string, n document.Node) []byte {
	if n.Kind == document.Binary && !utf8.ValidString(n.Text) {
		return []byte(n.Text)
	}
	d.normalize(key, &n)
	if n.Kind == document.String && !typed.IsJSON([]byte(n.Text)) {
		return []byte(n.Text)
	}
	return appendCompact(nil, n)
}

var (
	leadingZero = regexp.MustCompile(`^[-+]?0[0-9_]+$`)
	hashLike    = regexp.MustCompile(`^[0-9]+[eE][0-9]+$`) // such as the commit 1234e56
)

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
		if n.Plain && hashLike.MatchString(n.Text) {
			d.warn(n.Line, "%s: digits around an e are read as a number with an exponent; put it in quotes if it is a string", fanout.SubjectForm(key))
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

// checkClashes warns if the entries cannot be written back as a nested file.
func (d *decoder) checkClashes() {
	root, nodes := new(typed.Node), make([]*typed.Node, len(d.Entries))
	for i, e := range d.Entries {
		nodes[i] = root.At(e.Key)
		nodes[i].Set(e.Value)
	}
	for _, n := range nodes {
		if under := n.Clash(); under != "" {
			d.warn(d.seen[n.Key].line, "%s, so sync --typed cannot write them to JSON, YAML or TOML", DescribeClash(n.Key, under))
			return
		}
	}
}

// typedTree returns the entries as a map.
func typedTree(entries []Entry) (document.Node, error) {
	root, ttls := new(typed.Node), make(map[string]time.Duration)
	for _, e := range entries {
		if !utf8.ValidString(e.Key) || strings.Contains("."+e.Key+".", "..") {
			return document.Node{}, fmt.Errorf("the key %s has an empty or binary token, which a typed file cannot contain; rename it, or omit --typed", fanout.SubjectForm(e.Key))
		}
		n := root.At(e.Key)
		if n.Exists {
			return document.Node{}, &SameNameError{e.Key, [2]string{e.Key, e.Key}}
		}
		n.Set(e.Value)
		if e.TTL != 0 {
			ttls[e.Key] = e.TTL
		}
	}
	return typedNode(root, ttls)
}

func typedNode(t *typed.Node, ttls map[string]time.Duration) (n document.Node, err error) {
	if under := t.Clash(); under != "" {
		return n, fmt.Errorf("%s; delete one of them, or omit --typed", DescribeClash(t.Key, under))
	}
	if t.Exists && len(t.Members) == 0 {
		n = stringNode("", string(t.Value))
		if typed.IsJSON(t.Value) {
			if n, err = document.ParseJSON(t.Value); err != nil {
				return n, fmt.Errorf("the JSON in %s: %w", fanout.SubjectForm(t.Key), err)
			}
		}
		return wrap(Entry{Value: t.Value, TTL: ttls[t.Key]}, n), nil
	}
	n = document.Node{Kind: document.Map, Children: make([]document.Node, len(t.Members))}
	for i, member := range t.Members {
		if n.Children[i], err = typedNode(member, ttls); err != nil {
			break
		}
		n.Children[i].Name = member.Name
	}
	return n, err
}

// DescribeClash explains why a typed file cannot contain both a key and another one under it.
func DescribeClash(key, under string) string {
	return fmt.Sprintf("%s cannot be both a value and the map that contains %s", fanout.SubjectForm(key), fanout.SubjectForm(under))
}

// Text returns a value for a reader that has only strings: a .env or .properties file, or an
// environment variable.
func (c Codec) Text(value []byte) []byte {
	if c.Typed {
		return typed.Text(value)
	}
	return value
}
