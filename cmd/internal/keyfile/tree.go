package keyfile

import (
	"encoding/base64"
	"encoding/json"
	"slices"
	"strconv"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// node is a value in a JSON or YAML file.
type node struct {
	line    int
	kind    kind
	text    string   // of a scalar
	members []member // of an object
	items   []node   // of a list
}

type member struct {
	name  string
	value node
}

type kind uint8

const (
	null    kind = iota
	text         // a string
	literal      // a number, boolean or date, as it is written
	binary       // bytes that were written as base64
	object
	list
)

// Names in an object that stands for one value. The value of a key is written as such an object if it is
// not text, or if it has a time to live.
const (
	valueName  = "$value"
	base64Name = "$base64"
	ttlName    = "$ttl"
)

// object adds the entries of an object whose name is prefix, which ends with a dot or is empty.
func (f *found) object(prefix string, n node) error {
	if len(prefix) > fanout.MaxKeyBytes {
		return at(n.line, "the key %.40q… is too long; the limit is %d bytes", prefix, fanout.MaxKeyBytes)
	}
	for _, m := range n.members {
		if m.name == "" {
			return at(m.value.line, "a name is empty; give each value a name")
		}
		key := prefix + unescape(m.name)
		special := func(m member) bool { return m.name == valueName || m.name == base64Name || m.name == ttlName }
		var err error
		switch v := m.value; {
		case v.kind == object && slices.ContainsFunc(v.members, special):
			err = f.special(key, v)
		case v.kind == object && len(v.members) > 0:
			err = f.object(key+".", v)
		case v.kind == list || v.kind == object:
			err = f.add(v.line, Entry{Key: key, Value: appendJSON(nil, v)})
		default:
			err = f.add(v.line, Entry{Key: key, Value: []byte(v.text)})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// special adds the entry of an object with names such as $value.
func (f *found) special(key string, n node) error {
	e, values := Entry{Key: key}, 0
	for _, m := range n.members {
		ok := m.value.kind < object
		switch m.name {
		case valueName:
			e.Value, values = []byte(m.value.text), values+1
		case base64Name:
			var err error
			e.Value, err = base64.StdEncoding.DecodeString(m.value.text)
			ok, values = ok && err == nil, values+1
		case ttlName:
			e.TTL, ok = parseTTL(m.value.text)
		default:
			return at(m.value.line, "%q stands beside %s, %s or %s, which describe one value; leave it out", m.name, valueName, base64Name, ttlName)
		}
		if !ok {
			return at(m.value.line, "%s of %s is malformed; give a string, in base64, or a time to live such as 30s", m.name, fanout.SubjectForm(key))
		}
	}
	if values != 1 {
		return at(n.line, "%s needs either %s or %s", fanout.SubjectForm(key), valueName, base64Name)
	}
	return f.add(n.line, e)
}

// parseTTL parses a duration, or a number of seconds.
func parseTTL(text string) (time.Duration, bool) {
	if _, err := strconv.ParseUint(text, 10, 32); err == nil {
		text += "s"
	}
	ttl, err := time.ParseDuration(text)
	return ttl, err == nil && ttl > 0
}

// appendJSON appends a value as JSON without blanks. Numbers stay as they are written, or become strings
// if JSON does not know the notation.
func appendJSON(data []byte, n node) []byte {
	switch n.kind {
	case null:
		return append(data, "null"...)
	case literal:
		if json.Valid([]byte(n.text)) {
			return append(data, n.text...)
		}
	case binary:
		return append(data, quote(base64.StdEncoding.EncodeToString([]byte(n.text)))...)
	case object:
		data = append(data, '{')
		for i, m := range n.members {
			if i > 0 {
				data = append(data, ',')
			}
			data = appendJSON(append(append(data, quote(m.name)...), ':'), m.value)
		}
		return append(data, '}')
	case list:
		data = append(data, '[')
		for i, item := range n.items {
			if i > 0 {
				data = append(data, ',')
			}
			data = appendJSON(data, item)
		}
		return append(data, ']')
	}
	return append(data, quote(n.text)...)
}

// lines are the lines of the names in an object. The names must differ.
type lines map[string]int

func (l lines) add(name string, line int) error {
	if first, twice := l[name]; twice {
		return at(line, "%s is already set in line %d; leave one of them out", quote(name), first)
	}
	l[name] = line
	return nil
}
