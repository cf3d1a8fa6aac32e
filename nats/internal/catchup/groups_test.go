package catchup

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// patternMember is a member of which only the pattern matters.
type patternMember struct {
	Member
	pattern string
}

func (p patternMember) Pattern() string { return p.pattern }

// TestSharing checks which watches share a request.
func TestSharing(t *testing.T) {
	var s sharing
	restricted := false
	group := func(patterns ...string) (got []string) {
		var all []Member
		for _, p := range patterns {
			all = append(all, patternMember{pattern: p})
		}
		watches := 0
		for _, g := range s.groups(all, 256<<10, restricted) {
			got = append(got, strings.Join(g.Patterns, " "))
			watches += len(g.Members)
		}
		if watches != len(patterns) {
			t.Errorf("groups() contains %d watches, want %d", watches, len(patterns))
		}
		return got
	}
	refused := &protocol.Error{Code: protocol.CodeBadRequest}
	for _, want := range [][]string{
		{"*.x a a.> b b.c"},
		{"*.x", "a a.>", "b b.c"},
		{"*.x", "a", "a.>", "b", "b.c"},
		{"*.x", "a", "a.>", "b", "b.c"},
	} {
		if got := group("b.c", "a", "a.>", "a", "*.x", "b"); !slices.Equal(got, want) {
			t.Errorf("groups() = %q, want %q", got, want)
		}
		if s.trySplit(Group{Patterns: []string{"a", "b"}}, &protocol.Error{Code: protocol.CodeUnavailable}) || s.trySplit(Group{Patterns: []string{"a"}}, refused) {
			t.Error("trySplit() = true for an unavailable node or a single pattern, want false")
		}
		if !s.trySplit(Group{Patterns: []string{"a", "b"}, split: s.split.Load()}, refused) {
			t.Error("trySplit() = false for a rejected group, want true")
		}
	}
	s.ShareAgain()
	var many []string
	for i := range 2*protocol.MaxPatterns + 1 {
		many = append(many, fmt.Sprintf("k%04d", i))
	}
	if got := group(many...); len(got) != 3 {
		t.Errorf("groups() of %d patterns returned %d groups, want 3", len(many), len(got))
	}

	restricted = true
	var tenants []string
	for i := range maxUnshared {
		tenants = append(tenants, fmt.Sprintf("tenant.%d.>", i))
	}
	for _, c := range []struct {
		patterns []string
		want     int
	}{{tenants, maxUnshared}, {append(tenants, "shared.>"), 2}, {many, 3}} {
		if got := group(c.patterns...); len(got) != c.want {
			t.Errorf("groups() of a restricted user's %d patterns returned %d groups, want %d", len(c.patterns), len(got), c.want)
		}
	}
	s.trySplit(Group{Patterns: tenants, split: byFirstToken}, refused)
	if got := group(append(tenants, "shared.>")...); len(got) != maxUnshared+1 {
		t.Errorf("after a denial for one first token, groups() returned %d groups, want one for each pattern", len(got))
	}
}

// TestSharedRequestFits checks that the patterns of a shared request fit the lowest supported
// max_payload.
func TestSharedRequestFits(t *testing.T) {
	var s sharing
	var all []Member
	for i := range 400 {
		all = append(all, patternMember{pattern: strings.Repeat("x", 900) + strconv.Itoa(i)})
	}
	const payload = 64 << 10
	for _, g := range s.groups(all, maxPatternBytes(payload), false) {
		if n := len(strings.Join(g.Patterns, "\n")); n > payload-2<<10 {
			t.Errorf("groups() returned a group with %d bytes of patterns, want at most %d", n, payload-2<<10)
		}
	}
}
