package fanout

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// MaxKeyBytes is the maximum length of a key in bytes. It lets an escaped key, its prefix and a
// reply subject fit in a NATS server's default control line of 4,096 bytes.
const MaxKeyBytes = 1024

// CheckKey returns an error that wraps [ErrBadKey] if key is empty or longer than [MaxKeyBytes].
func CheckKey(key string) error {
	switch {
	case key == "":
		return fmt.Errorf("%w: it is empty; use a key of 1 to %d bytes", ErrBadKey, MaxKeyBytes)
	case len(key) > MaxKeyBytes:
		return fmt.Errorf("%w: it is %d bytes; the limit is %d", ErrKeyTooLong, len(key), MaxKeyBytes)
	}
	return nil
}

// Keys and subjects.
//
// A key is any non-empty byte string. A NATS subject consists of non-empty tokens separated by dots
// and contains no whitespace, and * and > are wildcards. Each key has exactly one subject form,
// which is the subject that represents it. A key that is a valid subject without wildcards is its
// own subject form. In other keys, these bytes are percent-encoded:
//
//   - %, so that an escape is unambiguous;
//   - * and >, so that a key is never a wildcard;
//   - the space and control characters (ASCII, and U+0080 to U+009F), which end a subject in the
//     NATS protocol or disturb a terminal;
//   - bytes that are not UTF-8, which JSON and most clients cannot carry;
//   - a dot at the start, at the end or right after another dot, which would make an empty token.
//
// Patterns match the subject form, both in this process and in NATS subscriptions.

const upperHex = "0123456789ABCDEF"

// SubjectForm returns the subject that represents key in NATS. A key that is a valid subject is
// returned unchanged, without an allocation; otherwise some bytes are percent-encoded.
// [ParseSubjectForm] is the inverse.
func SubjectForm(key string) string {
	i := firstEscape(key)
	if i < 0 {
		return key
	}
	return string(appendSubjectForm(make([]byte, 0, len(key)+16), key))
}

// firstEscape returns the index of the first byte that must be escaped, or -1.
func firstEscape(key string) int {
	tokenStart := 0
	for i := 0; i < len(key); {
		if c := key[i]; 'A' <= c && c <= 'z' || '0' <= c && c <= '9' { // saves a call for most bytes
			i++
			continue
		}
		size := plainBytes(key, i, tokenStart)
		if size == 0 {
			return i
		}
		if key[i] == '.' {
			tokenStart = i + 1
		}
		i += size
	}
	return -1
}

func appendSubjectForm(dst []byte, key string) []byte {
	tokenStart := 0
	for i := 0; i < len(key); {
		size := plainBytes(key, i, tokenStart)
		if size == 0 {
			c := key[i]
			dst = append(dst, '%', upperHex[c>>4], upperHex[c&15])
			i++
			continue
		}
		if key[i] == '.' {
			tokenStart = i + 1
		}
		dst = append(dst, key[i:i+size]...)
		i += size
	}
	return dst
}

// plainBytes returns how many bytes at key[i:] need no escape, or 0 if key[i] must be escaped.
// tokenStart is the index at which the current token begins.
func plainBytes(key string, i, tokenStart int) int {
	c := key[i]
	switch {
	case c == '.':
		if i == tokenStart || i == len(key)-1 {
			return 0
		}
		return 1
	case c <= ' ', c == 0x7f, c == '%', c == '*', c == '>':
		return 0
	case c < utf8.RuneSelf:
		return 1
	}
	r, size := utf8.DecodeRuneInString(key[i:])
	if r == utf8.RuneError && size <= 1 || r < 0xa0 {
		return 0
	}
	return size
}

// ParseSubjectForm returns the key whose subject form is s, with or without [EscapeBlanks]. It
// accepts no other spelling, so that each key has one subject. The error wraps [ErrBadKey] and
// shows the correct spelling.
func ParseSubjectForm(s string) (string, error) {
	s = PlainBlanks(s)
	key := s
	if strings.IndexByte(s, '%') >= 0 {
		var err error
		if key, err = unescape(s); err != nil {
			return "", err
		}
	}
	if err := CheckKey(key); err != nil {
		return "", err
	}
	if canonical := SubjectForm(key); canonical != s {
		return "", fmt.Errorf("%w: %q is not the subject of this key; %s", ErrBadKey, s, spellingAdvice(s, canonical))
	}
	return key, nil
}

// spellingAdvice suggests how to correct s. A needless escape is ambiguous, because keys can
// contain it literally: a typed import stores the name example.org as example%2Eorg.
func spellingAdvice(s, canonical string) string {
	if strings.Count(s, "%") <= strings.Count(canonical, "%") {
		return fmt.Sprintf("write %q", canonical)
	}
	if strings.Count(s, "%2E") > strings.Count(canonical, "%2E") {
		dotted, _ := unescape(strings.ReplaceAll(s, "%2E", "%252E")) // the escapes of s are valid
		return fmt.Sprintf("write %q for a dot inside a name, as import --typed stores it, or write %q for separate tokens", SubjectForm(dotted), canonical)
	}
	return fmt.Sprintf("write %q, or %q if the key itself contains the %%", canonical, SubjectForm(s))
}

func unescape(s string) (string, error) {
	var b strings.Builder
	b.Grow(len(s))
	for i := 0; i < len(s); i++ {
		if s[i] != '%' {
			b.WriteByte(s[i])
			continue
		}
		if i+2 >= len(s) {
			return "", badEscape(s[i:])
		}
		hi, ok1 := unhex(s[i+1])
		lo, ok2 := unhex(s[i+2])
		if !ok1 || !ok2 {
			return "", badEscape(s[i : i+3])
		}
		b.WriteByte(hi<<4 | lo)
		i += 2
	}
	return b.String(), nil
}

func badEscape(at string) error {
	return fmt.Errorf("%w: %q is not a valid escape; write %% and two upper-case hex digits, or %%25 for %% itself", ErrBadKey, at)
}

func unhex(c byte) (byte, bool) {
	i := strings.IndexByte(upperHex, c)
	return byte(i), i >= 0
}

// Non-ASCII whitespace, such as the no-break space, has no special meaning in NATS, but some
// clients split protocol lines at any whitespace and disconnect when a subject contains it. Such
// characters are therefore also percent-encoded in subjects and patterns that are sent to NATS.
// Readers accept both spellings. [SubjectForm] does not encode them, because its result is also
// the documented spelling of a key in lists.

// blanks are the non-ASCII characters that common languages treat as whitespace.
var blanks = func() (all []rune) {
	for _, r := range unicode.White_Space.R16 {
		for c := rune(r.Lo); c <= rune(r.Hi); c += rune(r.Stride) {
			if c >= 0xa0 { // lower ones are control characters, or the space
				all = append(all, c)
			}
		}
	}
	return append(all, 0xfeff)
}()

var escapeBlanks, plainBlanks = func() (escape, plain *strings.Replacer) {
	var toEscaped, toPlain []string
	for _, r := range blanks {
		var escaped []byte
		for _, c := range []byte(string(r)) {
			escaped = append(escaped, '%', upperHex[c>>4], upperHex[c&15])
		}
		toEscaped = append(toEscaped, string(r), string(escaped))
		toPlain = append(toPlain, string(escaped), string(r))
	}
	return strings.NewReplacer(toEscaped...), strings.NewReplacer(toPlain...)
}()

// EscapeBlanks percent-encodes non-ASCII whitespace in a subject form or pattern, as it is sent to
// NATS.
func EscapeBlanks(form string) string {
	for i := range len(form) {
		if form[i] >= utf8.RuneSelf {
			return escapeBlanks.Replace(form)
		}
	}
	return form
}

// PlainBlanks is the inverse of [EscapeBlanks].
func PlainBlanks(form string) string {
	if strings.IndexByte(form, '%') < 0 {
		return form
	}
	return plainBlanks.Replace(form)
}
