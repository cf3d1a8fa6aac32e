package keysummary

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/fanout"
)

func bitmapOf(keys ...string) []byte {
	var set [Bits]bool
	for _, key := range keys {
		for position := range Positions(fanout.SubjectForm(key)) {
			set[position] = true
		}
	}
	return Bitmap(func(position int) bool { return set[position] })
}

// TestEveryMatchIsFound tries each key with every pattern that matches it, in both spellings of
// whitespace.
func TestEveryMatchIsFound(t *testing.T) {
	for _, key := range []string{"a", "a.b", "a.b.c.d.e", ".a..b.", "*.>", "a b.%", "é\u00a0.\u2003x", "\xff.\x00"} {
		tokens := strings.Split(fanout.SubjectForm(key), ".")
		patterns := []string{strings.Join(tokens, ".")}
		for i := range tokens {
			patterns = append(patterns, strings.Join(append(slices.Clone(tokens[:i]), ">"), "."),
				strings.Join(slices.Replace(slices.Clone(tokens), i, i+1, "*"), "."))
		}
		for _, pattern := range patterns {
			for _, spelling := range []string{pattern, fanout.EscapeBlanks(pattern)} {
				if !NewPattern(spelling).MayMatch(bitmapOf(key)) {
					t.Errorf("the bitmap of %q rules out the pattern %q", key, spelling)
				}
			}
		}
	}
}

func TestMayMatch(t *testing.T) {
	var busy []string
	for i := range 10_000 {
		busy = append(busy, fmt.Sprintf("load.%d.x", i))
	}
	for _, c := range []struct {
		name, pattern string
		bitmap        []byte
		want          bool
	}{
		{"no keys", ">", bitmapOf(), false},
		{"another first token", "app.>", bitmapOf("other", "apps.x"), false},
		{"another second token", "app.a.>", bitmapOf("app.b.x", "other.a.x"), false},
		{"another third token", "app.a.x", bitmapOf("app.a.y"), false},
		{"many keys under another prefix", "app.>", bitmapOf(busy...), false},
		{"a leading wildcard", "*.a", bitmapOf("other"), true},
		{"an unknown size", "app.>", make([]byte, 3), true},
	} {
		if got := NewPattern(c.pattern).MayMatch(c.bitmap); got != c.want {
			t.Errorf("%s: MayMatch() = %v for %q, want %v", c.name, got, c.pattern, c.want)
		}
	}
}

// TestPositionsAreStable checks the example in docs/internals/client-protocol.md. Clients and nodes of different
// versions must agree on it.
func TestPositionsAreStable(t *testing.T) {
	if got, want := slices.Collect(Positions("app.db.host.port")), []int{138, 311, 743}; !slices.Equal(got, want) {
		t.Errorf("Positions() = %v, want %v", got, want)
	}
}
