package fanout

import (
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/watchcast/watchcast/internal/kv/sizes"
)

// relay serves watchers that have the same filter and want the same text for each change. The
// dispatcher delivers to one watcher, the source, and the relay encodes those changes once, into a
// window. A member that keeps up only moves its position in that window.
//
// A member stays registered, and keeps its buffer, which precedes the window. The relay hands over
// to that buffer whatever the window cannot hold: control events, large revisions, and the backlog
// of a member that exceeds the window's bytes. The buffer's limits, lost ranges and statistics thus
// apply to members as to any watcher with [DropOldest]. ADR 84 has the reasons.
//
// The relay has no goroutine: its members' consumers do its work. Its lock precedes theirs.
type relay struct {
	source  *Watcher
	limit   int // of each member's buffer, in changes
	encode  func(text []byte, revision []*Event) (_ []byte, fits bool)
	ready   atomic.Bool   // the source may have events
	awaited atomic.Bool   // there are idle members
	end     atomic.Uint64 // the window's end, for the members' statistics

	mu       sync.Mutex
	window   window
	members  []*watcher // including closed ones, until the next trim
	idle     []*watcher // members that have read everything
	newest   uint64     // revision of the source's last event if that was a change, otherwise 0
	progress *Event     // the source's last event, if that was a Progress event
	dropped  uint64     // changes that the source has lost, and that the members have counted
	finished bool       // no event will follow
}

// member is a watcher's place in a relay. The relay's lock guards it, and a change of next also
// needs the watcher's.
type member struct {
	relay    *relay
	next     uint64 // position of the first unread change
	progress *Event // the last one that it has read
	idle     bool
}

// The most that a window holds of events and their text. A member's share is about what its own
// buffer would take, so that many small relays hold no more than their members would.
const (
	windowBytesPerMember = 8 << 10
	maxWindowBytes       = 4 << 20
)

// NewRelay returns a relay for watchers like the given one, which must have [WithProgress],
// [DropOldest] and [internal.OnReady], and neither [WithOps] nor [internal.HidePurged].
//
// encode appends the text of a revision's changes, or reports that members should receive them as
// events. The caller must call OnReady, and Stop after all members have stopped.
func (internal) NewRelay(like *Watcher, encode func([]byte, []*Event) ([]byte, bool)) (*relay, error) {
	model := like.inner
	model.mu.Lock()
	buf := model.buf
	model.mu.Unlock()
	w := &watcher{registry: model.registry, filter: model.filter}
	w.flags.set(isPattern, model.flags.has(isPattern))
	w.flags.set(unlisted, true)
	source, err := model.registry.register(context.Background(), w, []WatchOption{func(o *watchOptions) error {
		o.buffer, o.bufferBytes, o.policy, o.progress = int(buf.limit), int64(buf.byteSteps)*byteStep, DropOldest, true
		return nil
	}})
	if err != nil {
		return nil, err
	}
	return &relay{source: source, limit: int(buf.limit), encode: encode}, nil
}

// OnReady starts the relay. notify asks for a call of Pump, tells whether members wait for that, and
// must not block.
func (r *relay) OnReady(notify func(awaited bool)) {
	internal{}.OnReady(r.source, func() {
		r.ready.Store(true)
		notify(r.awaited.Load())
	})
}

// Stop ends the relay.
func (r *relay) Stop() { r.source.Stop() }

// Pump takes the source's events, and notifies the members that wait for them.
func (r *relay) Pump() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pump()
}

// Prepare precedes each turn of a watcher's consumer, which then calls TryNext until that fails, and
// then Read. It makes the watcher a member if it is level with the relay.
func (r *relay) Prepare(w *Watcher) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pump()
	if !r.join(w.inner) {
		r.withMember(w.inner, func(m *member) { r.limitBacklog(w.inner, m) })
	}
}

// join needs no search for a position: two watchers whose newest event is the same change receive
// the same events from there on. A second Reset, which only some receive, never follows a change.
func (r *relay) join(w *watcher) bool {
	w.mu.Lock()
	level := !w.flags.has(ended|relayed) && w.replaying() == nil && r.newest != 0 && w.buf.newestChange() == r.newest
	if level {
		w.flags.set(relayed, true)
		w.after = math.MaxUint64 // the dispatcher may still find it
		w.extra.member, w.extra.progress = &member{relay: r, next: r.window.end()}, nil
	}
	w.mu.Unlock()
	if level {
		w.registry.unmatch(w)
		r.members = append(r.members, w)
	}
	return level
}

// Read returns the text of a member's next revisions, until it reaches room bytes, and a Progress
// event that follows them. The text must be neither modified nor kept. It is nil if there are no
// changes, but may be empty if there are. If more is set, the consumer must take another turn, and
// otherwise it will be notified. For other watchers, Read returns nothing.
func (r *relay) Read(w *Watcher, room int) (text []byte, progress *Event, more bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pump()
	inner := w.inner
	r.withMember(inner, func(m *member) {
		if more = inner.buf.ready(); more {
			return
		}
		if from := m.next; from < r.window.end() {
			text, m.next = r.window.read(from, room)
			inner.matched += m.next - from
			inner.delivered += m.next - from
		}
		if more = m.next < r.window.end(); more {
			return
		}
		if m.progress != r.progress {
			progress, m.progress = r.progress, r.progress
		}
		if !m.idle {
			m.idle, r.idle = true, append(r.idle, inner)
			r.awaited.Store(true)
		}
	})
	return text, progress, more
}

// withMember calls f with the watcher's lock held, unless it is no member or was stopped.
func (r *relay) withMember(w *watcher, f func(*member)) (isMember bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if m := w.extra.member; m != nil {
		f(m)
		return true
	}
	return false
}

func (r *relay) pump() {
	if !r.ready.Load() || r.finished {
		return
	}
	r.ready.Store(false)
	closed := r.source.Err() != nil
	r.finished = true // stays set after a panic
	defer func() {
		if r.finished && !closed { // the members would silently lack events
			r.newest = 0
			for _, w := range r.members {
				w.end(ErrClosed, false)
			}
		}
	}()
	var events []*Event
	progress := r.progress
	for e, ok := r.source.TryNext(); ok; e, ok = r.source.TryNext() {
		if progress = e; e.Op != Progress {
			events, progress = append(events, e), nil
		}
	}
	news, tick := len(events) > 0, progress != nil && progress != r.progress
	if r.progress = progress; news {
		r.add(events)
	}
	if tick {
		r.trim()
	}
	if news || tick {
		r.wakeIdle()
	}
	r.finished = closed
}

// add puts whole revisions into the window, or else into the members' buffers.
func (r *relay) add(events []*Event) {
	if last := events[len(events)-1]; last.Control() {
		r.newest = 0
	} else {
		r.newest = last.Revision
	}
	for len(events) > 0 && !events[0].Control() && events[0].BatchSize <= sizes.Batch {
		n := revisionLen(events)
		if !r.window.add(events[:n], r.encode) {
			break
		}
		events = events[n:]
		r.end.Store(r.window.end())
		if r.window.len() > r.limit+r.limit/4 || r.window.bytes() > r.windowBytes() { // now, or its arrays would grow with a burst
			r.trim()
		}
	}
	if len(events) == 0 {
		return
	}
	dropped := r.source.Dropped() - r.dropped
	r.dropped += dropped
	r.eachMember(func(w *watcher, m *member) {
		r.handOver(w, m, r.window.end())
		w.putRelayed(events)
		w.matched, w.dropped = w.matched+dropped, w.dropped+dropped
		w.registry.stats.dropped.Add(dropped)
	})
	r.window.dropBefore(r.window.end())
}

// eachMember calls f as withMember does, and forgets the members that were stopped.
func (r *relay) eachMember(f func(*watcher, *member)) {
	r.members = slices.DeleteFunc(r.members, func(w *watcher) bool {
		return !r.withMember(w, func(m *member) { f(w, m) })
	})
}

func (r *relay) windowBytes() int { return min(len(r.members)*windowBytesPerMember, maxWindowBytes) }

// trim shrinks the window to what members still need of it, and to well below its limits, because
// it visits every member.
func (r *relay) trim() {
	keep, needed := r.window.lastBytes(r.windowBytes()*3/4), r.window.end()
	r.eachMember(func(w *watcher, m *member) {
		r.limitBacklog(w, m)
		r.handOver(w, m, keep)
		needed = min(needed, m.next)
	})
	r.window.dropBefore(needed)
}

// limitBacklog drops the oldest changes of a member until the rest would fit its buffer. Those in the
// window stay there, so that a fleet that has fallen behind catches up at full speed.
func (r *relay) limitBacklog(w *watcher, m *member) {
	unread := int(r.window.end() - m.next)
	if unread+int(w.buf.pending()) <= r.limit {
		return
	}
	if q := w.buf.queue; q != nil && q.stretch > 0 { // the buffer has room for more than the window
		r.handOver(w, m, r.window.end())
		return
	}
	var dropped uint64
	for w.buf.pending() > 0 && unread+int(w.buf.pending()) > r.limit {
		n := w.buf.slots(0).dropFront()
		if n == 0 {
			break
		}
		dropped += uint64(n)
	}
	keep := r.window.last(max(0, r.limit-int(w.buf.pending()))) // the rest of a begun batch stays
	if lost := r.window.between(m.next, keep); len(lost) > 0 {
		w.buf.lose(lost[0].Revision, lost[len(lost)-1].Revision)
		w.matched, dropped, m.next = w.matched+uint64(len(lost)), dropped+uint64(len(lost)), keep
	}
	w.dropped += dropped
	w.registry.stats.dropped.Add(dropped)
}

// handOver moves a member's changes before a position from the window to its buffer.
func (r *relay) handOver(w *watcher, m *member, before uint64) {
	w.putRelayed(r.window.between(m.next, before))
	m.next = max(m.next, before)
}

// wakeIdle suffices for all news, because the other members have a turn ahead of them.
func (r *relay) wakeIdle() {
	for _, w := range r.idle {
		r.withMember(w, func(m *member) {
			m.idle = false
			w.extra.notify()
		})
	}
	clear(r.idle)
	r.idle = r.idle[:0]
	r.awaited.Store(false)
}

// putRelayed adds events of a relay's source to the buffer. The caller holds mu.
func (w *watcher) putRelayed(events []*Event) {
	for len(events) > 0 {
		n := slices.IndexFunc(events, func(e *Event) bool { return e.Op == Lagged })
		switch n {
		case 0:
			w.buf.lose(events[0].PrevRevision, events[0].Revision)
			events = events[1:]
			continue
		case -1:
			n = len(events)
		}
		if l := w.put(events[:n]); l.dropped > 0 {
			w.registry.stats.dropped.Add(l.dropped)
		}
		events = events[n:]
	}
}

// unread returns how many changes wait for a member in its relay's window. The caller holds mu.
func (w *watcher) unread() uint64 {
	if w.extra == nil || w.extra.member == nil {
		return 0
	}
	return w.extra.member.relay.end.Load() - w.extra.member.next
}
