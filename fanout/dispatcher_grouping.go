package fanout

// grouping groups the events of one read by key, so that a key's watchers are looked up, locked and
// woken once for all its events. Groups are ordered by their first events, and unwatched keys are
// omitted.
//
// It is a hash table with open addressing. Each slot holds the number of the read that filled it,
// so the table need not be cleared between reads. Only the dispatcher's goroutine uses it.
type grouping struct {
	hash     func(key string) uintptr // keyIndex.hash
	mayHave  func(hash uintptr) bool  // keyIndex.mayHave: false if the key is unwatched
	read     uint32                   // number of the current read
	slots    []groupSlot              // length: a power of two, at least twice the number of events
	groups   []group
	links    []int32  // for each event, the index of the next event of its key, or -1
	sorted   []*Event // the events of keys that have more than one
	deferred []*Event // events that split left for splitDeferred
}

// group holds the events of one key in a read.
type group struct {
	events   []*Event
	hash     uintptr
	watchers *watcher // first watcher of the key, set by deliverToKeys

	first, last int32 // indexes of its events in the read
}

type groupSlot struct {
	read  uint32
	group int32
}

// split groups the events of watched keys. If first is not nil, split handles only the keys for
// which it returns true, and leaves the others, watched or not, for splitDeferred. The groups are
// valid until release, which must be called before the next split.
func (g *grouping) split(events []*Event, first func(hash uintptr) bool) []group {
	if len(events) == 1 {
		g.groups = append(g.groups, group{events: events, hash: g.hash(events[0].Key)})
		return g.groups
	}
	return g.groupByKey(events, first)
}

// splitDeferred groups the events that split deferred.
func (g *grouping) splitDeferred() []group {
	if len(g.deferred) == 0 {
		return nil
	}
	return g.groupByKey(g.deferred, nil)
}

func (g *grouping) groupByKey(events []*Event, first func(hash uintptr) bool) []group {
	had := len(g.groups)
	g.chain(events, g.prepare(len(events)), first)
	groups := g.groups[had:]
	for i := range groups {
		of := &groups[i]
		if of.first == of.last {
			of.events = events[of.first : of.first+1]
			continue
		}
		start := len(g.sorted)
		for j := of.first; j >= 0; j = g.links[j] {
			g.sorted = append(g.sorted, events[j])
		}
		of.events = g.sorted[start:]
	}
	return groups
}

// release drops all references to the events of the current read.
func (g *grouping) release() {
	if len(g.slots) > 4*maxRead {
		*g = grouping{hash: g.hash, mayHave: g.mayHave} // a large batch made it grow
		return
	}
	clear(g.groups)
	clear(g.sorted)
	clear(g.deferred)
	g.groups, g.sorted, g.deferred = g.groups[:0], g.sorted[:0], g.deferred[:0]
}

// prepare returns only as many slots as n events need, so that a small read after a large one
// touches few cache lines.
func (g *grouping) prepare(n int) []groupSlot {
	size := 16
	for size < 2*n {
		size *= 2
	}
	g.read++
	if size > len(g.slots) || g.read == 0 {
		all := max(size, len(g.slots), 64)
		g.slots, g.read = make([]groupSlot, all), 1
		g.links = make([]int32, all/2)
		g.sorted = make([]*Event, 0, all/2)
	}
	return g.slots[:size]
}

// chain assigns each event to its key's group and links the events of each group. If first is not
// nil, the events of keys for which it returns false go to deferred.
func (g *grouping) chain(events []*Event, slots []groupSlot, first func(hash uintptr) bool) {
	mask := uintptr(len(slots) - 1)
	for i, e := range events {
		h := g.hash(e.Key)
		if first != nil && !first(h) {
			g.deferred = append(g.deferred, e)
			continue
		}
		if !g.mayHave(h) {
			continue
		}
		at := h >> 1 & mask
		for slots[at].read == g.read && !g.groups[slots[at].group].hasKey(h, events, e.Key) {
			at = (at + 1) & mask
		}
		g.links[i] = -1
		if s := &slots[at]; s.read != g.read {
			*s = groupSlot{read: g.read, group: int32(len(g.groups))}
			g.groups = append(g.groups, group{hash: h, first: int32(i), last: int32(i)})
		} else {
			of := &g.groups[s.group]
			g.links[of.last] = int32(i)
			of.last = int32(i)
		}
	}
}

func (of *group) hasKey(hash uintptr, events []*Event, key string) bool {
	return of.hash == hash && events[of.first].Key == key
}

// inboxes collects the events for pattern watchers, so that each watcher is locked once for several
// events and receives its batches whole. Only the dispatcher's goroutine uses the inboxes, which
// are empty between reads.
type inboxes struct {
	watchers []*watcher // watchers with events in their inbox
	events   int        // number of events in all inboxes
}

const (
	maxInboxes = 8192 // events collected before a delivery; only a batch may exceed it
	keepInbox  = 8    // capacity that an inbox keeps for the next read
)

func (x *inboxes) add(w *watcher, e *Event) {
	in := &w.extra.inbox
	if len(*in) == 0 {
		x.watchers = append(x.watchers, w)
	}
	*in = append(*in, e)
	x.events++
}

// deliverAll passes each watcher the events in its inbox, and empties the inboxes.
func (x *inboxes) deliverAll(deliver func(*watcher, []*Event)) {
	x.deliverIf(func(*watcher) bool { return true }, deliver)
}

// deliverIf is deliverAll for the watchers for which selected returns true.
func (x *inboxes) deliverIf(selected func(*watcher) bool, deliver func(*watcher, []*Event)) {
	kept := x.watchers[:0]
	for _, w := range x.watchers {
		if !selected(w) {
			kept = append(kept, w)
			continue
		}
		in := &w.extra.inbox
		x.events -= len(*in)
		deliver(w, *in)
		if cap(*in) > keepInbox {
			*in = nil
			continue
		}
		clear(*in)
		*in = (*in)[:0]
	}
	clear(x.watchers[len(kept):])
	x.watchers = kept
}
