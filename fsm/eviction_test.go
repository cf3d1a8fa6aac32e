package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// leaveVersions writes and deletes a key under each of n new prefixes.
func (m *machine) leaveVersions(t tester, n int) {
	for range n {
		key := fmt.Sprintf("jobs/%d/result.json", m.last)
		m.must(t, putBytes(key, 4), del(key))
	}
}

func (m *machine) canUndo(key string, revision uint64) bool {
	_, err := m.GetAt(key, revision-1)
	return !errors.Is(err, ErrNoHistory)
}

// TestSmallPrefixesAreEvictedAsOnePool: they give up half of the budget to a larger prefix, oldest
// first, and keep the other half.
func TestSmallPrefixesAreEvictedAsOnePool(t *testing.T) {
	const budget = 256 << 10
	m := withHistory(t, 10, budget)
	oldest := m.must(t, put("old.k", "1"), put("old.k", "2"))
	m.leaveVersions(t, 1000)
	mistake := m.must(t, putBytes("shop.settings", 2000), put("shop.settings", "oops"))
	m.leaveVersions(t, 1000)
	quiet := m.must(t, put("quiet.k", "1"), put("quiet.k", "2"))
	for i := range 1000 {
		key := fmt.Sprint("busy.", i)
		m.must(t, putBytes(key, 1000), del(key))
	}
	if m.canUndo("old.k", oldest) || !m.canUndo("shop.settings", mistake) || !m.canUndo("quiet.k", quiet) {
		t.Errorf("the oldest small prefix has an undo: %v, the larger one: %v, the newest small one: %v; want false, true, true",
			m.canUndo("old.k", oldest), m.canUndo("shop.settings", mistake), m.canUndo("quiet.k", quiet))
	}
	if pool := m.store.history.queues.poolBytes; pool > budget/2 || pool < budget/2-1000 {
		t.Errorf("small prefixes take %d bytes, want half of %d", pool, budget)
	}
}

func TestOversizedChangeSparesThePool(t *testing.T) {
	const budget = 256 << 10
	m := withHistory(t, 10, budget)
	m.leaveVersions(t, 500)
	before := m.HistoryStatus().Bytes
	m.must(t, putBytes("large.k", budget), put("large.k", ""))
	if after := m.HistoryStatus().Bytes; after != before {
		t.Errorf("the history has %d bytes, want %d as before", after, before)
	}
}

// A stored log of format 5 must replay as it was applied.
func TestEvictionChangesWithFormat6(t *testing.T) {
	m := newMachine(t, 64)
	m.must(t, Command{Op: CommandInit, Cluster: Cluster{"test", 1 << 20}, History: HistoryLimits{10, 256 << 10}, Format: LargeBatchFormat})
	m.leaveVersions(t, 1000)
	for _, m := range []*machine{m.reloaded(t), m} {
		if mistake := m.must(t, putBytes("shop.a", 1000), put("shop.a", "oops")); m.canUndo("shop.a", mistake) {
			t.Error("format 5 kept the version of its largest prefix")
		}
		m.must(t, Command{Op: CommandUpgrade, Format: WindowFormat})
		if mistake := m.must(t, putBytes("shop.b", 1000), put("shop.b", "oops")); !m.canUndo("shop.b", mistake) {
			t.Error("format 6 evicted the newest version")
		}
	}
}

// TestNewestChangesCanBeUndone: whatever fills the history, it keeps the newest quarter of its
// budget. A replica that is restored from snapshots along the way evicts the same versions.
func TestNewestChangesCanBeUndone(t *testing.T) {
	longtest.SkipRace(t, "uses one goroutine")
	all := filterOf(t, ">")
	rapid.Check(t, func(t *rapid.T) {
		const budget = 128 << 10 // a prefix is small up to 512 bytes
		m, replica := withHistory(t, 3, budget), withHistory(t, 3, budget)
		type change struct {
			key      string
			revision uint64
			bytes    int64 // that it has added to the history, at most
		}
		var changes []change
		do := func(commands ...Command) {
			m.must(t, commands...)
			replica.must(t, commands...)
		}
		for range rapid.IntRange(1, 12).Draw(t, "bursts") {
			size := rapid.SampledFrom([]int{0, 50, 400, 3000, budget / 5, budget}).Draw(t, "size")
			prefixes := rapid.SampledFrom([]int{1, 10, 1 << 20}).Draw(t, "prefixes")
			for range rapid.IntRange(1, 1+budget/(size+400)).Draw(t, "keys") {
				key := fmt.Sprintf("p%d.%d", int(m.last)%prefixes, m.last)
				do(putBytes(key, size), batchOf(del(key), put("hot", fmt.Sprint(m.last))))
				changes = append(changes, change{key, m.last, 3*entrySize(key, nil) + int64(size) + 10})
			}
			var newer int64
			for i := len(changes) - 1; i >= 0 && newer+changes[i].bytes <= budget/4; i-- {
				c := changes[i]
				newer += c.bytes
				if _, err := m.HistorySince(all, c.revision-1); err != nil || !m.canUndo(c.key, c.revision) {
					t.Fatalf("revision %d has no undo (%v), although it is within the last %d bytes", c.revision, err, newer)
				}
			}
			state := snapshotOf(t, replica.FSM)
			if m.HistoryStatus().Bytes > budget || !bytes.Equal(snapshotOf(t, m.FSM), state) {
				t.Fatalf("the history is %d bytes and the replica's %d; want identical replicas within the budget", m.HistoryStatus().Bytes, replica.HistoryStatus().Bytes)
			}
			replica = replica.reloaded(t)
		}
	})
}
