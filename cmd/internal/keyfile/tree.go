package keyfile

import (
	"encoding/base64"
	"slices"
	"unicode/utf8"

	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/protocol"
	"github.com/watchcast/watchcast/internal/typed"
)

// The names in a wrapper, which is a map that stands for one value that is binary or has a TTL.
const (
	valueName  = "$value"
	base64Name = "$base64"
	ttlName    = "$ttl"
)

func isWrapperName(name string) bool {
	return name == valueName || name == base64Name || name == ttlName
}

// addDocument adds the entries of a top-level map, unless their keys would take too much memory.
func (d *decoder) addDocument(root document.Node) error {
	if int64(d.size)+d.keyBytes(0, root) > document.MaxExpandedBytes {
		return document.ErrTooManyKeys
	}
	return d.addMembers("", root)
}

// keyBytes returns the total length of the keys in a map, each after a prefix of this length.
func (d *decoder) keyBytes(prefix int, n document.Node) (total int64) {
	for _, m := range n.Children {
		if m.Kind == document.Map && len(m.Children) > 0 && !d.isWrapper(m) {
			total += d.keyBytes(prefix+len(m.Name)+1, m)
		} else {
			total += int64(prefix + len(m.Name))
		}
	}
	return total
}

// addMembers adds the entries of a map. prefix is its key followed by a dot, or empty.
func (d *decoder) addMembers(prefix string, n document.Node) error {
	if len(prefix) > fanout.MaxKeyBytes {
		return document.Errorf(n.Line, "the key %.40q… is too long; the limit is %d bytes", prefix, fanout.MaxKeyBytes)
	}
	for _, m := range n.Children {
		if err := d.addMember(prefix, m); err != nil {
			return err
		}
	}
	return nil
}

func (d *decoder) addMember(prefix string, m document.Node) error {
	key := prefix + unescape(m.Name)
	switch {
	case d.Typed:
		key = prefix + typed.Token(m.Name)
	case m.Name == "":
		return emptyName(m.Line)
	case hasForeignEscape(m.Name):
		return foreignEscapeError(m.Line, m.Name)
	}
	if err := checkQuoting(key, m); err != nil {
		return err
	}
	isWrapper := d.isWrapper(m)
	if m.Kind == document.Map && len(m.Children) > 0 && !isWrapper {
		return d.addMembers(key+".", m)
	}
	if err := checkQuotingInside(key, m); err != nil {
		return err
	}
	if isWrapper {
		return d.wrapper(key, m)
	}
	value, err := d.value(key, m)
	if err != nil {
		return err
	}
	return d.add(m.Line, Entry{Key: key, Value: value})
}

// value returns the value to store for a node.
func (d *decoder) value(key string, n document.Node) ([]byte, error) {
	switch {
	case d.Typed:
		return typedValue(key, n)
	case n.Kind >= document.Map:
		return appendCompact(nil, n), nil
	}
	return []byte(n.Text), nil
}

// isWrapper reports whether n stands for one value. Other programs use $value as an ordinary name,
// so a typed file has wrappers only in the shapes that [wrap] produces.
func (d *decoder) isWrapper(n document.Node) bool {
	if !slices.ContainsFunc(n.Children, func(m document.Node) bool { return isWrapperName(m.Name) }) {
		return false
	}
	if !d.Typed {
		return true
	}
	if _, ok := protocol.ParseTTL(n.Member(ttlName).Text); ok && len(n.Children) == 2 {
		return n.Children[0].Name == valueName || n.Children[1].Name == valueName || n.Member(base64Name).Kind == document.String
	}
	raw, err := base64.StdEncoding.DecodeString(n.Member(base64Name).Text)
	return len(n.Children) == 1 && err == nil && !utf8.Valid(raw)
}

// wrapper adds the entry that a wrapper stands for.
func (d *decoder) wrapper(key string, n document.Node) error {
	e, values := Entry{Key: key}, 0
	for _, m := range n.Children {
		var err error
		ok := m.Kind < document.Map
		switch m.Name {
		case valueName:
			if e.Value, err = d.value(key, m); err != nil {
				return err
			}
			ok, values = ok || d.Typed, values+1
		case base64Name:
			e.Value, err = base64.StdEncoding.DecodeString(m.Text)
			ok, values = ok && err == nil, values+1
		case ttlName:
			e.TTL, ok = protocol.ParseTTL(m.Text)
		default:
			return document.Errorf(m.Line, "%q is next to %s, %s or %s, which describe a single value; remove it, or pass --typed", m.Name, valueName, base64Name, ttlName)
		}
		if !ok {
			return document.Errorf(m.Line, "%s of %s is malformed; expected a string, base64, or a TTL such as 30s", m.Name, fanout.SubjectForm(key))
		}
	}
	if values != 1 {
		return document.Errorf(n.Line, "%s needs either %s or %s", fanout.SubjectForm(key), valueName, base64Name)
	}
	return d.add(n.Line, e)
}

// wrap returns the node to write for an entry: value itself, or a wrapper.
func wrap(e Entry, value document.Node) document.Node {
	value.Name = valueName
	if !utf8.Valid(e.Value) {
		value = stringNode(base64Name, base64.StdEncoding.EncodeToString(e.Value))
	} else if e.TTL == 0 {
		return value
	}
	wrapper := document.Node{Kind: document.Map, Children: []document.Node{value}}
	if e.TTL != 0 {
		wrapper.Children = append(wrapper.Children, stringNode(ttlName, e.TTL.String()))
	}
	return wrapper
}

func stringNode(name, text string) document.Node {
	return document.Node{Name: name, Kind: document.String, Text: text}
}
