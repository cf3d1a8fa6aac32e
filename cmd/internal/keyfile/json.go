package keyfile

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/watchcast/watchcast/internal/jsonerr"
)

func encodeJSON(entries []Entry) []byte {
	return append(appendObject(nil, nested(entries), "\n"), '\n')
}

// appendObject appends an object. Feed is a line feed with the indentation of the object.
func appendObject(data []byte, all []branch, feed string) []byte {
	data = append(data, '{')
	for i, b := range all {
		if i > 0 {
			data = append(data, ',')
		}
		data = append(data, feed+"  "+quote(nameOf(b.name))+": "...)
		if b.below != nil {
			data = appendObject(data, b.below, feed+"  ")
		} else {
			data = append(data, jsonValue(b.entry)...)
		}
	}
	if len(all) > 0 {
		data = append(data, feed...)
	}
	return append(data, '}')
}

// jsonValue returns the value of an entry as JSON, which is also YAML.
func jsonValue(e Entry) string {
	name, value := valueName, string(e.Value)
	if !utf8.Valid(e.Value) {
		name, value = base64Name, base64.StdEncoding.EncodeToString(e.Value)
	}
	switch {
	case e.TTL != 0:
		return fmt.Sprintf(`{"%s": %s, "%s": "%s"}`, name, quote(value), ttlName, e.TTL)
	case name == base64Name:
		return fmt.Sprintf(`{"%s": %s}`, name, quote(value))
	}
	return quote(value)
}

// quote returns text in double quotes, for JSON and for YAML. All characters that one of them, or a
// terminal, does not accept are escaped.
func quote(text string) string {
	var b strings.Builder
	b.WriteByte('"')
	for _, r := range text {
		switch {
		case r == '"' || r == '\\':
			b.WriteByte('\\')
			b.WriteRune(r)
		case r == '\n':
			b.WriteString(`\n`)
		case r == '\r':
			b.WriteString(`\r`)
		case r == '\t':
			b.WriteString(`\t`)
		case r <= 0xffff && !unicode.IsPrint(r):
			fmt.Fprintf(&b, `\u%04x`, r)
		default:
			b.WriteRune(r)
		}
	}
	b.WriteByte('"')
	return b.String()
}

func decodeJSON(data []byte, f *found) error {
	if len(bytes.TrimSpace(data)) == 0 {
		return errors.New("the file is empty; write {} if it is to have no keys")
	}
	// This checks the whole text first, so reading it by tokens cannot fail.
	if err := json.Unmarshal(data, new(json.RawMessage)); err != nil {
		return badJSON(data, err)
	}
	if half := jsonerr.HalfCharacter(data); half != "" {
		return fmt.Errorf("it has %s, which is half of a character; give bytes that are no text as {%q: …}", half, base64Name)
	}
	r := &jsonReader{data: data, decoder: json.NewDecoder(bytes.NewReader(data)), line: 1}
	r.decoder.UseNumber()
	root, err := r.next()
	if err != nil {
		return err
	}
	if entries, ok, err := foreign(root); ok || err != nil {
		for _, e := range entries {
			err = errors.Join(err, f.add(e.line, e.Entry))
		}
		return err
	}
	if root.kind != object {
		return errors.New(`it has no names; write {"name": "value"}`)
	}
	return f.object("", root)
}

// badJSON returns a syntax error with its line.
func badJSON(data []byte, err error) error {
	syntax, ok := errors.AsType[*json.SyntaxError](err)
	if !ok {
		return jsonerr.Plain(err)
	}
	before := data[:min(max(int(syntax.Offset)-1, 0), len(data))]
	line := 1 + bytes.Count(before, []byte("\n"))
	wrong := data[len(before):]
	switch before = bytes.TrimSpace(before); {
	case bytes.HasSuffix(before, []byte(",")) && (bytes.HasPrefix(wrong, []byte("}")) || bytes.HasPrefix(wrong, []byte("]"))):
		return at(line, "there is a comma before %c; leave it out", wrong[0])
	case bytes.HasPrefix(wrong, []byte("/")) || bytes.HasPrefix(wrong, []byte("#")):
		return at(line, "JSON has no comments; leave them out, or name the file .yaml")
	}
	return at(line, "%s", jsonerr.Plain(err))
}

// jsonReader reads valid JSON as nodes.
type jsonReader struct {
	data    []byte
	decoder *json.Decoder
	line    int
	counted int64 // bytes of data whose line ends are counted
}

// here returns the line of the last token.
func (r *jsonReader) here() int {
	end := r.decoder.InputOffset()
	r.line += bytes.Count(r.data[r.counted:end], []byte("\n"))
	r.counted = end
	return r.line
}

func (r *jsonReader) next() (node, error) {
	token, err := r.decoder.Token()
	if err != nil {
		return node{}, jsonerr.Plain(err)
	}
	n := node{line: r.here()}
	switch t := token.(type) {
	case string:
		n.kind, n.text = text, t
	case json.Number:
		n.kind, n.text = literal, t.String()
	case bool:
		n.kind, n.text = literal, fmt.Sprint(t)
	case json.Delim:
		n.kind = list
		if t == '{' {
			n.kind = object
		}
		err = r.inside(&n)
	}
	return n, err
}

// inside reads the members of an object or the items of a list, and its end.
func (r *jsonReader) inside(n *node) error {
	seen := make(lines)
	for r.decoder.More() {
		name := ""
		if n.kind == object {
			token, err := r.decoder.Token()
			if err != nil {
				return jsonerr.Plain(err)
			}
			name, _ = token.(string)
			if err := seen.add(name, r.here()); err != nil {
				return err
			}
		}
		value, err := r.next()
		if err != nil {
			return err
		}
		if n.kind == object {
			n.members = append(n.members, member{name, value})
		} else {
			n.items = append(n.items, value)
		}
	}
	_, err := r.decoder.Token()
	return err
}
