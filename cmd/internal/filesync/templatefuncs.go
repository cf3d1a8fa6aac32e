package filesync

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"reflect"
	"strings"
	"text/template"

	"go.yaml.in/yaml/v4"
)

// textFunctions are the template functions that do not read keys. As in Helm, the value comes last, so that it can be piped.
var textFunctions = template.FuncMap{
	"env":          os.Getenv,
	"default":      orDefault,
	"split":        func(separator, text string) []string { return strings.Split(text, separator) },
	"join":         join,
	"replace":      replace,
	"indent":       indent,
	"base64Decode": base64Decode,
	"toYAML":       toYAML,
}

var errTooLarge = fmt.Errorf("the file would be larger than %d MiB", maxFileBytes>>20)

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

func replace(from, to, text string) (string, error) {
	if int64(strings.Count(text, from))*int64(len(to)) > maxFileBytes {
		return "", errTooLarge
	}
	return strings.ReplaceAll(text, from, to), nil
}

// indent indents every line that is not empty.
func indent(spaces int, text string) (string, error) {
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
func base64Decode(text string) (string, error) {
	text = strings.NewReplacer("-", "+", "_", "/").Replace(strings.TrimRight(strings.TrimSpace(text), "="))
	data, err := base64.RawStdEncoding.DecodeString(text)
	if err != nil {
		return "", fmt.Errorf("the value is not valid base64: %w", err)
	}
	return string(data), nil
}

// toYAML returns a value as YAML, without a final newline.
func toYAML(v any) (string, error) {
	const unlimited = -1
	out, err := yaml.Dump(withYAMLNumbers(v), yaml.WithV3Defaults(), yaml.WithIndent(2), yaml.WithLineWidth(unlimited))
	return strings.TrimSuffix(string(out), "\n"), err
}

// withYAMLNumbers returns a copy of a result of parseJSON whose numbers are not encoded as strings.
func withYAMLNumbers(v any) any {
	switch v := v.(type) {
	case json.Number:
		return &yaml.Node{Kind: yaml.ScalarNode, Value: v.String()}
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
