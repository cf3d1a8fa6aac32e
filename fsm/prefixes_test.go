package fsm

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/kverr"
)

func TestFullPrefixAdmitsLocksAndOtherPrefixes(t *testing.T) {
	const limit = 100_000
	m := newMachine(t, 8)
	m.init()
	q := NewQuota(m.FSM, 10*limit, map[string]int64{"a": limit})
	m.store.entries.set(&Entry{Key: "a.full", Value: make([]byte, limit-entrySize("a.full", nil))})
	lock := func(key string) Command { return putBytes(key, marginValue).ttl(marginTTL) }
	for name, c := range map[string]struct {
		command Command
		admit   bool
	}{
		"new key":           {put("a.b", ""), false},
		"the prefix itself": {put("a", ""), false},
		"a longer token":    {put("ab", ""), true},
		"a dot at the end":  {put("a.", ""), true},
		"smaller value":     {put("a.full", ""), true},
		"rename":            {batchOf(put("a.b", ""), del("a.full")), true},
		"lock":              {lock("a.lock"), true},
		"long TTL":          {put("a.b", "").ttl(marginTTL + 1), false},
		"large value":       {putBytes("a.b", marginValue+1).ttl(time.Second), false},
		"put beside a lock": {batchOf(lock("a.lock"), put("a.b", "")), false},
		"beyond the margin": {batchOf(lock("a.1"), lock("a.2"), lock("a.3")), false},
	} {
		r, err := q.Reserve(c.command)
		if (err == nil) != c.admit || err != nil && !(errors.Is(err, kverr.ErrPrefixFull) && errors.Is(err, ErrQuotaExceeded)) {
			t.Errorf("%s: %v; want admitted: %v", name, err, c.admit)
		}
		r.Release()
	}
}

// Without quotas for prefixes, a put allocates only the list of its keys.
func TestReserveAllocatesOnce(t *testing.T) {
	m := newMachine(t, 8)
	m.init()
	q, c := NewQuota(m.FSM, 1<<20, nil), put("a.b", "value")
	allocations := testing.AllocsPerRun(100, func() {
		r, _ := q.Reserve(c)
		r.Release()
	})
	if allocations > 1 {
		t.Errorf("%v allocations per put; want 1", allocations)
	}
}

// Writes commit, fail and are released in any order, and snapshots replace the store. Nested
// prefixes stay within their limits, and their counts equal the sums over their keys.
func TestPrefixesNeverOutgrowTheirQuotas(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := newMachine(t, 8)
		m.init()
		size := func(keys int64) int64 {
			return rapid.Int64Range(1, keys).Draw(t, "keys")*entrySize("a.b.c", nil) + rapid.Int64Range(0, 16).Draw(t, "spare")
		}
		storeLimit := size(6)
		q := NewQuota(m.FSM, storeLimit, map[string]int64{"a": size(3), "a.b": size(2), "c": size(2)})
		type write struct {
			Command
			Reservation
			applied bool
		}
		var inFlight []*write
		operation := rapid.Custom(func(t *rapid.T) Command {
			key := rapid.SampledFrom([]string{"a", "a.", "a..", "a.b", "a.b.c", "a.b.d", "a.bc", "ab", "c.1", "c.2"}).Draw(t, "key")
			if rapid.IntRange(0, 3).Draw(t, "kind") == 0 {
				return del(key)
			}
			return putBytes(key, rapid.IntRange(0, 8).Draw(t, "bytes"))
		})
		propose := func(c Command) {
			if r, err := q.Reserve(c); err == nil {
				inFlight = append(inFlight, &write{Command: c, Reservation: r})
			}
		}
		t.Repeat(map[string]func(*rapid.T){
			"write": func(t *rapid.T) { propose(operation.Draw(t, "write")) },
			"batch": func(t *rapid.T) {
				propose(batchOf(rapid.SliceOfNDistinct(operation, 2, 3, func(c Command) string { return c.Key }).Draw(t, "batch")...))
			},
			"snapshot": func(t *rapid.T) {
				if err := restore(m.FSM, snapshotOf(t, m.FSM)); err != nil {
					t.Fatal(err)
				}
			},
			"advance": func(t *rapid.T) {
				if len(inFlight) == 0 {
					return
				}
				i := rapid.IntRange(0, len(inFlight)-1).Draw(t, "which")
				if w := inFlight[i]; w.applied || rapid.IntRange(0, 4).Draw(t, "fails") == 0 {
					w.Release()
					inFlight = slices.Delete(inFlight, i, i+1)
				} else {
					m.do(w.Command)
					w.applied = true
				}
			},
			"": func(t *rapid.T) {
				all, _ := fanout.PatternFilter(">")
				for _, p := range q.Prefixes() {
					var sum int64
					for e := range m.List(all).Entries() {
						if strings.HasPrefix(fanout.SubjectForm(e.Key)+".", p.Prefix+".") {
							sum += e.size()
						}
					}
					if p.Bytes != sum || sum > p.Limit || m.Size() > storeLimit {
						t.Fatalf("%+v: its keys add up to %d; the store has %d of %d", p, sum, m.Size(), storeLimit)
					}
				}
			},
		})
		for _, w := range inFlight {
			w.Release()
		}
		for _, p := range q.prefixes.byPrefix {
			if p.reserved != 0 || len(p.inFlight) != 0 {
				t.Fatalf("%d bytes and %d keys of %s are still reserved", p.reserved, len(p.inFlight), p.prefix)
			}
		}
	})
}
