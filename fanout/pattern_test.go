package fanout

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server/gsl"
	"pgregory.net/rapid"
)

var patterns = []struct {
	pattern   string
	wantError string // part of the error; empty if it is good
}{
	{"a", ""},
	{"a.b", ""},
	{"*", ""},
	{"*.*", ""},
	{"a.*.c", ""},
	{">", ""},
	{"a.>", ""},
	{"*.>", ""},
	{"a.%2Eb", ""},
	{"%2E.>", ""},
	{"%2Ea.%2Eb.*", ""},
	{"*.%2E%2E", ""},
	{"*.%2Ea%2E", ""},
	{"a%20b.*", ""},
	{"cn=a,dc=b.*", ""},
	{"a.>,b.>", "a comma does not separate patterns"},
	{"é.*", ""},
	{strings.Repeat("%FF", MaxKeyBytes), ""},
	{strings.Repeat("a", MaxKeyBytes-2) + ".*", ""},
	{strings.Repeat("a", MaxKeyBytes-2) + ".>", ""},
	{"*." + strings.Repeat("%FF", MaxKeyBytes-2), ""},
	{strings.Repeat("a", MaxKeyBytes-1) + ".>", "no key can match it: a match is at least 1025 bytes, and the limit is 1024"},
	{strings.Repeat("a", MaxKeyBytes+1) + ".>", "at least 1027 bytes, and the limit is 1024"},
	{"*." + strings.Repeat("%FF", MaxKeyBytes-1), "at least 1025 bytes"},
	{strings.Repeat("*.", MaxKeyBytes/2) + "*", "at least 1025 bytes"},
	{"", "> to match every key"},
	{"a.", `write "a%2E", or "a.>" for all keys under that prefix`},
	{strings.Repeat("%FF", MaxKeyBytes) + "a", "the limit is 3072"},
	{".", `write "%2E"`},
	{"a..b", `write "a.%2Eb"`},
	{".>", "empty token"},
	{"a..*", "empty token"},
	{">.a", "last token"},
	{"a.>.b", "last token"},
	{"a*", "%2A"},
	{"a.b>", "%3E"},
	{"**", "whole tokens"},
	{"a b", `"a%20b"`},
	{"a.\xff.*", `"%FF"`},
	{"%41.*", `"A"`},
	{"a.%2.*", "malformed escape"},
	{"a.%2e", "upper-case"},
	{"a%2Eb", `write "a.b"`},
	{"a%2Eb.*", `"a%2Eb.*": no key can match it: a dot is written as %2E only at the start`},
	{"*.a%2Eb", "write %252E for a dot inside a name"},
	{"a%2E.*", "no key can match it: a dot"},
	{"%2E%2E.>", "no key can match it: a dot"},
	{"*.%2E%2E%2E", "no key can match it: a dot"},
	{strings.Repeat("a", MaxKeyBytes+1), "the limit is 1024"},
}

func TestCheckPattern(t *testing.T) {
	for _, c := range patterns {
		switch err := CheckPattern(c.pattern); {
		case c.wantError == "" && err != nil:
			t.Errorf("CheckPattern(%.20q): %v", c.pattern, err)
		case c.wantError != "" && (!errors.Is(err, ErrBadPattern) || !strings.Contains(err.Error(), c.wantError)):
			t.Errorf("CheckPattern(%.20q): %v, want an ErrBadPattern that mentions %s", c.pattern, err, c.wantError)
		case errors.Is(err, ErrBadKey):
			t.Errorf("CheckPattern(%.20q): %v also wraps ErrBadKey", c.pattern, err)
		}
	}
}

// FuzzCheckPattern: the matcher accepts every pattern that CheckPattern accepts; otherwise a
// registry would panic. A pattern without wildcards is a key, and every other one matches a key.
func FuzzCheckPattern(f *testing.F) {
	for _, c := range patterns {
		f.Add(c.pattern)
	}
	f.Fuzz(func(t *testing.T, pattern string) {
		err := CheckPattern(pattern)
		if err != nil && !errors.Is(err, ErrBadPattern) {
			t.Fatalf("CheckPattern(%q): %v does not wrap ErrBadPattern", pattern, err)
		}
		if err == nil {
			matcher := gsl.NewSublist[int]()
			if err := matcher.Insert(pattern, 1); err != nil {
				t.Fatalf("the matcher rejects %q: %v", pattern, err)
			}
			if err := matcher.Remove(pattern, 1); err != nil || matcher.Count() != 0 {
				t.Fatalf("removing %q did not leave the matcher empty: %v", pattern, err)
			}
		}
		shortest := strings.NewReplacer("*", "a", ">", "a").Replace(pattern)
		if _, keyErr := ParseSubjectForm(shortest); err == nil && keyErr != nil {
			t.Fatalf("%.80q can match no key: %v", pattern, keyErr)
		}
		if literal(pattern) {
			if _, keyErr := ParseSubjectForm(pattern); (keyErr == nil) != (err == nil) {
				t.Fatalf("CheckPattern(%.80q) = %v, but ParseSubjectForm returned %v; want them to agree", pattern, err, keyErr)
			}
		}
	})
}

// matches is a simple reference implementation of patterns: NATS wildcards on subject forms.
func matches(pattern, key string) bool {
	want, have := strings.Split(pattern, "."), strings.Split(SubjectForm(key), ".")
	for i, token := range want {
		if i >= len(have) {
			return false
		}
		if token == ">" {
			return true
		}
		if token != "*" && token != have[i] {
			return false
		}
	}
	return len(want) == len(have)
}

// anyKey generates keys with many characters that must be escaped.
var anyKey = rapid.Map(
	rapid.SliceOfN(rapid.SampledFrom([]string{".", ".", "a", "b", "*", ">", "%", "%2E", " ", "é", "\xff", "\x00"}), 1, 12),
	func(parts []string) string { return strings.Join(parts, "") },
)

// longKey generates keys up to the maximum length.
var longKey = rapid.Custom(func(t *rapid.T) string {
	key := strings.Repeat(anyKey.Draw(t, "part"), MaxKeyBytes)
	return key[:rapid.IntRange(MaxKeyBytes-3, MaxKeyBytes).Draw(t, "length")]
})

// widen makes a pattern from a key by replacing tokens with wildcards.
func widen(t *rapid.T, key string) string {
	tokens := strings.Split(SubjectForm(key), ".")
	for i := range tokens {
		if rapid.Bool().Draw(t, "star") {
			tokens[i] = "*"
		}
	}
	if tail := rapid.IntRange(0, len(tokens)).Draw(t, "tail"); tail < len(tokens) {
		tokens = append(tokens[:tail], ">")
	}
	return strings.Join(tokens, ".")
}

// TestWidenedPatternMatches: a pattern made from a key of any length is valid, and matches the same
// keys as the reference implementation.
func TestWidenedPatternMatches(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		key, other := rapid.OneOf(anyKey, longKey).Draw(t, "key"), anyKey.Draw(t, "other")
		pattern := widen(t, key)
		if err := CheckPattern(pattern); err != nil {
			t.Fatalf("CheckPattern rejects a pattern derived from %q: %v", key, err)
		}
		matcher := gsl.NewSublist[int]()
		if err := matcher.Insert(pattern, 1); err != nil {
			t.Fatalf("the matcher rejects %q: %v", pattern, err)
		}
		if !matcher.HasInterest(SubjectForm(key)) {
			t.Fatalf("%q does not match %q, from which it was derived", pattern, key)
		}
		if got, want := matcher.HasInterest(SubjectForm(other)), matches(pattern, other); got != want {
			t.Fatalf("%q matches %q: %v, want %v", pattern, other, got, want)
		}
	})
}

// TestUnionFilter: a union matches what one of its patterns matches, and so do its parts together.
// Only parts with wildcards match the same key.
func TestUnionFilter(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		some := rapid.SampledFrom([]string{"a", "a.b", "a.b.c", "ab", "b.c", "a%2A", "a.*", "a.>", "*.b", "a.*.c", "*", "b.>", ">"})
		patterns := rapid.SliceOfN(some, 1, 5).Draw(t, "patterns")
		union, err := UnionFilter(patterns...)
		if err != nil {
			t.Fatal(err)
		}
		for _, key := range []string{"a", "a.b", "a.b.c", "ab", "b.c", "a*", "c.b", "c", "b.c.d"} {
			want := slices.ContainsFunc(patterns, func(p string) bool {
				f, err := PatternFilter(p)
				return err == nil && f.Match(key)
			})
			keys, parts := 0, 0
			for _, f := range union.Each() {
				if !f.Match(key) {
					continue
				}
				parts++
				if _, one := f.Key(); one {
					keys++
				}
			}
			if union.Match(key) != want || (parts > 0) != want || keys > 1 || keys == 1 && parts > 1 {
				t.Fatalf("union of %s: Match(%s) = %v and %d parts match, %d of them keys; want %v, and a key only as the sole match", patterns, key, union.Match(key), parts, keys, want)
			}
			if want && key[:len(union.Prefix())] != union.Prefix() {
				t.Fatalf("the union of %s matches a key outside its prefix %q: %s", patterns, union.Prefix(), key)
			}
		}
	})
	for _, patterns := range [][]string{nil, {"a", "b..c"}} {
		if _, err := UnionFilter(patterns...); !errors.Is(err, ErrBadPattern) {
			t.Errorf("UnionFilter(%q) = %v, want ErrBadPattern", patterns, err)
		}
	}
}

// TestCheckPatterns: a set of patterns is valid if each one is, no key matches two, and there are at
// most 16.
func TestCheckPatterns(t *testing.T) {
	const sixteen = "a b c d e f g h i j k l m n o p"
	for patterns, want := range map[string]string{
		"a.>":                      "",
		"a.> b.> ab.> a":           "",
		"a.* a.*.* a.*.*.>":        "",
		"*.a *.b":                  "",
		sixteen:                    "",
		sixteen + " q":             "there are 17 patterns, and the limit is 16",
		"":                         "no pattern",
		"a.> b.":                   `"b.>"`,
		"a a":                      `"a" and "a" overlap`,
		"a.> b.> a.b.>":            `"a.>" and "a.b.>" overlap`,
		"a.b a.>":                  "overlap",
		"a.* *.b":                  "overlap",
		"a >":                      "overlap",
		"a%C2%A0.> a%C2%A0.%2Eb.*": "overlap",
	} {
		err := CheckPatterns(strings.Fields(patterns)...)
		if want == "" && err != nil || want != "" && (!errors.Is(err, ErrBadPattern) || !strings.Contains(err.Error(), want)) {
			t.Errorf("CheckPatterns(%s) = %v, want %q", patterns, err, want)
		}
	}
	if CheckPatterns("a%C2%A0.>", "a\u00a0.>") == nil {
		t.Error("two spellings of one pattern do not overlap")
	}
}
