package fsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/sizes"
)

// entriesOf reads the rest of a state.
func entriesOf(s fanout.Snapshot) (got []string) {
	for e := s.Next(); e != nil; e = s.Next() {
		got = append(got, fmt.Sprintf("%s=%s@%d", e.Key, e.Value, e.Revision))
	}
	return got
}

// TestStateIsStableWhileRead: a state does not change while it is being read, whatever is applied.
func TestStateIsStableWhileRead(t *testing.T) {
	m := newMachine(t, 10)
	m.do(Command{Op: CommandInit, Cluster: testCluster})
	m.do(put("a.x", "1"))
	m.do(put("b", "2"))
	m.do(put("a.y", "3"))
	for _, c := range []struct {
		pattern string
		want    []string
	}{
		{">", []string{"a.x=1@2", "a.y=3@4", "b=2@3"}},
		{"a.*", []string{"a.x=1@2", "a.y=3@4"}},
		{"b", []string{"b=2@3"}},
		{"c", nil},
		{"c.>", nil},
	} {
		filter, err := fanout.PatternFilter(c.pattern)
		if err != nil {
			t.Fatal(err)
		}
		s, err := m.State(filter)
		if err != nil || s.Revision != m.Revision() {
			t.Fatalf("State(%s) = revision %d, %v; want revision %d", c.pattern, s.Revision, err, m.Revision())
		}
		before := m.Revision()
		for _, key := range []string{"a.x", "a.y", "b", "c"} {
			m.do(put(key, "new"))
		}
		m.do(del("b"))
		if got := entriesOf(s); s.Revision != before || !slices.Equal(got, c.want) {
			t.Errorf("%s at %d: %v, want %v", c.pattern, s.Revision, got, c.want)
		}
		if e := s.Next(); e != nil {
			t.Errorf("%s: received %+v after the end", c.pattern, e)
		}
		// The same keys and values, with other revisions.
		m = newMachine(t, 10)
		m.do(Command{Op: CommandInit, Cluster: testCluster})
		m.do(put("a.x", "1"))
		m.do(put("b", "2"))
		m.do(put("a.y", "3"))
	}
}

// TestListModel: a listing has the entries whose keys match the pattern, in the order of keys,
// whatever the prefix of the pattern is.
func TestListModel(t *testing.T) {
	tokens := rapid.SliceOfN(rapid.SampledFrom([]string{"a", "a", "b", "ab", "a b", "*", ">", "%", "\xff"}), 1, 3)
	matched := 0
	rapid.Check(t, func(t *rapid.T) {
		m := newMachine(t, 8)
		m.init()
		alive := map[string]bool{}
		for range rapid.IntRange(0, 40).Draw(t, "keys") {
			key := strings.Join(tokens.Draw(t, "key"), ".")
			if r := m.do(put(key, "")); r.Err != nil {
				t.Fatalf("put %q: %v", key, r.Err)
			}
			alive[key] = true
		}
		pattern := strings.Split(fanout.SubjectForm(strings.Join(tokens.Draw(t, "pattern"), ".")), ".")
		switch i := rapid.IntRange(0, len(pattern)-1).Draw(t, "token"); rapid.IntRange(0, 2).Draw(t, "wildcard") {
		case 0:
			pattern[i] = "*"
		case 1:
			pattern = append(pattern[:i], ">")
		}
		filter, err := fanout.PatternFilter(strings.Join(pattern, "."))
		if err != nil {
			t.Fatal(err)
		}
		var want []string
		for key := range alive {
			if filter.Match(key) {
				want = append(want, key)
			}
		}
		slices.Sort(want)
		matched += len(want)
		l := m.List(filter)
		var got []string
		for e := range l.Entries() {
			got = append(got, e.Key)
		}
		if !slices.Equal(got, want) || l.Revision != m.Revision() {
			t.Fatalf("%s lists %q at %d, want %q at %d", filter, got, l.Revision, want, m.Revision())
		}
	})
	if matched == 0 {
		t.Error("no pattern matched anything")
	}
}

// TestListAfterAKey: a listing can be continued after any key, in the same state, whatever has
// changed since.
func TestListAfterAKey(t *testing.T) {
	m := newMachine(t, 8)
	m.init()
	keys := []string{"a", "a.b", "a.b\x00", "a.c", "b.a", "b.b"}
	for _, key := range keys {
		m.do(put(key, ""))
	}
	filter, err := fanout.PatternFilter("a.>")
	if err != nil {
		t.Fatal(err)
	}
	all := m.List(filter)
	for _, key := range keys {
		m.do(del(key))
	}
	matching := []string{"a.b", "a.b\x00", "a.c"}
	for _, after := range []string{"", "a", "a.a", "a.b", "a.b\x00", "a.bb", "a.c", "a.d", "z"} {
		var want, got []string
		for _, key := range matching {
			if key > after {
				want = append(want, key)
			}
		}
		rest := all.After(filter, after)
		for e := range rest.Entries() {
			got = append(got, e.Key)
		}
		if !slices.Equal(got, want) || rest.Revision != all.Revision {
			t.Errorf("after %q: %q at %d, want %q at %d", after, got, rest.Revision, want, all.Revision)
		}
	}
}

// TestReplaced: Replaced grows with replaced and deleted entries, not with new keys, whether or not
// events are enabled.
func TestReplaced(t *testing.T) {
	for name, m := range map[string]*machine{"with a ring": newMachine(t, 8), "without a ring": {FSM: New(Options{})}} {
		m.init()
		for _, step := range []struct {
			c    Command
			adds uint64
		}{
			{put("a", "12345"), 0}, {put("b", ""), 0}, {put("a", "1"), sizes.KeyOverhead + 5}, {del("b"), sizes.KeyOverhead}, {put("b", "x"), 0},
			{batchOf(del("a"), put("b", "y")), 2 * (sizes.KeyOverhead + 1)},
		} {
			before := m.Replaced()
			if r := m.do(step.c); r.Err != nil {
				t.Fatal(r.Err)
			}
			if got := m.Replaced() - before; got != step.adds {
				t.Errorf("%s, command %+v increased Replaced by %d, want %d", name, step.c, got, step.adds)
			}
		}
	}
}
