package keyfile

import (
	"bytes"
	"encoding/json"
	"regexp"
	"slices"
	"unicode/utf8"

	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/typed"
)

var (
	// notString matches the unquoted scalars that some parser of YAML or TOML reads as a boolean, a
	// number, a date or a time.
	notString = regexp.MustCompile(`(?i)^(true|false|yes|no|on|off|y|n` +
		`|[-+]?(\.?(inf|nan)|0[xob][-+]?[0-9a-f_]+|[0-9][0-9_]*(:[0-9]+)+(\.[0-9_]*)?|([0-9][0-9_]*\.?|\.[0-9_])[0-9_]*(e[-+]?[0-9_]+)?)` +
		`|[0-9]{4}-[0-9]{1,2}-[0-9]{1,2}((t| +)[0-9]+(:[0-9]+)+([.,][0-9]*)?( *(z|[-+][0-9]+(:[0-9]+)?))?)?)$`)
	// unambiguous matches those that mean the same to all of them, and in JSON.
	unambiguous = regexp.MustCompile(`^(true|false|-?(0|[1-9][0-9]*)(\.[0-9]+(e[-+][0-9]+)?)?)$`)
)

// isAmbiguous reports whether parsers disagree on what text means without quotes.
func isAmbiguous(text string) bool {
	return notString.MatchString(text) && !unambiguous.MatchString(text)
}

// scalarType returns the type to store for a scalar.
func scalarType(n document.Node) form.Type {
	isLiteral := n.Kind == document.Number || n.Kind == document.Bool
	switch {
	case n.Kind == document.Binary && !utf8.ValidString(n.Text), n.Plain && isAmbiguous(n.Text):
		return form.Bare
	case n.Kind == document.Null, isLiteral && json.Valid([]byte(n.Text)):
		return form.JSON
	case (isLiteral || n.Kind == document.Time) && isAmbiguous(n.Text):
		return form.Bare
	}
	return form.String
}

// storedValue returns the bytes and the type to store for a node. A list or a map is stored as JSON.
//
// JSON has no bare scalars, so those become strings, and the whole value gets the type bare. If it
// also has ambiguous text in quotes, an escape sets that apart, which readers of JSON do not notice.
func storedValue(n document.Node) ([]byte, form.Type) {
	if n.Kind < document.Map {
		return []byte(n.Text), scalarType(n)
	}
	t := form.JSON
	if hasBareScalar(n) {
		t = form.Bare
	}
	return appendCompact(nil, mapScalars(n, func(s document.Node) document.Node {
		s.Escaped = t == form.Bare && scalarType(s) == form.String && isAmbiguous(s.Text)
		return jsonScalar(s)
	})), t
}

func hasBareScalar(n document.Node) bool {
	if n.Kind >= document.Map {
		return slices.ContainsFunc(n.Children, hasBareScalar)
	}
	return scalarType(n) == form.Bare && n.Kind != document.Binary && isAmbiguous(jsonScalar(n).Text)
}

// jsonScalar returns a scalar in JSON's notation: true for True, 31 for 0x1F, and a string for 0644.
func jsonScalar(n document.Node) document.Node {
	if n.Kind != document.Number && n.Kind != document.Bool || json.Valid([]byte(n.Text)) {
		return n
	}
	if v := typed.Plain.Read([]byte(n.Text), form.Bare); v.Kind != typed.String {
		n.Text = string(v.Data)
	} else {
		n.Kind = document.String
	}
	return n
}

// mapScalars returns a copy of n in which f has replaced each scalar.
func mapScalars(n document.Node, f func(document.Node) document.Node) document.Node {
	if n.Kind < document.Map {
		return f(n)
	}
	n.Children = slices.Clone(n.Children)
	for i, child := range n.Children {
		n.Children[i] = mapScalars(child, f)
	}
	return n
}

// valueNode is the inverse of [storedValue]. It sets Plain for the scalars that stay unquoted where
// the format allows that.
func (c Codec) valueNode(e Entry) document.Node {
	v, text := c.Rule().Read(e.Value, e.Type), borrowString(e.Value)
	keepsCase := c.Exact && v.Kind == typed.Bool // so that an export of False needs no wrapper
	if (v.Bare || keepsCase) && isAmbiguous(text) && (c.Format == YAML || v.Kind == typed.String) {
		return document.Node{Kind: document.String, Text: text, Plain: true}
	}
	switch v.Kind {
	case typed.String:
		return stringNode("", borrowString(v.Data))
	case typed.Null:
		return document.Node{Blank: e.IsBlank()}
	case typed.Number:
		return document.Node{Kind: document.Number, Text: borrowString(bytes.TrimSpace(v.Data))}
	case typed.Bool:
		return document.Node{Kind: document.Bool, Text: borrowString(bytes.TrimSpace(v.Data))}
	}
	n, err := document.ParseJSON(v.Data)
	if err != nil { // it repeats a name, for example, which YAML and TOML cannot do
		return stringNode("", text)
	}
	return mapScalars(n, func(s document.Node) document.Node {
		s.Plain, s.Escaped = v.Bare && !s.Escaped && isAmbiguous(s.Text), false
		return s
	})
}

func stringNode(name, text string) document.Node {
	return document.Node{Name: name, Kind: document.String, Text: text}
}
