package keytree_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/keytree"
)

// search returns the keys that a search finds, and the number of its steps and pauses.
func search(tree *keytree.Tree[bool], filter fanout.Filter, start string, minRevision uint64) (keys []string, steps, pauses int) {
	s, left := tree.Search(keytree.Compile(filter), start, minRevision), math.MaxInt
	for !s.Done() {
		if _, ok := s.Next(&left); ok {
			keys = append(keys, s.Key())
		} else if !s.Done() {
			pauses++
		}
	}
	return keys, math.MaxInt - left, pauses
}

// TestSearchEqualsScan uses keys whose order differs from that of their subject forms, and bytes
// that sort next to the dot.
func TestSearchEqualsScan(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	pieces := []string{"a", "a", "a", "b", ".", ".", ".", ".", "-", "/", "%", "*", ">", " ", "\x00", "\xff", "\xc3", "é", "\u00a0"}
	randomKey := func() (key string) {
		for range 1 + r.IntN(7) {
			key += pieces[r.IntN(len(pieces))]
		}
		return key
	}
	randomPattern := func() string {
		for {
			tokens := strings.Split(fanout.SubjectForm(randomKey()), ".")
			for range r.IntN(3) {
				tokens[r.IntN(len(tokens))] = "*"
			}
			if pattern := strings.Join(tokens, ".") + []string{"", "", ".>"}[r.IntN(3)]; fanout.CheckPattern(pattern) == nil {
				return pattern
			}
		}
	}
	matches := 0
	for _, size := range []int{0, 30, 1000, 9000} { // the last tree has three levels
		var tree keytree.Tree[bool]
		for range size {
			tree.Set(randomKey(), 1+r.Uint64N(1000), true)
		}
		for range size / 3 {
			tree.Delete(randomKey())
		}
		for range 600 {
			patterns := make([]string, 1+r.IntN(3)*r.IntN(5))
			for i := range patterns {
				patterns[i] = randomPattern()
			}
			filter, err := fanout.UnionFilter(patterns...)
			if err != nil {
				t.Fatal(err)
			}
			start, minRevision := []string{"", "", randomKey()}[r.IntN(3)], []uint64{0, 0, 500, 995}[r.IntN(4)]
			var want []string
			for key := range tree.All("", start, minRevision) {
				if filter.Match(key) {
					want = append(want, key)
				}
			}
			if got, _, _ := search(&tree, filter, start, minRevision); !slices.Equal(got, want) {
				t.Fatalf("search for %q from key %q and revision %d = %q, want %q", patterns, start, minRevision, got, want)
			}
			matches += len(want)
		}
	}
	if matches < 10_000 {
		t.Errorf("the searches had only %d matches, which proves little", matches)
	}
}

func TestSearchCostIgnoresOtherKeys(t *testing.T) {
	stepsAmong := func(others int) (costs map[string]int) {
		var tree keytree.Tree[bool]
		for i := range others {
			tree.Set(fmt.Sprintf("tenant.t%02d.item.%08x", i%20, uint32(i)*2654435761), 1, true)
		}
		for i := range 20 {
			tree.Set(fmt.Sprintf("tenant.t%02d.flags", i), 1, true)
		}
		for _, key := range []string{"db.url", "web.url", "tenant.t05.zone", "tenant.t05 x..y"} {
			tree.Set(key, 1, true)
		}
		costs = make(map[string]int)
		for patterns, want := range map[string]int{
			"db.url web.url": 2, "tenant.*.flags": 20, "*.url": 2, "*.*.*": 22, "tenant.t05.*": 2, "*": 0, "*.*.zone.>": 0,
			"db.> web.>": 2, "db.url tenant.*.zone web.*": 3, "tenant.*.item.none": 0, "*.t05%20x.%2Ey": 1,
		} {
			filter, err := fanout.UnionFilter(strings.Fields(patterns)...)
			if err != nil {
				t.Fatal(err)
			}
			keys, steps, _ := search(&tree, filter, "", 0)
			if len(keys) != want {
				t.Errorf("search for %s found %d keys, want %d", patterns, len(keys), want)
			}
			costs[patterns] = steps
		}
		return costs
	}
	small, large := stepsAmong(1000), stepsAmong(100_000)
	for patterns, steps := range large {
		if steps > small[patterns]*5/4 {
			t.Errorf("search for %s takes %d steps among 100,000 keys, and %d among 1,000", patterns, steps, small[patterns])
		}
	}
}

func TestScanPauses(t *testing.T) {
	var tree keytree.Tree[bool]
	for i := range 5*keytree.PauseAfter + 1 {
		tree.Set(fmt.Sprint("user.", i, ".name"), 1, true)
	}
	tree.Set("user.9.admin", 1, true)
	for pattern, want := range map[string]int{"user.*.admin": 5, "user.*.name": 0} {
		filter, _ := fanout.PatternFilter(pattern)
		if _, _, pauses := search(&tree, filter, "", 0); pauses != want {
			t.Errorf("search for %s paused %d times, want %d", pattern, pauses, want)
		}
	}
}
