//go:build pauses

package fanout

import "testing"

// These tests force the rechecks of the ring's readers. They replace pausePoint, so none of them
// may be parallel.

// atPause calls write when a reader reaches pausePoint for the nth time from now.
func atPause(t *testing.T, n int, write func()) {
	previous := pausePoint
	pausePoint = func() {
		if n--; n == 0 {
			write()
		}
	}
	t.Cleanup(func() {
		pausePoint = previous
		if n > 0 {
			t.Errorf("the reader finished %d pauses before the writer's turn", n)
		}
	})
}

// publishEach publishes the revisions from..to one at a time.
func (r *Ring) publishEach(from, to uint64) {
	for revision := from; revision <= to; revision++ {
		r.Push(change("k", revision))
		r.Flush()
	}
}

// lappedAtPause returns a ring that holds the revisions 5 to 8, and 17 to 20 after the nth pause.
func lappedAtPause(t *testing.T, n int) *Ring {
	r := newTestRing(t, 4)
	r.publishEach(1, 8)
	atPause(t, n, func() { r.publishEach(9, 20) })
	return r
}

func TestPausedEnterRejectsAReusedBlock(t *testing.T) {
	if e := lappedAtPause(t, 1).peek(7); e != nil {
		t.Errorf("the position of revision 8 holds revision %d, want it evicted", e.Revision)
	}
}

func TestPausedEnterLeavesAReplacedBlock(t *testing.T) {
	r, err := NewRing(RingOptions{Slots: 256, MaxBytes: 2 * change("k", 1).bytes()})
	if err != nil {
		t.Fatal(err)
	}
	r.publishEach(1, 2)
	old := r.enter(0) // another reader, for whom the writer replaces the block when it evicts revision 1
	atPause(t, 1, func() { r.publishEach(3, 3) })
	if b := r.enter(1); b == old || b != r.blocks[0].Load() {
		t.Error("the reader is not in the current block")
	}
	if got := old.readers.Load(); got != 1 {
		t.Errorf("the replaced block counts %d readers, want 1", got)
	}
}

func TestPausedRevision(t *testing.T) {
	if got := lappedAtPause(t, 1).Revision(); got != 20 {
		t.Errorf("Revision() = %d, want 20", got)
	}
}

func TestPausedOldestStart(t *testing.T) {
	if got := lappedAtPause(t, 1).oldestStart(); got != 17 {
		t.Errorf("oldestStart() = %d, want 17", got)
	}
}

// TestPausedOldestStartAfterAReset pauses before the event that follows the Reset is read.
func TestPausedOldestStartAfterAReset(t *testing.T) {
	r := newTestRing(t, 4)
	r.Reset(7)
	r.publishEach(8, 8)
	atPause(t, 2, func() { r.publishEach(9, 20) })
	if got := r.oldestStart(); got != 17 {
		t.Errorf("oldestStart() = %d, want 17", got)
	}
}

// TestPausedSearch pauses at the last step of the binary search, which would otherwise conclude that
// nothing was lost.
func TestPausedSearch(t *testing.T) {
	if pos, lost := lappedAtPause(t, 2).search(7); pos != 16 || !lost {
		t.Errorf("search(7) = %d, %v; want the position 16 and a loss", pos, lost)
	}
}

// TestPausedSkipEvicted pauses a cursor that has found its position evicted, before it reads the
// oldest event.
func TestPausedSkipEvicted(t *testing.T) {
	wantPoll(t, &Cursor{ring: lappedAtPause(t, 2)}, -1, -16, 17, 18, 19, 20)
}
