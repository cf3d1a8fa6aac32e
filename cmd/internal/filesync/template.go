package filesync

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"text/template"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/jsonerr"
)

// maxFileBytes limits what a template writes, in bytes.
const maxFileBytes = 256 << 20

// templateKey is a key for templates.
type templateKey struct {
	Key   string // without what the pattern of the command has before its first wildcard, as in the function key
	Name  string // without what the pattern of the function keys has before its first wildcard
	Value string
}

// templateFunctions are the functions of a template for these keys.
func templateFunctions(pattern string, s *fanout.State) template.FuncMap {
	values := make(map[string]string, s.Len()) // by subject form
	var all []templateKey
	for e := range s.All() {
		form := fanout.SubjectForm(keyfile.Short(pattern, e.Key))
		values[form] = string(e.Value)
		all = append(all, templateKey{Key: form, Name: form, Value: string(e.Value)})
	}
	return template.FuncMap{
		"key": func(key string, or ...string) (string, error) {
			value, ok := values[key]
			switch {
			case ok:
				return value, nil
			case len(or) == 1:
				return or[0], nil
			}
			return "", fmt.Errorf("there is no key %q under %s; create it, or pass a default: {{ key %q %q }}", key, pattern, key, "text")
		},
		"keys": func(matching string) (found []templateKey, err error) {
			if err := connect.CheckPattern(matching); err != nil {
				return nil, err
			}
			filter, err := fanout.PatternFilter(matching)
			if err != nil {
				return nil, err
			}
			for _, k := range all {
				if key, err := fanout.ParseSubjectForm(k.Key); err == nil && filter.Match(key) {
					k.Name = fanout.SubjectForm(keyfile.Short(matching, key))
					found = append(found, k)
				}
			}
			return found, nil
		},
		"json": func(v any) (string, error) {
			text, err := jsonText(v, "")
			return strings.TrimSuffix(string(text), "\n"), err
		},
		"parseJSON": func(text string) (v any, err error) {
			decoder := json.NewDecoder(strings.NewReader(text))
			decoder.UseNumber() // so that numbers stay as they are written
			if err := decoder.Decode(&v); err != nil {
				return nil, fmt.Errorf("the value is not valid JSON: %w", jsonerr.Plain(err))
			}
			if decoder.More() {
				return nil, errors.New("the value is not valid JSON: more text follows it")
			}
			return v, nil
		},
	}
}

// jsonText returns a value as JSON with a line end. Signs such as > stay as they are.
func jsonText(v any, indent string) ([]byte, error) {
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", indent)
	err := encoder.Encode(v)
	return b.Bytes(), err
}

// templateError returns an error that starts with the file and line.
func templateError(err error) error { return errors.New(strings.TrimPrefix(err.Error(), "template: ")) }

// limitedBuffer refuses more than longestFile bytes.
type limitedBuffer struct{ bytes.Buffer }

func (b *limitedBuffer) Write(p []byte) (int, error) {
	if b.Len()+len(p) > maxFileBytes {
		return 0, errTooLarge
	}
	return b.Buffer.Write(p)
}
