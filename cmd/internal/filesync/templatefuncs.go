package filesync

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/big"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"text/template"

	"go.yaml.in/yaml/v4"

	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/internal/base/jsonerr"
)

// textFunctions are the template functions that do not read keys. As in Helm, the value comes last,
// so that it can be piped.
var textFunctions = template.FuncMap{
	"env":          os.Getenv,
	"split":        split,
	"join":         join,
	"sortByNumber": sortByNumber,
	"replace":      replace,
	"indent":       indent,
	"base64Decode": base64Decode,
	"toYAML":       encoding(toYAML),
	"json":         encoding(toJSON),
	"parseJSON":    parseJSON,
	"int":          toInt,
	"trim":         ofText(strings.TrimSpace),
	"upper":        ofText(strings.ToUpper),
	"lower":        ofText(strings.ToLower),
	"base64Encode": ofText(func(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }),
	"trimPrefix":   ofTextAndPart(strings.TrimPrefix),
	"trimSuffix":   ofTextAndPart(strings.TrimSuffix),
	"hasPrefix":    ofTextAndPart(strings.HasPrefix),
	"hasSuffix":    ofTextAndPart(strings.HasSuffix),
	"contains":     ofTextAndPart(strings.Contains),
	"lt":           ordered(-1),
	"le":           ordered(-1, 0),
	"gt":           ordered(1),
	"ge":           ordered(1, 0),
}

var errTooLarge = fmt.Errorf("the file would be larger than %d MiB", maxFileBytes>>20)

// textOf returns the text of a string or a typed value.
func textOf(value any) (string, error) {
	switch value.(type) {
	case string, nullText, goText, falseText, bool, int, fmt.Stringer:
		return fmt.Sprint(value), nil
	case nil:
		return "", errNull
	}
	return "", errors.New("the value is not a string")
}

func ofText(f func(text string) string) func(any) (any, error) {
	return func(value any) (any, error) {
		text, err := textOf(value)
		return marked(f(text), value), err
	}
}

// encoding passes on only the mark of a text, because encode has its own notation for nulls, lists
// and maps.
func encoding(encode func(any) (string, error)) func(any) (any, error) {
	return func(value any) (any, error) {
		text, err := encode(value)
		switch value.(type) {
		case nullText, []nullText, goText:
			return marked(text, value), err
		}
		return text, err
	}
}

func ofTextAndPart[T any](f func(text, part string) T) func(part, value any) (any, error) {
	return func(part, value any) (any, error) {
		partText, partErr := textOf(part)
		text, err := textOf(value)
		if kind := reflect.ValueOf(value).Kind(); kind == reflect.Slice || kind == reflect.Map { // its JSON would match too much
			err = errors.New("the value is a list or a map; use range to test its elements")
		}
		result := any(f(text, partText))
		if rest, ok := result.(string); ok {
			result = marked(rest, value)
		}
		return result, cmp.Or(partErr, err)
	}
}

// numberOf returns the exact value of a number, or of a string that is one in JSON. Otherwise it
// returns nil.
func numberOf(value any) *big.Rat {
	if text := fmt.Sprint(value); json.Valid([]byte(text)) {
		n, _ := new(big.Rat).SetString(text)
		return n
	}
	return nil
}

func toInt(value any) (int, error) {
	text := fmt.Sprint(value)
	if n := numberOf(value); n != nil { // such as 1e3
		text = n.RatString()
	}
	n, err := strconv.Atoi(text)
	if err != nil {
		return 0, fmt.Errorf("the value is not a whole number of up to %d bits; correct it, or use trim or default first", strconv.IntSize)
	}
	return n, nil
}

// ordered returns a function that reports whether comparing its operands has one of these results.
// A number is compared by value, also with a string such as "80", and two strings are compared as
// text.
func ordered(results ...int) func(a, b any) (bool, error) {
	return func(a, b any) (bool, error) {
		_, aIsString := unmark(a).(string)
		_, bIsString := unmark(b).(string)
		if x, y := numberOf(a), numberOf(b); x != nil && y != nil && !(aIsString && bIsString) {
			return slices.Contains(results, x.Cmp(y)), nil
		}
		if x, y := reflect.ValueOf(a), reflect.ValueOf(b); x.Kind() == reflect.String && y.Kind() == reflect.String {
			return slices.Contains(results, cmp.Compare(x.String(), y.String())), nil
		}
		return false, errors.New("cannot order these values; pass two numbers or two strings")
	}
}

func split(separator string, value any) (any, error) {
	text, err := textOf(value)
	if text == "" && separator != "" {
		return noParts{}, err
	}
	if hasNull(value) {
		var parts []nullText
		for part := range strings.SplitSeq(text, separator) {
			parts = append(parts, nullText(part))
		}
		return parts, err
	}
	if inGoNotation(value) { // the parts would lose the mark
		return nil, cmp.Or(err, errGoNotation)
	}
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
func join(between, list any) (any, error) {
	separator, err := textOf(between)
	if err != nil {
		return "", err
	}
	v := reflect.ValueOf(list)
	if v.Kind() != reflect.Slice {
		return "", errors.New("the value is not a list; pass a result of keys, split or parseJSON")
	}
	if int64(v.Len())*int64(len(separator)) > maxFileBytes {
		return "", errTooLarge
	}
	parts, elements := make([]string, v.Len()), make([]any, v.Len())
	for i := range parts {
		element := v.Index(i).Interface()
		switch k := element.(type) {
		case templateKey:
			element = k.Value
		case unopenedKey:
			return k.Value()
		}
		parts[i], elements[i] = fmt.Sprint(element), element
	}
	if len(parts) > 1 {
		elements = append(elements, between)
	}
	return marked(strings.Join(parts, separator), elements...), nil
}

var digits = regexp.MustCompile(`[0-9]+`)

// sortByNumber orders a result of keys by name, and compares the digits in names as whole numbers,
// so that web2 precedes web10.
func sortByNumber(list any) (keyList, error) {
	keys, ok := list.(keyList)
	if !ok {
		return nil, errors.New("the value is not a list of keys; pass a result of keys")
	}
	ranks := make(map[string]string, len(keys))
	for _, k := range keys {
		ranks[nameOf(k)] = digits.ReplaceAllStringFunc(nameOf(k), func(number string) string {
			number = strings.TrimLeft(number, "0")
			return fmt.Sprintf("%05d%s", len(number), number) // a longer number is larger
		})
	}
	return slices.SortedStableFunc(slices.Values(keys), func(a, b any) int { return cmp.Compare(ranks[nameOf(a)], ranks[nameOf(b)]) }), nil
}

// nameOf returns the name of an item of a [keyList].
func nameOf(item any) string {
	if k, ok := item.(unopenedKey); ok {
		return k.Name
	}
	return item.(templateKey).Name
}

func replace(from string, replacement, value any) (any, error) {
	to, toErr := textOf(replacement)
	text, err := textOf(value)
	if err := cmp.Or(toErr, err); err != nil {
		return "", err
	}
	if int64(strings.Count(text, from))*int64(len(to)) > maxFileBytes {
		return "", errTooLarge
	}
	result := strings.ReplaceAll(text, from, to)
	switch {
	case !strings.Contains(text, from):
		return marked(result, value), nil
	case strings.Contains(from, "<nil>") && !strings.Contains(result, "<nil>") && !strings.Contains(result, badVerb):
		return marked(result, replacement), nil // the template has removed the placeholder itself
	}
	return marked(result, value, replacement), nil
}

// indent indents every line that is not empty.
func indent(spaces int, value any) (any, error) {
	text, err := textOf(value)
	if err != nil {
		return "", err
	}
	if spaces < 0 {
		return "", errors.New("cannot indent by a negative number of spaces")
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
	return marked(out.String(), value), nil
}

// base64Decode accepts the standard and the URL alphabet, with or without padding and line breaks.
func base64Decode(value any) (any, error) {
	text, err := textOf(value)
	if err != nil {
		return "", err
	}
	text = strings.NewReplacer("-", "+", "_", "/").Replace(strings.TrimRight(strings.TrimSpace(text), "="))
	data, err := base64.RawStdEncoding.DecodeString(text)
	if err != nil {
		return "", fmt.Errorf("the value is not valid base64: %w", err)
	}
	return marked(string(data), value), nil
}

func parseJSON(value any) (v any, err error) {
	if hasNull(value) { // the result would lose the mark
		return nil, errNull
	}
	if _, marked := value.(goText); marked {
		return nil, errGoNotation
	}
	text, err := textOf(value)
	if _, null := value.(typedNull); null || err != nil {
		return value, err
	}
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.UseNumber() // so that numbers keep their notation
	err = decoder.Decode(&v)
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok { // its text quotes a part of the value
		return nil, fmt.Errorf("the value is not valid JSON at byte %d", syntax.Offset)
	}
	if err != nil {
		return nil, fmt.Errorf("the value is not valid JSON: %w", jsonerr.Plain(err))
	}
	if _, err := decoder.Token(); err != io.EOF {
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
