package keyfile

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/typed"
)

// Short returns a key that matches pattern without the tokens before the pattern's first wildcard:
// for app.> the key app.db.host is db.host. If the pattern is a single key, Short returns its last
// token.
func Short(pattern, key string) string {
	if prefix, ok := strings.CutSuffix(pattern, ".>"); ok && !strings.Contains(prefix, "*") && !strings.Contains(prefix, "%") &&
		len(key) > len(prefix)+1 && key[len(prefix)] == '.' && strings.HasPrefix(key, prefix) {
		return key[len(prefix)+1:] // the usual case
	}
	tokens := strings.Split(pattern, ".")
	drop := len(tokens) - 1
	for i, token := range tokens {
		if token == "*" || token == ">" {
			drop = i
			break
		}
	}
	form := fanout.SubjectForm(key)
	for ; drop > 0; drop-- {
		_, rest, more := strings.Cut(form, ".")
		if !more {
			break // the key does not match the pattern
		}
		form = rest
	}
	short, err := fanout.ParseSubjectForm(form)
	if err != nil {
		return key // the key is empty or too long
	}
	return short
}

// SameNameError means that two keys have the same name in the environment or in a file.
type SameNameError struct {
	Name string
	Keys [2]string
}

func (e *SameNameError) Error() string {
	return fmt.Sprintf("the keys %s and %s have the same name, %s; omit or rename one of them", fanout.SubjectForm(e.Keys[0]), fanout.SubjectForm(e.Keys[1]), e.Name)
}

// names maps each name that is in use to its key.
type names map[string]string

func (n names) add(name, key string) error {
	if other, taken := n[name]; taken {
		return &SameNameError{name, [2]string{other, key}}
	}
	n[name] = key
	return nil
}

// EnvName returns the environment variable for a key: db.host is DB_HOST, or db_host with KeepCase.
// Characters other than ASCII letters and digits become underscores, and a leading digit gets one.
// A key without a letter or digit is an error, because shells use the variable _ themselves.
func (c Codec) EnvName(short string) (string, error) {
	if c.Typed {
		short = typed.FlatName(short)
	}
	name := strings.Map(func(r rune) rune {
		switch {
		case 'a' <= r && r <= 'z' && !c.KeepCase:
			return r - 'a' + 'A'
		case 'a' <= r && r <= 'z', 'A' <= r && r <= 'Z', '0' <= r && r <= '9':
			return r
		}
		return '_'
	}, short)
	switch {
	case strings.Trim(name, "_") == "":
		return "", fmt.Errorf("the key %q contains no ASCII letter or digit to form a variable name; rename it", short)
	case name[0] <= '9':
		name = "_" + name
	}
	return name, nil
}

const upperHex = "0123456789ABCDEF"

// escape percent-encodes the characters for which must returns true, and bytes that are not
// UTF-8. It also escapes each % that would look like the start of an escape.
func escape(s string, must func(at int, r rune) bool) string {
	var b strings.Builder
	for i, size := 0, 0; i < len(s); i += size {
		var r rune
		r, size = utf8.DecodeRuneInString(s[i:])
		if r == utf8.RuneError && size == 1 || r == '%' && startsEscape(s[i:]) || must(i, r) {
			for _, c := range []byte(s[i : i+size]) {
				b.Write([]byte{'%', upperHex[c>>4], upperHex[c&15]})
			}
			continue
		}
		b.WriteString(s[i : i+size])
	}
	return b.String()
}

// nameOf returns a key as valid UTF-8. [unescape] is the inverse.
func nameOf(key string) string {
	if !strings.Contains(key, "%") && utf8.ValidString(key) {
		return key
	}
	return escape(key, func(int, rune) bool { return false })
}

// hasForeignEscape reports whether a name contains an escape that [nameOf] would not write, such as
// the %2F of a URL. Another program wrote it, and expects it to stay.
func hasForeignEscape(name string) bool {
	key := unescape(name)
	return key != name && nameOf(key) != name
}

func foreignEscapeError(line int32, name string) error {
	return document.Errorf(line, "the name %.100q contains a percent escape; pass --typed to keep it, or write the character itself", name)
}

// startsEscape reports whether s starts with an escape, or with the hash mark of a truncated file
// name.
func startsEscape(s string) bool {
	return strings.HasPrefix(s, hashMark) ||
		len(s) > 2 && s[0] == '%' && strings.IndexByte(upperHex, s[1]) >= 0 && strings.IndexByte(upperHex, s[2]) >= 0
}

// unescape is the inverse of escape. A % that starts no escape stands for itself.
func unescape(s string) string {
	if !strings.Contains(s, "%") {
		return s
	}
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		if s[i] == '%' && startsEscape(s[i:]) && !strings.HasPrefix(s[i:], hashMark) {
			b.WriteByte(byte(strings.IndexByte(upperHex, s[i+1])<<4 | strings.IndexByte(upperHex, s[i+2])))
			i += 2
			continue
		}
		b.WriteByte(s[i])
	}
	return b.String()
}
