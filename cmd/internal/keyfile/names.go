package keyfile

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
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

// IsNeighborsFile reports whether a key that matches pattern is a whole file whose name starts in the
// pattern's prefix, as web.py does for shop.web.>. Files and variables omit such a key, unless the
// pattern is the key itself.
func IsNeighborsFile(pattern, key string, f form.Form) bool {
	if f.Place() != form.WholeFile || !strings.ContainsAny(pattern, "*>") {
		return false
	}
	for dot := strings.Count(Short(pattern, key), ".") + 1; dot > 0; dot-- {
		if !f.Spelling.IsInnerDot(dot) {
			return false
		}
	}
	return true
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

// SpellingOf returns the spelling of the key that joins these names with dots.
func SpellingOf(names []string) (form.Spelling, error) {
	spelling, dots := form.Plain, 0
	for _, name := range slices.Backward(names) {
		for range strings.Count(name, ".") {
			if dots++; dots > form.MaxDot {
				return 0, fmt.Errorf("the name %.40q has a dot that is not among the last %d of its key; use fewer dots or levels", name, form.MaxDot)
			}
			spelling |= form.InnerDot(dots)
		}
		dots++
	}
	return spelling, nil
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
