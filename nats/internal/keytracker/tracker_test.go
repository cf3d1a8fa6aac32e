package keytracker

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// TestRestoredValueAtTheSameRevision: after a restore, a key can have another value at the revision
// that the watch knows. The list must report it, whichever hash the size of the value selects.
func TestRestoredValueAtTheSameRevision(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 4<<10 - 1, 4 << 10, 200_000} {
		keys, entry := New(), protocol.Change{Op: fanout.Put, Key: "k", Value: make([]byte, size), Revision: 5}
		isNew := func() bool {
			keys.Restart()
			keys.BeginList()
			isNew, _ := keys.ApplyListed(entry)
			return isNew
		}
		isNew()
		if isNew() {
			t.Errorf("%d bytes: the same value is reported again", size)
		}
		entry.Value[size-1]++
		if !isNew() {
			t.Errorf("%d bytes: a value whose last byte differs is not reported", size)
		}
	}
}

// TestListedWithoutTime: an entry without a time has an estimated revision, so only its value shows
// whether it is new.
func TestListedWithoutTime(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 4 << 10} {
		exact := func(revision uint64, value string) protocol.Change {
			return protocol.Change{Op: fanout.Put, Key: "k", Value: bytes.Repeat([]byte(value), size), Revision: revision, Time: time.Unix(int64(revision), 0)}
		}
		estimated := func(revision uint64, value string) protocol.Change {
			c := exact(revision, value)
			c.Time = time.Time{}
			return c
		}
		for name, test := range map[string]struct {
			known, listed protocol.Change
			want          bool
		}{
			"restored":                {exact(5, "a"), estimated(8, "a"), false},
			"restored again":          {estimated(5, "a"), estimated(8, "a"), false},
			"changed in the snapshot": {exact(5, "a"), estimated(8, "b"), true},
			"exact again":             {estimated(8, "a"), exact(5, "a"), false},
			"put after the snapshot":  {estimated(5, "a"), exact(8, "a"), true},
			"put again":               {exact(5, "a"), exact(8, "a"), true},
		} {
			keys := New()
			keys.ApplyChange(test.known)
			keys.BeginList()
			if isNew, _ := keys.ApplyListed(test.listed); isNew != test.want {
				t.Errorf("%s, %d bytes: new = %v, want %v", name, size, isNew, test.want)
			}
		}
	}
}

// TestRepeatedPutWithTheSameSum: only 23 bits of a sum cover the revision and the time, so they
// must not decide whether a later put of the same value is new.
func TestRepeatedPutWithTheSameSum(t *testing.T) {
	t.Parallel()
	keys := New()
	put := protocol.Change{Op: fanout.Put, Key: "k", Revision: 5, Time: time.Unix(1, 0)}
	keys.ApplyChange(put)
	known := keys.keys.get("k").sum
	put.Revision++
	for keys.sumOf(put.Value, put.Revision, put.Time) != known {
		put.Revision++
	}
	keys.BeginList()
	if isNew, _ := keys.ApplyListed(put); !isNew {
		t.Errorf("the put at revision %d was taken for the one at 5", put.Revision)
	}
}

// TestReplacedStore checks that a key that is unchanged in a replacement store is not returned
// again.
func TestReplacedStore(t *testing.T) {
	k := New()
	same := protocol.Change{Op: fanout.Put, Key: "same", Revision: 5}
	value := protocol.Change{Op: fanout.Put, Key: "value", Revision: 6}
	revision := protocol.Change{Op: fanout.Put, Key: "revision", Revision: 7}
	list := func() (got []string) {
		k.BeginList()
		for _, c := range []protocol.Change{same, value, revision} {
			if isNew, _ := k.ApplyListed(c); isNew {
				got = append(got, c.Key)
			}
		}
		return got
	}
	if got := list(); len(got) != 3 {
		t.Errorf("ApplyListed() reported %q as new in the first list, want all three keys", got)
	}
	k.Restart()
	value.Value, revision.Revision = []byte("another"), 8
	if got := list(); !slices.Equal(got, []string{"value", "revision"}) {
		t.Errorf("ApplyListed() reported %q as new after Restart(), want value and revision", got)
	}
}

// bulk returns a revision that changes the keys from first up to end, which is excluded.
func bulk(op fanout.Op, revision uint64, first, end int) (events []*fanout.Event) {
	for i := first; i < end; i++ {
		events = append(events, &fanout.Event{Op: op, Key: fmt.Sprintf("k%07d", i), Revision: revision, Time: time.Unix(1, 0)})
	}
	return events
}

// TestListAfterBulkChanges: a list is compared with what large batches have added, overwritten and
// deleted, in whichever order their keys came.
func TestListAfterBulkChanges(t *testing.T) {
	t.Parallel()
	keys, want := New(), make(map[string]*fanout.Event)
	keys.BeginList()
	descending := bulk(fanout.Put, 4, 400, 900)
	slices.Reverse(descending)
	for _, events := range [][]*fanout.Event{
		bulk(fanout.Put, 1, 0, 500), bulk(fanout.Put, 2, 10, 20), bulk(fanout.Put, 3, 15, 600), descending, bulk(fanout.Delete, 5, 300, 450),
	} {
		keys.ApplyEvents(events)
		for _, e := range events {
			if want[e.Key] = e; e.Op == fanout.Delete {
				delete(want, e.Key)
			}
		}
	}
	if keys.Len() != len(want) {
		t.Errorf("%d keys, want %d", keys.Len(), len(want))
	}
	const gone = "k0000200"
	delete(want, gone)
	keys.BeginList()
	for key, e := range want {
		if isNew, previous := keys.ApplyListed(protocol.ChangeOf(*e)); isNew {
			t.Fatalf("%s at revision %d is new; the tracker had revision %d", key, e.Revision, previous)
		}
	}
	if missing := keys.MissingFromList(); !slices.Equal(missing, []string{gone}) {
		t.Errorf("missing from the list: %q, want %s", missing, gone)
	}
}

// TestSurvivorsOfBulkChangesPinLittle: batches of ever higher keys, of which one each remains, do
// not each keep a segment.
func TestSurvivorsOfBulkChangesPinLittle(t *testing.T) {
	t.Parallel()
	keys := New()
	for i := range 100 {
		first := i * segmentKeys
		keys.ApplyEvents(bulk(fanout.Put, uint64(2*i+1), first, first+segmentKeys))
		keys.ApplyEvents(bulk(fanout.Delete, uint64(2*i+2), first+1, first+segmentKeys))
	}
	if n := len(keys.keys.segments); keys.Len() != 100 || n > 4 {
		t.Errorf("%d keys take %d segments, want 100 in at most 4", keys.Len(), n)
	}
}
