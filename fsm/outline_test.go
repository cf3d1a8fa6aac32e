package fsm

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// outlineOf returns an outline of keys without values.
func outlineOf(keys ...string) Outline {
	var all entries
	for i, key := range keys {
		all.set(&Entry{Key: key, Revision: uint64(i + 1)})
	}
	return Outline{keys: all.copy()}
}

// TestOutlineModel: the branches of an outline together have every key once, and a branch has the
// keys that its pattern matches. From any branch on, the same ones follow.
func TestOutlineModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		keys := rapid.SliceOfNDistinct(rapid.StringMatching(`[.ab\-/%]{1,7}`), 1, 60, rapid.ID[string]).Draw(t, "keys")
		o := outlineOf(keys...)
		var found []string
		var look func(prefix string)
		look = func(prefix string) {
			all := slices.Collect(o.Branches(prefix, ""))
			for i, b := range all {
				if rest := slices.Collect(o.Branches(prefix, b.End())); !slices.EqualFunc(rest, all[i+1:], func(a, b Branch) bool {
					return a.Prefix == b.Prefix && a.Keys == b.Keys && a.Entry.Key == b.Entry.Key
				}) {
					t.Fatalf("the branches after %+v are %+v, want %+v", b, rest, all[i+1:])
				}
				if b.Prefix == "" {
					found = append(found, b.Entry.Key)
					continue
				}
				pattern := fanout.SubjectForm(b.Prefix + "x")
				filter, err := fanout.PatternFilter(pattern[:len(pattern)-1] + ">")
				if err != nil {
					t.Fatal(err)
				}
				var matched, below []string
				for e := range o.Entries("", "") {
					if filter.Match(e.Key) {
						matched = append(matched, e.Key)
					}
				}
				for e := range o.Entries(b.Prefix, "") {
					below = append(below, e.Key)
				}
				if !slices.Equal(below, matched) || b.Keys != len(matched) {
					t.Fatalf("branch %s counts %d keys and holds %q, but %v matches %q", b.Prefix, b.Keys, below, filter, matched)
				}
				look(b.Prefix)
			}
		}
		look("")
		slices.Sort(found)
		slices.Sort(keys)
		if !slices.Equal(found, keys) {
			t.Fatalf("the outline has %q, want %q", found, keys)
		}
	})
}

// TestOutlineOfManyKeys checks that neither the copy of the keys, which blocks commands, nor a page
// of branches visits every key. If one did, it would take hundreds of times as long with 2,000
// times as many keys.
func TestOutlineOfManyKeys(t *testing.T) {
	longtest.SkipRace(t, "uses one goroutine")
	const regions = 100
	measure := func(keys int) (copying, paging time.Duration) {
		m := New(Options{})
		for region := range regions {
			for key := range keys {
				m.store.entries.set(&Entry{Key: fmt.Sprintf("region-%02d.service-%02d.key-%02d", region, key/20, key%20), Revision: 1})
			}
		}
		var o Outline
		copying = fastest(func() { o = m.Outline() })
		paging = fastest(func() {
			found := 0
			for b := range o.Branches("", "") {
				found++
				if b.Keys != keys {
					t.Fatalf("%s has %d keys, want %d", b.Prefix, b.Keys, keys)
				}
			}
			if found != regions {
				t.Fatalf("%d branches, want %d", found, regions)
			}
		})
		if n := o.Len(""); n != regions*keys {
			t.Errorf("Len() = %d, want %d", n, regions*keys)
		}
		return copying, paging
	}
	copyFew, pageFew := measure(1)
	copyMany, pageMany := measure(2000)
	if copyMany > 20*copyFew {
		t.Errorf("the copy takes %v with 100 keys and %v with 200,000, want at most 20 times as long", copyFew, copyMany)
	}
	if pageMany > 20*pageFew {
		t.Errorf("a page takes %v with 100 keys and %v with 200,000, want at most 20 times as long", pageFew, pageMany)
	}
}
