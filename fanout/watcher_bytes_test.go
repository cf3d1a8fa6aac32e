package fanout

import (
	"errors"
	"testing"
	"testing/synctest"
)

// pushValues appends n changes of key to the ring, without waking the dispatcher.
func (h *harness) pushValues(key string, value []byte, n int) {
	for range n {
		h.revision++
		e := change(key, h.revision)
		e.Value = value
		h.ring.Push(e)
	}
}

// deliverValues publishes n changes of key, and waits for the dispatcher after each.
func (h *harness) deliverValues(key string, value []byte, n int) {
	for range n {
		h.pushValues(key, value, 1)
		h.ring.Flush()
		synctest.Wait()
	}
}

func TestStuckWatcherIsLimitedInBytesByDefault(t *testing.T) {
	bubble(t, 64, func(t *testing.T, h *harness) {
		newest, oldest := h.watchKey(t, "a"), h.watch(t, "a.>", WithPolicy(DropOldest))
		cancelled, conflated := h.watchKey(t, "a", WithPolicy(Cancel)), h.watchKey(t, "a", WithPolicy(Conflate))
		raised, other := h.watchKey(t, "a", WithBufferBytes(2*DefaultBufferBytes)), h.watchKey(t, "b")
		quarter := make([]byte, DefaultBufferBytes/4)
		h.deliverValues("b", nil, 2)
		h.deliverValues("a", quarter, 6)
		h.deliverValues("a.x", quarter, 6)

		wantDrain(t, other, 1, 2) // large values of other keys cost it nothing
		wantDrain(t, newest, 3, 4, 5, 6, -7, -8)
		wantDrain(t, oldest, -9, -10, 11, 12, 13, 14)
		wantDrain(t, conflated, 8)
		wantDrain(t, raised, 3, 4, 5, 6, 7, 8)
		wantDrain(t, cancelled, 3, 4, 5, 6)
		if _, err := cancelled.Next(t.Context()); !errors.Is(err, ErrLagged) {
			t.Errorf("with the policy Cancel: %v; want %v", err, ErrLagged)
		}
	})
}

func TestReceivingMakesRoomUnderTheByteLimit(t *testing.T) {
	bubble(t, 64, func(t *testing.T, h *harness) {
		w, half := h.watchKey(t, "a", WithBufferBytes(MinBufferBytes)), make([]byte, MinBufferBytes/2)
		h.deliverValues("a", half, 3)
		w.TryNext()
		h.deliverValues("a", half, 2)
		wantDrain(t, w, 2, -3, -3, 4, -5, -5)
	})
}

func TestByteLimitSparesAWatcherThatKeepsUp(t *testing.T) {
	bubble(t, 64, func(t *testing.T, h *harness) {
		w := h.watchKey(t, "a", WithBufferBytes(MinBufferBytes))
		synctest.Wait()
		h.pushValues("a", make([]byte, MinBufferBytes), 3)
		h.ring.Flush()
		synctest.Wait()
		wantDrain(t, w, 1, 2, 3)
	})
}
