package nats

// itemOverhead is the approximate memory that an update takes in addition to its key and value,
// in bytes.
const itemOverhead = 256

func (u *Update) bytes() int {
	if u.Event == nil {
		return itemOverhead
	}
	return itemOverhead + len(u.Event.Key) + len(u.Event.Value)
}

// backlog is the queue of updates that wait for the consumer of a watch. It is limited by count
// and by bytes.
type backlog struct {
	items    []Update
	head     int // index of the oldest item in items; earlier ones were taken
	bytes    int
	maxItems int
	maxBytes int
}

func (b *backlog) len() int { return len(b.items) - b.head }

// full reports whether there is no room for another change. An empty queue accepts any change,
// however large.
func (b *backlog) full() bool { return b.len() >= b.maxItems || b.bytes >= b.maxBytes }

// roomy reports whether at least half of the queue is free.
func (b *backlog) roomy() bool { return b.len() <= b.maxItems/2 && b.bytes <= b.maxBytes/2 }

// all returns the queued updates, oldest first. The slice is valid until the queue changes.
func (b *backlog) all() []Update { return b.items[b.head:] }

func (b *backlog) clear() { b.items, b.head, b.bytes = nil, 0, 0 }

func (b *backlog) push(u Update) {
	if b.head > len(b.items)/2 && len(b.items) == cap(b.items) {
		n := copy(b.items, b.items[b.head:])
		clear(b.items[n:])
		b.items, b.head = b.items[:n], 0
	}
	b.items = append(b.items, u)
	b.bytes += u.bytes()
}

func (b *backlog) pop() (Update, bool) {
	if b.len() == 0 {
		return Update{}, false
	}
	u := b.items[b.head]
	b.bytes -= u.bytes()
	b.items[b.head] = Update{}
	if b.head++; b.head == len(b.items) {
		b.items, b.head = b.items[:0], 0
		if cap(b.items) > 1024 {
			b.items = nil
		}
	}
	return u, true
}
