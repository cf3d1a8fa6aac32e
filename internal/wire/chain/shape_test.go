package chain

import (
	"hash/maphash"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

func TestShapesOf(t *testing.T) {
	for pattern, want := range map[string][]Shape{
		"*":                   {0},
		"svc.*":               {0},
		"svc.*.addr":          nil,
		"*.eu.>":              {1},
		"app.*.eu.>":          {2},
		"app.*.*.eu.*":        {3},
		"*.*.eu.>":            nil,
		"a.b.c.d.e.>":         {1, 2, 3, 4},
		"a.*.c.d.e.>":         {2, 3},
		"a.b.c.d.e.f.g.h.i.*": {0, 1, 2, 3, 4, 5, 6, 7},
	} {
		if got := ShapesOf(pattern); !slices.Equal(got, want) {
			t.Errorf("%s has the shapes %v, want %v", pattern, got, want)
		}
	}
}

// Otherwise a link could pass over a change that a watch has lost.
func TestKeysOfAPatternShareItsGroups(t *testing.T) {
	r, seed := rand.New(rand.NewPCG(1, 0)), maphash.MakeSeed()
	pick := func(from ...string) string { return from[r.IntN(len(from))] }
	for range 5000 {
		tokens := make([]string, 1+r.IntN(10))
		for i := range tokens {
			tokens[i] = pick("a", "b", "a", "b", "*")
		}
		tokens[len(tokens)-1] = pick("a", "*", ">")
		pattern := strings.Join(tokens, ".")
		var keys [2]string
		for i := range keys {
			key := slices.Clone(tokens)
			for j, token := range key {
				switch token {
				case "*":
					key[j] = pick("x", "y")
				case ">":
					key[j] = pick("x", "y", "x.y", "y.x.x")
				}
			}
			keys[i] = strings.Join(key, ".")
		}
		one, other := maps.Collect(Groups(seed, keys[0])), maps.Collect(Groups(seed, keys[1]))
		for _, s := range ShapesOf(pattern) {
			if group, ok := one[s]; !ok || group != other[s] {
				t.Fatalf("%s uses shape %d, in which its keys %s and %s share no group", pattern, s, keys[0], keys[1])
			}
		}
	}
}
