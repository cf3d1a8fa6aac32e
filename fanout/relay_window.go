package fanout

import "sort"

// window holds the recent changes of a [relay], and their text. A position counts the changes since
// the relay's start. Every position that the methods take or return is between two revisions.
type window struct {
	start  uint64 // position of the first event
	events []*Event
	marks  []mark // what precedes the revision of each event
	total  mark   // what precedes the next revision
	text   []byte // is only appended to, so readers need no lock
}

// mark counts bytes since the relay's start.
type mark struct {
	text int64
	all  int64 // with those of the events
}

func (w *window) len() int    { return len(w.events) }
func (w *window) end() uint64 { return w.start + uint64(len(w.events)) }

// add appends a revision, unless encode refuses it.
func (w *window) add(revision []*Event, encode func([]byte, []*Event) ([]byte, bool)) bool {
	text, fits := encode(w.text, revision)
	if !fits {
		return false
	}
	before, added := w.total, int64(len(text)-len(w.text))
	w.text, w.total = text, mark{before.text + added, before.all + added}
	for _, e := range revision {
		w.events, w.marks = append(w.events, e), append(w.marks, before)
		w.total.all += e.bytes()
	}
	return true
}

func (w *window) mark(position uint64) mark {
	if position == w.end() {
		return w.total
	}
	return w.marks[position-w.start]
}

// search returns the first position from the given one whose mark satisfies f, or else the end.
func (w *window) search(from uint64, f func(mark) bool) uint64 {
	if !f(w.total) {
		return w.end()
	}
	marks := w.marks[from-w.start:]
	return from + uint64(sort.Search(len(marks), func(i int) bool { return f(marks[i]) }))
}

func (w *window) textFrom(position uint64) []byte {
	return w.text[int64(len(w.text))-(w.total.text-w.mark(position).text):]
}

// read returns the text from a position until it reaches room bytes, and the position after it.
// The text is not nil.
func (w *window) read(from uint64, room int) (text []byte, end uint64) {
	first := w.mark(from).text
	end = w.search(from, func(m mark) bool { return m.text-first >= int64(room) })
	if text = w.textFrom(from)[:w.mark(end).text-first]; text == nil {
		text = []byte{}
	}
	return text, end
}

// between returns the changes from one position up to another, which may precede it.
func (w *window) between(from, to uint64) []*Event {
	return w.events[from-w.start : max(from, to)-w.start]
}

// bytes returns the size of the window's events and text.
func (w *window) bytes() int { return int(w.total.all - w.mark(w.start).all) }

// lastBytes returns the first position after which there are at most n bytes.
func (w *window) lastBytes(n int) uint64 {
	return w.search(w.start, func(m mark) bool { return w.total.all-m.all <= int64(n) })
}

// last returns the first position after which there are at most n changes.
func (w *window) last(n int) uint64 {
	if w.len() <= n {
		return w.start
	}
	tooOld := w.marks[w.len()-n-1]
	return w.search(w.start, func(m mark) bool { return m.all > tooOld.all })
}

// dropBefore forgets the changes before a position.
func (w *window) dropBefore(position uint64) {
	if position == w.end() {
		*w = window{start: position, total: w.total}
		return
	}
	n := position - w.start
	w.text = w.textFrom(position)
	clear(w.events[:n])
	w.start, w.events, w.marks = position, w.events[n:], w.marks[n:]
}
