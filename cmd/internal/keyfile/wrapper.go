package keyfile

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// The names in a wrapper, which is a map that stands for one key that a plain entry cannot express.
const (
	valueName  = "$value"
	base64Name = "$base64"
	typeName   = "$type" // makes $value the stored text
	ttlName    = "$ttl"
)

// blankType is the type of a blank in a wrapper. Only YAML has a notation for it, and a null would
// remove the keys of earlier layers.
const blankType = "blank"

// fileType is the type of a whole file in a wrapper. As a plain entry, it would lose its folders.
const fileType = "whole file"

// wrap returns the node to write for an entry: its value, or a wrapper.
func (c Codec) wrap(e Entry) document.Node {
	value := c.valueNode(e)
	value.Name = valueName
	exact := c.Exact && (!c.Typed || e.Type != 0) // --typed converts the quoting of 0.20
	inFolder := exact && e.Type == form.String && len(keyParts(e.Key, e.Form)) > 1
	var members []document.Node
	switch {
	case !utf8.Valid(e.Value) && e.Type == form.Bare && c.Format == YAML && e.TTL == 0:
		return document.Node{Kind: document.Binary, Text: borrowString(e.Value)}
	case !utf8.Valid(e.Value):
		members = []document.Node{stringNode(base64Name, base64.StdEncoding.EncodeToString(e.Value))}
	case inFolder:
		members = []document.Node{stringNode(valueName, borrowString(e.Value))}
	case exact && value.Blank && (c.Format != YAML || e.TTL != 0):
		members = []document.Node{stringNode(valueName, ""), stringNode(typeName, blankType)}
	case exact && !c.reproduces(value, e.Value):
		members = []document.Node{stringNode(valueName, borrowString(e.Value)), stringNode(typeName, cmp.Or(e.Type, form.None).String())}
	case e.TTL != 0, exact && isBranch(value):
		members = []document.Node{value}
	default:
		return value
	}
	if inFolder {
		members = append(members, stringNode(typeName, fileType))
	}
	if e.TTL != 0 {
		members = append(members, stringNode(ttlName, e.TTL.String()))
	}
	return document.Node{Kind: document.Map, Children: members}
}

// reproduces reports whether importing a value from a file of c's format would store these bytes,
// and keep it bare. A format may respell numbers, sort names, or lack null.
func (c Codec) reproduces(value document.Node, stored []byte) bool {
	if n, err := strconv.Atoi(value.Text); err == nil && strconv.Itoa(n) == value.Text ||
		value.Kind == document.Bool || value.Kind == document.String && !value.Plain {
		return value.Text == borrowString(stored)
	}
	value.Name = valueName
	wrapper := document.Node{Name: "key", Kind: document.Map, Children: []document.Node{value, stringNode(ttlName, "1s")}}
	data, err := c.encodeDocument(nil, document.Node{Kind: document.Map, Children: []document.Node{wrapper}})
	if err != nil {
		return false
	}
	file, err := c.Decode(data)
	return err == nil && len(file.Entries) == 1 && bytes.Equal(file.Entries[0].Value, stored) &&
		(file.Entries[0].Type == form.Bare || !hasBareScalar(value))
}

// isBranch reports whether n is a map with members.
func isBranch(n document.Node) bool { return n.Kind == document.Map && len(n.Children) > 0 }

// isWrapper reports whether n has a shape that [Codec.wrap] produces. Other programs use $value and
// $type as ordinary names.
func isWrapper(n document.Node) bool {
	if n.Kind != document.Map || len(n.Children) > 3 {
		return false
	}
	has := func(name string) bool {
		return slices.ContainsFunc(n.Children, func(m document.Node) bool { return m.Name == name })
	}
	switch value, hasTTL := n.Member(valueName), has(ttlName); {
	case n.Member(typeName).Text == fileType:
		return hasOnly(n, valueName, typeName, ttlName) && value.Kind == document.String || hasOnly(n, base64Name, typeName, ttlName) && has(base64Name)
	case has(base64Name):
		raw, err := base64.StdEncoding.DecodeString(n.Member(base64Name).Text)
		return hasOnly(n, base64Name, ttlName) && (hasTTL || err == nil && !utf8.Valid(raw))
	case n.Member(typeName).Text == blankType:
		return hasOnly(n, valueName, typeName, ttlName) && value.Kind == document.String && value.Text == ""
	case has(typeName):
		f, err := form.Parse(n.Member(typeName).Text, "")
		return hasOnly(n, valueName, typeName, ttlName) && value.Kind == document.String && err == nil && f.Type > form.String
	default:
		return hasOnly(n, valueName, ttlName) && has(valueName) && (hasTTL || isBranch(value))
	}
}

// unwrap sets the value, form and TTL of e from a wrapper.
func unwrap(e *Entry, wrapper document.Node) error {
	e.Value, e.Type = storedValue(wrapper.Member(valueName))
	for _, m := range wrapper.Children {
		var err error
		ok := true
		switch m.Name {
		case base64Name:
			e.Value, err = base64.StdEncoding.DecodeString(m.Text)
			e.Type, ok = form.String, m.Kind < document.Map
		case typeName:
			switch m.Text {
			case blankType:
				e.Type = form.JSON
				e.SetBlank(true)
			case fileType:
				e.Type = form.String
				e.SetPlace(form.WholeFile)
			default:
				err = e.Type.UnmarshalText([]byte(m.Text))
			}
		case ttlName:
			e.TTL, ok = protocol.ParseTTL(m.Text)
		}
		if err != nil || !ok {
			return document.Errorf(m.Line, "%s of %s is malformed; expected base64, or a TTL such as 30s", m.Name, fanout.SubjectForm(e.Key))
		}
	}
	return nil
}
