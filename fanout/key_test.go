package fanout

import (
	"errors"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"
)

var keyForms = []struct{ key, form string }{
	{"a", "a"},
	{"a.b.c", "a.b.c"},
	{"/services/x:1", "/services/x:1"},
	{"$SYS.REQ", "$SYS.REQ"},
	{"é", "é"},
	{"\u009b", "%C2%9B"},
	{"\u00a0", "\u00a0"},
	{"\u2028", "\u2028"},
	{"\ufffd", "\ufffd"}, // the replacement character itself is an ordinary character
	{"a..b", "a.%2Eb"},
	{"a...b", "a.%2E.b"},
	{".", "%2E"},
	{"..", "%2E%2E"},
	{"...", "%2E.%2E"},
	{".a", "%2Ea"},
	{"a.", "a%2E"},
	{"a..", "a.%2E"},
	{"%", "%25"},
	{"%2E", "%252E"},
	{"*", "%2A"},
	{"a.*.b", "a.%2A.b"},
	{">", "%3E"},
	{"a.>", "a.%3E"},
	{"a b", "a%20b"},
	{"a\tb\r\n", "a%09b%0D%0A"},
	{"\x00", "%00"},
	{"\x7f", "%7F"},
	{"\xff", "%FF"},
	{"\xc3.\xa9", "%C3.%A9"},      // half a character, twice
	{"\xed\xa0\x80", "%ED%A0%80"}, // a surrogate is not UTF-8
}

func TestSubjectForm(t *testing.T) {
	for _, c := range keyForms {
		if form := SubjectForm(c.key); form != c.form {
			t.Errorf("SubjectForm(%q) = %q, want %q", c.key, form, c.form)
		}
		if key, err := ParseSubjectForm(c.form); err != nil || key != c.key {
			t.Errorf("ParseSubjectForm(%q) = %q, %v, want %q", c.form, key, err, c.key)
		}
	}
	if form := SubjectForm(""); form != "" {
		t.Errorf("SubjectForm of an empty key = %q, want an empty string", form)
	}
}

// literalSubject reports whether s is a subject that a NATS server accepts for a publish, and that
// every client and terminal can handle.
func literalSubject(s string) bool {
	for token := range strings.SplitSeq(s, ".") {
		if token == "" {
			return false
		}
	}
	for _, r := range s {
		if unicode.IsControl(r) || r == ' ' || r == '*' || r == '>' {
			return false
		}
	}
	return utf8.ValidString(s)
}

func FuzzSubjectForm(f *testing.F) {
	for i, c := range keyForms {
		f.Add(c.key, keyForms[len(keyForms)-1-i].key)
	}
	f.Add(strings.Repeat(".", MaxKeyBytes), strings.Repeat("\xff", MaxKeyBytes))
	f.Fuzz(func(t *testing.T, key, other string) {
		if CheckKey(key) != nil || CheckKey(other) != nil {
			return
		}
		form := SubjectForm(key)
		if back, err := ParseSubjectForm(form); err != nil || back != key {
			t.Fatalf("SubjectForm(%q) = %q, which parses as %q, %v", key, form, back, err)
		}
		if !literalSubject(form) {
			t.Fatalf("SubjectForm(%q) = %q, which is not a literal subject", key, form)
		}
		if len(form) > maxPatternBytes {
			t.Fatalf("the subject form of a %d-byte key is %d bytes, want at most %d", len(key), len(form), maxPatternBytes)
		}
		if literalSubject(key) && !strings.Contains(key, "%") && form != key {
			t.Fatalf("SubjectForm(%q) = %q, want a valid subject to stay unchanged", key, form)
		}
		if otherForm := SubjectForm(other); (form == otherForm) != (key == other) {
			t.Fatalf("the keys %q and %q have the subject forms %q and %q, want equal forms only for equal keys", key, other, form, otherForm)
		}
	})
}

// FuzzParseSubjectForm: a key has only one form. So if two texts mean the same key, at least one of
// them is rejected.
func FuzzParseSubjectForm(f *testing.F) {
	for _, c := range keyForms {
		f.Add(c.form)
		f.Add(c.key)
	}
	f.Fuzz(func(t *testing.T, s string) {
		key, err := ParseSubjectForm(s)
		if err != nil {
			if !errors.Is(err, ErrBadKey) {
				t.Fatalf("ParseSubjectForm(%q): %v does not wrap ErrBadKey", s, err)
			}
			return
		}
		if err := CheckKey(key); err != nil {
			t.Fatalf("ParseSubjectForm(%q) = %q: %v", s, key, err)
		}
		if form := SubjectForm(key); form != PlainBlanks(s) {
			t.Fatalf("ParseSubjectForm(%q) = %q, whose form is %q", s, key, form)
		}
	})
}

func TestParseSubjectFormRejects(t *testing.T) {
	for _, c := range []struct{ form, mend string }{
		{"", "1 to 1024 bytes"},
		{strings.Repeat("a", MaxKeyBytes+1), "the limit is 1024"},
		{"%41", `write "A"`},
		{"a%2Eb", `write "a.b"`},
		{"x.a%20b%2Ec", `write "x.a%20b%252Ec" for a dot inside a name`},
		{"a%2Fb", `write "a/b", or "a%252Fb"`},
		{"a..b", `write "a.%2Eb"`},
		{".a", `write "%2Ea"`},
		{"a.", `write "a%2E"`},
		{"a b", `write "a%20b"`},
		{"a.*", `write "a.%2A"`},
		{">", `write "%3E"`},
		{"\xff", `write "%FF"`},
		{"%2a", "upper-case"},
		{"%", "%25"},
		{"a%", "%25"},
		{"%2", "%25"},
		{"%zz", "%25"},
	} {
		_, err := ParseSubjectForm(c.form)
		if !errors.Is(err, ErrBadKey) || !strings.Contains(err.Error(), c.mend) {
			t.Errorf("ParseSubjectForm(%.20q): %v, want an ErrBadKey that mentions %s", c.form, err, c.mend)
		}
	}
}

func TestCheckKey(t *testing.T) {
	for key, good := range map[string]bool{
		"":                                 false,
		"\x00":                             true,
		strings.Repeat("a", MaxKeyBytes):   true,
		strings.Repeat("a", MaxKeyBytes+1): false,
	} {
		if err := CheckKey(key); (err == nil) != good || (err != nil && !errors.Is(err, ErrBadKey)) {
			t.Errorf("CheckKey(a key of %d bytes) = %v; want accepted: %v, otherwise ErrBadKey", len(key), err, good)
		}
	}
}

func TestSubjectFormAllocates(t *testing.T) {
	var sink string
	for _, c := range []struct {
		key  string
		want float64
	}{
		{"/services/x:1.config.é.color", 0},
		{"a b", 2}, // the byte slice and the string
	} {
		if n := testing.AllocsPerRun(100, func() { sink = SubjectForm(c.key) }); n > c.want {
			t.Errorf("SubjectForm(%q) allocates %v times, want at most %v", c.key, n, c.want)
		}
	}
	_ = sink
}

// TestNonASCIIWhitespace: escaped subjects have no whitespace, and both spellings of a key or
// pattern mean the same.
func TestNonASCIIWhitespace(t *testing.T) {
	for r := rune(0x80); r < 0x10000; r++ {
		if !unicode.IsSpace(r) && r != 0xfeff {
			continue
		}
		key := "a" + string(r) + "b"
		escaped := EscapeBlanks(SubjectForm(key))
		if strings.ContainsFunc(escaped, func(r rune) bool { return r >= 0x80 }) {
			t.Errorf("U+%04X: EscapeBlanks returned %q, want only ASCII", r, escaped)
		}
		for _, form := range []string{SubjectForm(key), escaped} {
			if got, err := ParseSubjectForm(form); err != nil || got != key {
				t.Errorf("ParseSubjectForm(%q) = %q, %v; want %q", form, got, err, key)
			}
			for _, pattern := range []string{form, form + ".*", "*." + form} {
				filter, err := PatternFilter(pattern)
				if err != nil {
					t.Fatalf("pattern %q: %v", pattern, err)
				}
				if match := strings.Replace(pattern, "*", "x", 1); !filter.Match(strings.Replace(match, form, key, 1)) {
					t.Errorf("pattern %q does not match its key", pattern)
				}
			}
		}
	}
	for _, same := range []string{"", "Größe", "a%20b", "%25C2%A0", "\u200b"} {
		if got := EscapeBlanks(same); got != same {
			t.Errorf("EscapeBlanks(%q) = %q, want it unchanged", same, got)
		}
		if got := PlainBlanks(same); got != same {
			t.Errorf("PlainBlanks(%q) = %q, want it unchanged", same, got)
		}
	}
}
