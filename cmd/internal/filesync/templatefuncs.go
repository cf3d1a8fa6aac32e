package filesync

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"reflect"
	"strings"
	"text/template"

	"go.yaml.in/yaml/v4"

	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/internal/jsonerr"
)

// textFunctions are the template functions that do not read keys. As in Helm, the value comes last, so that it can be piped.
var textFunctions = template.FuncMap{
	"env":          os.Getenv,
	"default":      orDefault,
	"split":        split,
	"join":         join,
	"replace":      replace,
	"indent":       indent,
	"base64Decode": base64Decode,
	"toYAML":       toYAML,
	"json":         toJSON,
	"parseJSON":    parseJSON,
}

var errTooLarge = fmt.Errorf("the file would be larger than %d MiB", maxFileBytes>>20)

// textOf returns the text of a string or a typed value.
func textOf(value any) (string, error) {
	switch value.(type) {
	case string, bool, fmt.Stringer:
		return fmt.Sprint(value), nil
	}
	return "", errors.New("the value is not a string")
}

func split(separator string, value any) ([]string, error) {
	text, err := textOf(value)
	return strings.Split(text, separator), err
}

// orDefault returns fallback if value is null or empty. False and 0 are values.
func orDefault(fallback, value any) any {
	switch v := reflect.ValueOf(value); v.Kind() {
	case reflect.Invalid:
		return fallback
	case reflect.String, reflect.Slice, reflect.Map:
		if v.Len() == 0 {
			return fallback
		}
	}
	return value
}

// join joins the elements of a list, or the values of a result of keys.
func join(separator string, list any) (string, error) {
	v := reflect.ValueOf(list)
	if v.Kind() != reflect.Slice {
		return "", errors.New("the value is not a list; pass a result of keys, split or parseJSON")
	}
	if int64(v.Len())*int64(len(separator)) > maxFileBytes {
		return "", errTooLarge
	}
	parts := make([]string, v.Len())
	for i := range parts {
		element := v.Index(i).Interface()
		if k, ok := element.(templateKey); ok {
			element = k.Value
		}
		parts[i] = fmt.Sprint(element)
	}
	return strings.Join(parts, separator), nil
}

func replace(from string, replacement, value any) (string, error) {
	to, toErr := textOf(replacement)
	text, err := textOf(value)
	if err := cmp.Or(toErr, err); err != nil {
		return "", err
	}
	if int64(strings.Count(text, from))*int64(len(to)) > maxFileBytes {
		return "", errTooLarge
	}
	return strings.ReplaceAll(text, from, to), nil
}

// indent indents every line that is not empty.
func indent(spaces int, value any) (string, error) {
	text, err := textOf(value)
	if err != nil {
		return "", err
	}
	if spaces < 0 {
		return "", fmt.Errorf("cannot indent by %d spaces", spaces)
	}
	if spaces > maxFileBytes/(strings.Count(text, "\n")+1) {
		return "", errTooLarge
	}
	var out strings.Builder
	margin := strings.Repeat(" ", spaces)
	for line := range strings.Lines(text) {
		if strings.Trim(line, "\r\n") != "" {
			out.WriteString(margin)
		}
		out.WriteString(line)
	}
	return out.String(), nil
}

// base64Decode accepts the standard and the URL alphabet, with or without padding and line breaks.
func base64Decode(value any) (string, error) {
	text, err := textOf(value)
	if err != nil {
		return "", err
	}
	text = strings.NewReplacer("-", "+", "_", "/").Replace(strings.TrimRight(strings.TrimSpace(text), "="))
	data, err := base64.RawStdEncoding.DecodeString(text)
	if err != nil {
		return "", fmt.Errorf("the value is not valid base64: %w", err)
	}
	return string(data), nil
}

func parseJSON(value any) (v any, err error) {
	text, err := textOf(value)
	if _, null := value.(typedNull); null || err != nil {
		return value, err
	}
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.UseNumber() // so that numbers keep their notation
	if err := decoder.Decode(&v); err != nil {
		return nil, fmt.Errorf("the value is not valid JSON: %w", jsonerr.Plain(err))
	}
	if decoder.More() {
		return nil, errors.New("the value is not valid JSON: more text follows it")
	}
	return v, nil
}

// toJSON returns a value as one line of JSON, without escaping characters such as >.
func toJSON(v any) (string, error) {
	var b strings.Builder
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(v)
	return strings.TrimSuffix(b.String(), "\n"), err
}

// toYAML returns a value as YAML, without a final newline.
func toYAML(v any) (string, error) {
	const unlimited = -1
	out, err := yaml.Dump(withYAMLNumbers(v), yaml.WithV3Defaults(), yaml.WithIndent(2), yaml.WithLineWidth(unlimited))
	return strings.TrimSuffix(string(out), "\n"), err
}

// withYAMLNumbers returns a copy of a parsed value whose numbers are not encoded as strings.
func withYAMLNumbers(v any) any {
	switch v := v.(type) {
	case json.Number:
		return &yaml.Node{Kind: yaml.ScalarNode, Value: keyfile.YAMLNumber(v.String())}
	case typedNull:
		return nil
	case typedList:
		return withYAMLNumbers([]any(v))
	case typedMap:
		return withYAMLNumbers(map[string]any(v))
	case []any:
		list := make([]any, len(v))
		for i, element := range v {
			list[i] = withYAMLNumbers(element)
		}
		return list
	case map[string]any:
		members := make(map[string]any, len(v))
		for name, member := range v {
			members[name] = withYAMLNumbers(member)
		}
		return members
	}
	return v
}
