package nats

import (
	"testing"

	"github.com/watchcast/watchcast/fanout"
)

// TestRestoredValueAtTheSameRevision: after a restore, a key can have another value at the revision that the watch knows.
// The list must report it, whichever hash the size of the value selects.
func TestRestoredValueAtTheSameRevision(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 4<<10 - 1, 4 << 10, 200_000} {
		keys, entry := newKeyTracker(false), Change{Op: fanout.Put, Key: "k", Value: make([]byte, size), Revision: 5}
		isNew := func() bool {
			keys.restart()
			keys.beginList(9)
			isNew, _ := keys.applyListed(entry, 9)
			return isNew
		}
		if isNew(); isNew() {
			t.Errorf("%d bytes: the same value is reported again", size)
		}
		if entry.Value[size-1]++; !isNew() {
			t.Errorf("%d bytes: a value whose last byte differs is not reported", size)
		}
	}
}
