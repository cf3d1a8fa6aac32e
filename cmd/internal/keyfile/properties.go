package keyfile

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/internal/base/textfile"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/typed"
)

// propertiesEntry returns the line for an entry in the syntax of java.util.Properties. Names and
// values are ASCII, because some programs read these files as Latin-1 and others as UTF-8.
func (c Codec) propertiesEntry(name string, e Entry) ([]byte, error) {
	if !utf8.Valid(e.Value) {
		return nil, notText(e, "a .properties file")
	}
	implied := propertyKey(name)
	if c.Typed && !c.Exact && e.Spelling == 0 {
		implied = typed.Key(strings.Split(name, "."))
	}
	comment := c.keyComment(e, implied != e.Key)
	return []byte(comment + escapeProperty(name, true) + "=" + escapeProperty(string(e.Value), false) + "\n"), nil
}

// propertyName returns the name of a key in a .properties file.
func (c Codec) propertyName(e Entry) string {
	if (c.Typed || e.Spelling != 0) && utf8.ValidString(e.Key) {
		return c.Rule().FlatName(e.Key, e.Spelling)
	}
	return nameOf(e.Key)
}

// propertyKey returns the key for a name that has no key comment.
func propertyKey(name string) string {
	if hasForeignEscape(name) {
		return name
	}
	return unescape(name)
}

func escapeProperty(text string, isName bool) string {
	var b strings.Builder
	for i, r := range text {
		switch {
		case r == '\\', r == ' ' && (isName || i == 0),
			isName && strings.ContainsRune("=:#!", r),
			isName && i == 0 && strings.ContainsRune("{[\"<;`", r):
			b.WriteByte('\\')
			b.WriteRune(r)
		case r == '\n':
			b.WriteString(`\n`)
		case r == '\r':
			b.WriteString(`\r`)
		case r == '\t':
			b.WriteString(`\t`)
		case ' ' <= r && r < 0x7f:
			b.WriteRune(r)
		default:
			for _, unit := range utf16.Encode([]rune{r}) {
				fmt.Fprintf(&b, `\u%04X`, unit)
			}
		}
	}
	return b.String()
}

func (d *decoder) addProperties(data []byte) error {
	if err := document.CountProperties(data); err != nil {
		return err
	}
	rest, number := newlines.Replace(string(data)), int32(0)
	nextLine := func() (line string) {
		line, rest, _ = strings.Cut(rest, "\n")
		number++
		return line
	}
	comments := newKeyComments(d, func(key string) []string {
		return []string{key, propertyKey(key), propertyKey(typed.Typed.FlatName(key, 0))}
	})
	previous := ""
	for rest != "" {
		raw := strings.TrimPrefix(nextLine(), byteOrderMark)
		line, text := number, strings.TrimLeft(raw, " \t\f")
		if trimmed := strings.TrimSpace(text); trimmed == "" || text[0] == '#' || text[0] == '!' {
			comments.read(line, text)
			if len(raw) == len(text) && (trimmed == "#---" || trimmed == "!---") { // Spring's separator
				d.document++
			}
			continue
		}
		if err := checkProperty(raw, previous); err != nil {
			return document.Errorf(line, "%w", err)
		}
		previous = raw
		var whole strings.Builder
		for continued(text) {
			whole.WriteString(text[:len(text)-1])
			text = strings.TrimLeft(nextLine(), " \t\f")
			first, _ := utf8.DecodeRuneInString(text)
			if err := textfile.CheckRune(first); err != nil {
				return document.Errorf(number, "the indentation %w", err)
			}
		}
		whole.WriteString(text)
		name, value := splitProperty(whole.String())
		if err := textfile.CheckVisible(name); err != nil {
			return document.Errorf(line, "a name %w", err)
		}
		key, err := unescapeProperty(name)
		if err != nil {
			return document.Errorf(line, "%w", err)
		}
		e := Entry{Key: propertyKey(key)}
		if nameOf(e.Key) != key { // without a spelling, it would be written with escapes
			e.Spelling = form.Plain
		}
		if value, err = unescapeProperty(value); err != nil {
			return document.Errorf(line, "%w", err)
		}
		e.Value = []byte(value)
		if err := comments.add(line, e); err != nil {
			return err
		}
	}
	return comments.checkPlacement()
}

var newlines = strings.NewReplacer("\r\n", "\n", "\r", "\n")

// continued reports whether a line ends with a backslash that is not escaped.
func continued(line string) bool {
	return (len(line)-len(strings.TrimRight(line, `\`)))%2 == 1
}

// splitProperty splits a line at the first =, : or whitespace that is not escaped.
func splitProperty(line string) (name, value string) {
	end := 0
	for end < len(line) && !strings.ContainsRune("=: \t\f", rune(line[end])) {
		if line[end] == '\\' {
			end++
		}
		end++
	}
	end = min(end, len(line))
	value = strings.TrimLeft(line[end:], " \t\f")
	if value != "" && (value[0] == '=' || value[0] == ':') {
		value = strings.TrimLeft(value[1:], " \t\f")
	}
	return line[:end], value
}

func unescapeProperty(text string) (string, error) {
	if !strings.Contains(text, `\`) {
		return text, nil
	}
	var b strings.Builder
	for i := 0; i < len(text); i++ {
		if text[i] != '\\' || i+1 == len(text) {
			b.WriteByte(text[i])
			continue
		}
		i++
		switch c := text[i]; c {
		case 'n':
			b.WriteByte('\n')
		case 'r':
			b.WriteByte('\r')
		case 't':
			b.WriteByte('\t')
		case 'f':
			b.WriteByte('\f')
		case 'u':
			r, size := unicodeEscape(text[i-1:])
			if size == 0 {
				return "", errors.New(`\u needs four hex digits, and both halves of a character; write \\ for a backslash`)
			}
			b.WriteRune(r)
			i += size - 2
		default:
			b.WriteByte(c)
		}
	}
	return b.String(), nil
}

// unicodeEscape decodes the \u escape at the start of s, or a surrogate pair of them. It returns
// its length, or 0 if it is malformed.
func unicodeEscape(s string) (r rune, size int) {
	unit := func(s string) (rune, bool) {
		if len(s) < 6 || s[:2] != `\u` {
			return 0, false
		}
		n, err := strconv.ParseUint(s[2:6], 16, 16)
		return rune(n), err == nil
	}
	r, ok := unit(s)
	if !ok {
		return 0, 0
	}
	if !utf16.IsSurrogate(r) {
		return r, 6
	}
	low, _ := unit(s[6:])
	if r = utf16.DecodeRune(r, low); r == utf8.RuneError {
		return 0, 0
	}
	return r, 12
}
