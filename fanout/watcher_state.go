package fanout

import (
	"sync"
	"sync/atomic"
)

// watcher is the registry's part of a Watcher. There may be a million, so its size matters: 144
// bytes on 64-bit machines, which is a size class of the allocator.
type watcher struct {
	registry *Registry
	filter   string // key, or pattern if isPattern is set

	// Neighbours in the list of watchers of the same key, or of >; see link.
	next atomic.Pointer[watcher]
	prev *watcher

	slot  int32 // index in the roster; guarded by the roster's lock
	flags flags

	mu            sync.Mutex // guards the fields below
	extra         *extra     // nil for most watchers; never replaced
	buf           buffer
	startRevision uint64 // result of Watcher.Start
	after         uint64 // the dispatcher's events and gaps up to it are not for the watcher, or known
	matched       uint64 // events that matched
	delivered     uint64 // of these, received by the consumer
	dropped       uint64 // of these, lost to a full buffer
}

// extra holds the fields that few watchers need: those of which a consumer has waited, and those
// that have a pattern, conflate, replay history, want progress or ended with an unusual error.
type extra struct {
	inbox []*Event // for patterns; used only by the dispatcher, see inboxes

	// Guarded by the watcher's mutex.
	wake      chan struct{} // holds one signal, is never closed; made when a consumer first waits
	waiting   int32         // number of consumers that wait in Next
	usesReady bool          // Ready was called; its users share wake with those of Next
	armed     bool          // a user of Ready has found no event and waits for a signal
	resumed   bool          // made with FromRevision
	replay    *replay       // set until the watcher is live
	conflated uint64        // changes replaced by newer ones before they were received
	err       error         // why the watcher ended, unless by ErrClosed
	adapter   *adapter      // set by Chan
	progress  *Event        // newest Progress event; received when nothing else is waiting

	progressSlot int32 // index in Registry.progress; guarded by its lock
	wantProgress bool
}

// ensureExtra returns extra and allocates it if needed. The caller holds mu, or the watcher is not
// registered yet.
func (w *watcher) ensureExtra() *extra {
	if w.extra == nil {
		w.extra = new(extra)
	}
	return w.extra
}

// replaying returns the watcher's replay, or nil if the watcher is live.
func (w *watcher) replaying() *replay {
	if w.extra == nil {
		return nil
	}
	return w.extra.replay
}

// flags are the boolean properties of a watcher, in one word. Each is written only with the lock
// held that its comment names. It may be read without the lock where a slightly old value does no
// harm.
type flags struct{ word atomic.Uint32 }

const (
	isPattern       = 1 << iota // filter is a pattern; never changes
	registered                  // the watcher was added to the registry, so finish has to remove it; mu
	ended                       // mu
	inContext                   // made with a context that can end; set once, with the lock of contexts
	replayInUse                 // a consumer uses the replay; mu
	readingSnapshot             // that consumer may be in a function of a Snapshot; mu
	awaited                     // a consumer waits for an event; mu, see updateAwaited
	limitedBytes                // in Registry.byteLimits; never changes after the registration
)

func (f *flags) has(flag uint32) bool { return f.word.Load()&flag != 0 }

func (f *flags) set(flag uint32, on bool) {
	switch {
	case on == f.has(flag):
	case on:
		f.word.Or(flag)
	default:
		f.word.And(^flag)
	}
}

// The watchers of a key form a list, and so do those of >. It is changed with the lock of the key's
// shard or of the pattern index held. The dispatcher follows next without a lock.

// link adds w at the front of the list that begins with first, and returns the new first watcher.
func (w *watcher) link(first *watcher) *watcher {
	w.next.Store(first)
	if first != nil {
		first.prev = w
	}
	return w
}

// unlink removes w from a list and returns the list's first watcher, or nil. It does not change
// w.next, because the dispatcher may be at w and still has to find the rest of the list.
func (w *watcher) unlink(first *watcher) *watcher {
	prev, next := w.prev, w.next.Load()
	w.prev = nil
	if next != nil {
		next.prev = prev
	}
	if prev == nil {
		return next
	}
	prev.next.Store(next)
	return first
}
