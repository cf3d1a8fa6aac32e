package fsm

import (
	"errors"
	"time"

	"github.com/watchcast/watchcast/internal/kv/writewindow"
)

// checkWindow rejects an attempt with an unknown request ID, or none, that is outside its window.
//
// The store's time is the highest stamp so far, and every write has a stamp. An attempt therefore
// also fails if it was stamped in time, but entered the log behind a write from after its deadline.
func (s *store) checkWindow(c *Command) error {
	switch w := c.Window; {
	case w.IsZero():
		return nil
	case s.mayHaveForgotten(c):
		return writewindow.ErrForgotten
	case w.Epoch != s.epoch() || s.time >= w.Until:
		return writewindow.ErrLate
	}
	return nil
}

// mayHaveForgotten reports whether the store may have dropped the result of an earlier attempt of c.
func (s *store) mayHaveForgotten(c *Command) bool {
	if w := c.Window; w.First > s.requests.forgotten && w.Epoch == s.epoch() {
		return false
	}
	return c.RequestID != "" && s.requests.byID[c.RequestID] == nil
}

// MayHaveForgotten reports whether a command's request ID is unknown, although an attempt since the
// start of its window may have taken effect. Any goroutine may call it.
func (f *FSM) MayHaveForgotten(c Command) bool {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.read().mayHaveForgotten(&c)
}

// Epoch returns the revision at which a backup was last restored, or 0. Cluster times of different
// epochs are not comparable. Any goroutine may call it.
func (f *FSM) Epoch() uint64 {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.read().epoch()
}

func (s *store) epoch() uint64 {
	if len(s.gaps) == 0 {
		return 0
	}
	return s.gaps[len(s.gaps)-1].restored
}

// windowFields holds the fields of a command that encode its window.
var windowFields = setOf(fieldUntil, fieldFirst, fieldEpoch)

func appendWindow(dst []byte, w writewindow.Window) []byte {
	if w.IsZero() {
		return dst
	}
	dst = appendUint(dst, fieldUntil, uint64(w.Until))
	dst = appendUnless0(dst, fieldFirst, uint64(w.First))
	return appendUnless0(dst, fieldEpoch, w.Epoch)
}

// sizeWindow returns at least the number of bytes that appendWindow appends.
func sizeWindow(w writewindow.Window) int {
	if w.IsZero() {
		return 0
	}
	return sizeUint(fieldUntil, uint64(w.Until)) + sizeUint(fieldFirst, uint64(w.First)) + sizeUint(fieldEpoch, w.Epoch)
}

// readWindowField reads the current field, which is one of windowFields.
func readWindowField(f *fields, w *writewindow.Window) {
	switch v := f.notZero(); f.num {
	case fieldUntil:
		w.Until = time.Duration(v)
	case fieldFirst:
		w.First = time.Duration(v)
	case fieldEpoch:
		w.Epoch = v
	}
}

// checkWindowFields rejects a window that no leader would write.
func checkWindowFields(w writewindow.Window, seen fieldSet) error {
	if seen&windowFields != 0 && (w.Until <= 0 || w.First < 0) {
		return errors.New("its window is incomplete or has a negative time")
	}
	return nil
}
