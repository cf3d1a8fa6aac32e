package fanout

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"pgregory.net/rapid"
)

var policies = []Policy{DropNewest, DropOldest, Conflate, Cancel}

// TestBufferModel adds single changes, batches and losses in random order for each policy, drops
// changes that have waited for too many bytes, and receives in between.
func TestBufferModel(t *testing.T) {
	for _, policy := range policies {
		t.Run(policy.String(), func(t *testing.T) {
			rapid.Check(t, func(t *rapid.T) { testBufferModel(t, policy) })
		})
	}
}

func testBufferModel(t *rapid.T, policy Policy) {
	limit := rapid.IntRange(1, 12).Draw(t, "limit")
	b := &buffer{limit: uint32(limit), policy: policy}
	m := &mailbox{limit: limit, policy: policy}
	var l ledger
	revision := uint64(0)
	matched, dropped, conflated := 0, 0, 0
	var offered []*Event
	step := func() uint64 {
		revision += rapid.Uint64Range(1, 3).Draw(t, "step")
		return revision
	}
	put := func(group []*Event) {
		if m.ended {
			t.Skip("the watcher has ended")
		}
		b.countBytes()
		b.reserve(len(group) + rapid.IntRange(0, 3).Draw(t, "more"))
		gotDropped, gotConflated, cancel := b.put(group)
		wantDropped, wantConflated := m.put(group)
		if int(gotDropped) != wantDropped || int(gotConflated) != wantConflated || cancel != m.ended {
			t.Fatalf("put(revision %d) = %d dropped, %d conflated, cancel %v; want %d, %d, %v",
				group[0].Revision, gotDropped, gotConflated, cancel, wantDropped, wantConflated, m.ended)
		}
		if cancel {
			return
		}
		offered = append(offered, group...)
		matched += len(group)
		dropped += wantDropped
		conflated += wantConflated
	}
	take := func() bool {
		ready := b.ready()
		got, want := b.take(), m.take()
		if !same(got, want) || ready != (got != nil) {
			t.Fatalf("take() = %+v, want %+v; ready() was %v", got, want, ready)
		}
		if got != nil {
			l.add(t, got)
		}
		return got != nil
	}
	keys := rapid.SampledFrom(modelKeys)
	t.Repeat(map[string]func(*rapid.T){
		"put": func(t *rapid.T) { put([]*Event{change(keys.Draw(t, "key"), step())}) },
		"batch": func(t *rapid.T) {
			put(batchOf(step(), rapid.SliceOfNDistinct(keys, 2, len(modelKeys), rapid.ID).Draw(t, "keys")...))
		},
		"lose": func(t *rapid.T) {
			if policy == Cancel {
				t.Skip("the watcher ends then")
			}
			from, to := step(), step()
			b.lose(from, to)
			m.lose(from, to)
		},
		"old": func(t *rapid.T) {
			if policy != DropOldest {
				t.Skip("WithBufferBytes needs DropOldest")
			}
			through := revision - min(revision, rapid.Uint64Range(0, 30).Draw(t, "age"))
			got, want := b.dropUpTo(through), m.dropUpTo(through)
			if int(got) != want {
				t.Fatalf("dropUpTo(%d) = %d, want %d", through, got, want)
			}
			dropped += want
		},
		"take": func(*rapid.T) { take() },
		"": func(t *rapid.T) {
			checkSlots(t, b)
			if matched != l.received+dropped+conflated+int(b.pending()) {
				t.Fatalf("%d events matched, want the sum of %d received, %d dropped, %d conflated and %d pending", matched, l.received, dropped, conflated, b.pending())
			}
		},
	})
	for take() {
	}
	checkDrained(t, b)
	if policy == Conflate {
		return
	}
	lost := 0
	for _, e := range offered {
		if l.covers(e.Revision) {
			lost++
		}
	}
	if lost != dropped {
		t.Fatalf("%d events were dropped, but the markers cover %d", dropped, lost)
	}
}

// checkSlots checks that the limit holds, that no slot keeps an event that was received or dropped,
// and that the buffer's counts are right.
func checkSlots(t rapid.TB, b *buffer) {
	t.Helper()
	q := b.queue
	if q == nil {
		return
	}
	if b.single != nil {
		t.Fatal("the buffer holds a single event although it has a queue")
	}
	used, events, bytes := uint32(0), uint32(0), int64(0)
	for _, e := range q.ring {
		if e != nil {
			used++
			if e.counted() && !q.newest.superseded(e) {
				events++
				bytes += e.bytes()
			}
		}
	}
	if q.bytes != 0 && q.bytes != bytes {
		t.Fatalf("the changes take %d bytes; the queue counts %d", bytes, q.bytes)
	}
	if used != q.n || events != q.events {
		t.Fatalf("%d slots hold %d changes, but the queue counts %d and %d", used, events, q.n, q.events)
	}
	if b.policy != Conflate && (events > b.limit || used > 2*b.limit+1) {
		t.Fatalf("the queue holds %d changes in %d slots, too many for the limit of %d", events, used, b.limit)
	}
	if b.policy == Conflate && q.n > 3*(2*uint32(len(modelKeys))+1) {
		t.Fatalf("the queue uses %d slots, too many for %d keys", q.n, len(modelKeys))
	}
	if q.n == 0 {
		checkDrained(t, b)
	}
}

// checkDrained checks that an empty buffer has no queue, except for a small one with Conflate.
func checkDrained(t rapid.TB, b *buffer) {
	t.Helper()
	if b.single != nil || b.queue != nil && (b.policy != Conflate || len(b.queue.ring) > inlineSlots || len(b.queue.newest) > 0) {
		t.Fatalf("an empty buffer holds %+v, %+v", b.single, b.queue)
	}
}

// TestConflateStuck: the buffer of a stuck consumer needs slots only for its keys, whatever happens
// in the meantime, including losses of the dispatcher.
func TestConflateStuck(t *testing.T) {
	const keys, rounds = 50, 1000
	b := &buffer{policy: Conflate}
	revision, most := uint64(0), uint32(0)
	for round := range rounds {
		for k := range keys {
			revision++
			b.put([]*Event{change(string(rune('a'+k)), revision)})
			if b.queue != nil {
				most = max(most, b.queue.n)
			}
		}
		if round%2 == 0 {
			revision++
			b.lose(revision, revision)
		}
	}
	if most > 4*keys {
		t.Fatalf("the queue used %d slots for %d keys, want at most %d", most, keys, 4*keys)
	}
	for want := revision - keys + 1; b.pending() > 0; {
		e := b.take()
		if e.Op == Lagged {
			continue
		}
		if e.Revision != want && e.Revision != want-1 { // the last loss is before or after it
			t.Fatalf("took revision %d, want %d", e.Revision, want)
		}
		want = e.Revision + 1
	}
	checkDrained(t, b)
}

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

		wantDrain(t, other, 1, 2) // other keys' large values do not count against it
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

// mailbox is a simple model of a watcher's buffer. Events that fit are kept, those of one revision
// are kept or dropped together, and Lagged events report what was dropped.
type mailbox struct {
	limit      int
	policy     Policy
	items      []*Event // events and Lagged events, oldest first
	begunBatch uint64   // revision of the batch of which a part was received
	ended      bool     // by the policy Cancel
}

// changes returns how many of the items count towards the limit.
func (m *mailbox) changes() (n int) {
	for _, e := range m.items {
		if e.Op != Lagged {
			n++
		}
	}
	return n
}

// put adds the events of one revision.
func (m *mailbox) put(group []*Event) (dropped, conflated int) {
	if m.ended {
		return 0, 0
	}
	switch m.policy {
	case Conflate:
		for _, e := range group {
			m.items = slices.DeleteFunc(m.items, func(old *Event) bool {
				superseded := old.Op != Lagged && old.Key == e.Key
				if superseded {
					conflated++
				}
				return superseded
			})
		}
		m.items = append(m.items, group...)
		return 0, conflated
	case DropOldest:
		for len(group) <= m.limit && m.changes()+len(group) > m.limit {
			n := m.dropOldest()
			if n == 0 {
				break
			}
			dropped += n
		}
	}
	if m.changes()+len(group) <= m.limit {
		m.items = append(m.items, group...)
		return dropped, 0
	}
	if m.policy == Cancel {
		m.ended = true
		return 0, 0
	}
	m.lose(group[0].Revision, group[0].Revision)
	return dropped + len(group), 0
}

// dropOldest replaces the oldest revision of which nothing was received by a Lagged event.
func (m *mailbox) dropOldest() (dropped int) {
	for i, e := range m.items {
		if e.Op == Lagged || e.Revision == m.begunBatch {
			continue
		}
		end := i
		for end < len(m.items) && m.items[end].Op != Lagged && m.items[end].Revision == e.Revision {
			end++
		}
		m.items = slices.Replace(m.items, i, end, lagged(e.Revision, e.Revision))
		return end - i
	}
	return 0
}

// dropUpTo drops the changes up to a revision.
func (m *mailbox) dropUpTo(revision uint64) (dropped int) {
	for slices.ContainsFunc(m.items, func(e *Event) bool {
		return e.Op != Lagged && e.Revision != m.begunBatch && e.Revision <= revision
	}) {
		dropped += m.dropOldest()
	}
	return dropped
}

// lose adds a range that was lost after all items.
func (m *mailbox) lose(from, to uint64) {
	if m.policy == Cancel {
		m.ended = true
	}
	if !m.ended {
		m.items = append(m.items, lagged(from, to))
	}
}

// take returns what the consumer must receive next, or nil. Adjacent Lagged events become one.
func (m *mailbox) take() *Event {
	if len(m.items) == 0 {
		return nil
	}
	e := m.items[0]
	m.items = m.items[1:]
	if e.Op != Lagged {
		if e.inBatch() {
			m.begunBatch = e.Revision
		}
		return e
	}
	to := e.Revision
	for len(m.items) > 0 && m.items[0].Op == Lagged {
		to = m.items[0].Revision
		m.items = m.items[1:]
	}
	return lagged(e.PrevRevision, to)
}

// ledger checks what a consumer receives: in order, each event once, and none that was reported as
// lost.
type ledger struct {
	through  uint64 // revision of the last event
	batch    uint64 // revision of the last batch
	received int    // number of changes
	ranges   [][2]uint64
}

func (l *ledger) add(t rapid.TB, e *Event) {
	t.Helper()
	from := e.Revision
	if e.Op == Lagged {
		from = e.PrevRevision
		l.ranges = append(l.ranges, [2]uint64{from, e.Revision})
	} else {
		l.received++
	}
	if sibling := e.inBatch() && e.Revision == l.batch; (from <= l.through && !sibling) || from > e.Revision {
		t.Fatalf("received %v of %d..%d after revision %d", e.Op, from, e.Revision, l.through)
	}
	l.through = e.Revision
	if e.inBatch() {
		l.batch = e.Revision
	}
}

// covers reports whether a change with that revision was reported as lost.
func (l *ledger) covers(revision uint64) bool {
	for _, r := range l.ranges {
		if r[0] <= revision && revision <= r[1] {
			return true
		}
	}
	return false
}
