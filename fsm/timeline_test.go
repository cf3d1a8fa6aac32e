package fsm

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/fanout"
)

func inline(work func()) error {
	work()
	return nil
}

func (m *machine) timeline(t tester, pattern string) Timeline {
	t.Helper()
	filter, err := fanout.PatternFilter(pattern)
	if err != nil {
		t.Fatal(err)
	}
	timeline, err := m.Timeline(filter)
	if err != nil {
		t.Fatal(err)
	}
	return timeline
}

var timelineKeys = []string{"a", "a.x", "a.x.1", "a.y", "b.x"}

// randomHistory applies random writes with limits that truncate and evict. It returns the values
// after each revision.
func randomHistory(t *rapid.T) (*machine, map[uint64]map[string]string) {
	m := withHistory(t, 3, rapid.SampledFrom([]int64{1000, 1 << 20}).Draw(t, "budget"))
	states := map[uint64]map[string]string{}
	for range rapid.IntRange(1, 30).Draw(t, "writes") {
		var batch []Command
		for _, key := range rapid.SliceOfNDistinct(rapid.SampledFrom(timelineKeys), 1, 3, rapid.ID).Draw(t, "keys") {
			batch = append(batch, rapid.SampledFrom([]Command{put(key, "1"), put(key, "2"), del(key), purge(key)}).Draw(t, "change"))
		}
		m.do(batchOf(batch...)) // deleting a missing key rejects the batch
		states[m.last] = map[string]string{}
		for _, key := range timelineKeys {
			if e, err := m.Get(key); err == nil {
				states[m.last][key] = string(e.Value)
			}
		}
	}
	return m, states
}

// TestTimelinePagesHoldEveryVersion: the pages together are the histories of the matching keys, and
// each keeps its limits.
func TestTimelinePagesHoldEveryVersion(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m, _ := randomHistory(t)
		timeline := m.timeline(t, rapid.SampledFrom([]string{">", "a.>", "*.x", "a"}).Draw(t, "pattern"))
		var want, got []KeyVersion
		for _, key := range timelineKeys {
			versions, _ := m.History(key)
			for _, v := range versions {
				if timeline.filter.Match(key) {
					want = append(want, KeyVersion{key, v})
				}
			}
		}
		slices.SortStableFunc(want, func(a, b KeyVersion) int { return int(b.Revision) - int(a.Revision) })
		m.must(t, put("a.x", "later"), put("a.x", "later still"))
		page := Page{Revisions: rapid.IntRange(1, 5).Draw(t, "limit"), MaxBytes: rapid.IntRange(1, 8).Draw(t, "bytes"), Size: func(KeyVersion) int { return 1 }}
		for {
			revisions, more, _ := timeline.Recent(page, inline)
			versions := slices.Concat(revisions...)
			if len(revisions) > page.Revisions || len(revisions) > 1 && len(versions) > page.MaxBytes {
				t.Fatalf("Recent(%+v) returned %d revisions with %d versions, which exceeds the page's limits", page, len(revisions), len(versions))
			}
			got = append(got, versions...)
			if !more {
				break
			}
			page.Before = got[len(got)-1].Revision
		}
		if !reflect.DeepEqual(got, want) {
			t.Fatalf("got  %v\nwant %v", got, want)
		}
	})
}

// TestRevisionAtNeverYieldsAnotherState: at the revision for a time, a key has its value of that
// time, or is reported as gone.
func TestRevisionAtNeverYieldsAnotherState(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m, states := randomHistory(t)
		timeline := m.timeline(t, "a.>")
		for then, state := range states {
			revision, err := timeline.RevisionAt(timeAt(then), inline)
			if errors.Is(err, ErrNoHistory) {
				continue
			}
			for _, key := range []string{"a.x", "a.x.1", "a.y"} {
				if e, err := m.GetAt(key, revision); !errors.Is(err, ErrNoHistory) && string(e.Value) != state[key] {
					t.Fatalf("the time of revision %d resolves to revision %d, where %s is %q, want %q", then, revision, key, e.Value, state[key])
				}
			}
		}
	})
}

func TestRevisionAt(t *testing.T) {
	m := withHistory(t, 10, 1<<20)
	floor := m.last
	other := m.must(t, put("other", "1"))
	first, second := m.must(t, put("app.k", "1")), m.must(t, put("app.k", "2"))
	const restored = 100
	m = m.restoredAt(t, restored)
	later := m.must(t, put("app.k", "3"))
	for at, want := range map[uint64]uint64{ // 0: not known
		floor: 0, other: floor, first: first, second: 0, restored - 1: 0, restored: restored, later: later, later + 9: later,
	} {
		got, err := m.timeline(t, "app.>").RevisionAt(timeAt(at), inline)
		if got != want || errors.Is(err, ErrNoHistory) != (want == 0) {
			t.Errorf("RevisionAt(the time of revision %d) = %d, %v; want %d", at, got, err, want)
		}
	}
}

func TestTimelineSearchesInTurns(t *testing.T) {
	m := withHistory(t, 10, 1<<20)
	for i := range 3 * keysPerTurn {
		m.must(t, put(fmt.Sprint("k.", i), ""))
	}
	page, stop := Page{Revisions: 1, MaxBytes: 1, Size: func(KeyVersion) int { return 0 }}, errors.New("stop")
	if revisions, _, err := m.timeline(t, ">").Recent(page, inline); err != nil || revisions[0][0].Revision != m.last {
		t.Errorf("the newest version is %v, %v; want revision %d", revisions, err, m.last)
	}
	seen, turns := 0, 0
	page.Revisions, page.Size = 3*keysPerTurn, func(KeyVersion) int { seen++; return 0 }
	_, _, err := m.timeline(t, ">").Recent(page, func(work func()) error {
		turns++
		if turns > 1 {
			return stop
		}
		return inline(work)
	})
	if err != stop || seen != keysPerTurn {
		t.Errorf("the search visited %d keys and returned %v, want %d keys (one turn) and %v", seen, err, keysPerTurn, stop)
	}
}

// canRevert reports whether a client finds every version that it needs to revert a timeline's keys
// to a revision.
func canRevert(m *machine, timeline Timeline, revision uint64) bool {
	changes, err := m.HistorySince(timeline.filter, revision)
	if err != nil {
		return false
	}
	for change := range changes.All() {
		versions, _ := m.History(change.Entry.Key)
		purged := slices.ContainsFunc(versions, func(v Version) bool { return v.Kind == VersionPurge && v.Revision > revision })
		then := slices.IndexFunc(versions, func(v Version) bool { return v.Revision <= revision })
		hadTTL := then >= 0 && versions[then].Kind == VersionTTL
		if _, err := m.GetAt(change.Entry.Key, revision); errors.Is(err, ErrNoHistory) && !purged && !hadTTL {
			return false
		}
	}
	return true
}

// TestLossesPredictReverts: on every page, a revision is marked if a revert to before it would
// fail. Above the floor, no other is marked.
func TestLossesPredictReverts(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m, _ := randomHistory(t)
		for range rapid.IntRange(0, 8).Draw(t, "later writes") {
			write := put(rapid.SampledFrom(timelineKeys).Draw(t, "key"), "3")
			if rapid.Bool().Draw(t, "TTL") {
				write = write.ttl(time.Hour).when(0)
			}
			m.must(t, write)
		}
		timeline := m.timeline(t, rapid.SampledFrom([]string{">", "a.>", "*.x"}).Draw(t, "pattern"))
		page := Page{Revisions: rapid.IntRange(1, 9).Draw(t, "limit"), Size: func(KeyVersion) int { return 0 }}
		for more := true; more; {
			var revisions [][]KeyVersion
			revisions, more, _ = timeline.Recent(page, inline)
			_, noUndo, _ := timeline.Losses(revisions, 1, inline)
			for i, r := range revisions {
				page.Before = r[0].Revision
				if want := page.Before <= timeline.Floor || !canRevert(m, timeline, page.Before-1); noUndo[i] != want {
					t.Fatalf("noUndo of revision %d = %v, want %v", page.Before, noUndo[i], want)
				}
			}
		}
	})
}

// TestRevisionAtInsideAGap: the last change before such a time may have been dropped, so its
// revision is unknown.
func TestRevisionAtInsideAGap(t *testing.T) {
	m := withHistory(t, 2, 1<<20)
	m.must(t, put("app.quiet", "1"))
	dropped, kept := m.must(t, put("app.busy", "1")), m.must(t, put("app.busy", "2"))
	m.must(t, put("app.busy", "3"))
	if got, err := m.timeline(t, "app.>").RevisionAt(timeAt(dropped), inline); !errors.Is(err, ErrNoHistory) {
		t.Errorf("RevisionAt(a dropped version) = %d, %v, want ErrNoHistory", got, err)
	}
	if got, err := m.timeline(t, "app.>").RevisionAt(timeAt(kept), inline); got != kept || err != nil {
		t.Errorf("RevisionAt(the oldest version) = %d, %v, want %d", got, err, kept)
	}
}

// A search pauses after a fixed number of rejected or skipped keys, so the pauses count its steps.
func TestHistorySinceSkipsOtherKeys(t *testing.T) {
	m := withHistory(t, 10, 1<<30)
	m.must(t, put("t.a.flags", "1"), put("t.b.flags", "1"), del("t.b.flags"))
	const others = 10 * keysPerTurn
	for i := range others {
		m.must(t, put(fmt.Sprint("t.a.item.", i), "1").ttl(time.Hour).when(time.Second))
	}
	for pattern, scans := range map[string]bool{"t.*.flags": false, "*.*.flags": false, "t.>": true} {
		filter, _ := fanout.PatternFilter(pattern)
		changes, err := m.HistorySince(filter, 0)
		var keys []string
		pauses := 0
		for c, ok := changes.Next(); ok; c, ok = changes.Next() {
			if c.Key == "" {
				pauses++
			} else {
				keys = append(keys, c.Key)
			}
		}
		if err != nil || !slices.Equal(keys, []string{"t.a.flags", "t.b.flags"}) || scans != (pauses >= others/keysPerTurn) {
			t.Errorf("%s: %q, %v with %d pauses; want both flags, and many pauses only in a scan", pattern, keys, err, pauses)
		}
	}
}
