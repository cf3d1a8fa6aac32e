package fanout

import "github.com/watchcast/watchcast/internal/keytree"

// borrowedValues bounds the memory that a mirror keeps only because some of its values point into
// the messages of their batches; see [internal.MarkBorrowed].
//
// It assumes that all messages of a batch stay in memory until its last entry is replaced. When the
// replaced entries of such batches are larger than the mirror's entries, it copies the remaining
// values. So a mirror keeps at most twice its size, and the copying is paid for by the changes that
// have caused it. A batch that is replaced as a whole costs nothing.
type borrowedValues struct {
	batches map[uint64]*borrowedBatch // by revision
	live    int64                     // bytes of all entries
	wasted  int64                     // bytes of the replaced entries of batches
}

// borrowedBatch counts the bytes of a batch's borrowed entries.
type borrowedBatch struct{ live, replaced int64 }

// add records a new entry.
func (b *borrowedValues) add(e *Event) {
	b.live += e.bytes()
	if !e.borrowed {
		return
	}
	batch := b.batches[e.Revision]
	if batch == nil {
		if b.batches == nil {
			b.batches = make(map[uint64]*borrowedBatch)
		}
		batch = new(borrowedBatch)
		b.batches[e.Revision] = batch
	}
	batch.live += e.bytes()
}

// remove records that an entry was replaced or deleted. e may be nil.
func (b *borrowedValues) remove(e *Event) {
	if e == nil {
		return
	}
	b.live -= e.bytes()
	if !e.borrowed {
		return
	}
	batch := b.batches[e.Revision]
	batch.live -= e.bytes()
	batch.replaced += e.bytes()
	b.wasted += e.bytes()
	if batch.live == 0 {
		b.wasted -= batch.replaced
		delete(b.batches, e.Revision)
	}
}

// compact gives each entry its own value, if too much memory is wasted.
func (b *borrowedValues) compact(entries *keytree.Tree[*Event]) {
	if b.wasted <= max(0, b.live) { // live omits the entries that a merger has loaded
		return
	}
	before := entries.Copy()
	for key, e := range before.All("", "", 0) {
		if e.borrowed {
			entries.Set(key, e.Revision, e.owned())
		}
	}
	b.batches, b.wasted = nil, 0
}

// owned returns e, or a copy with its own value if that is borrowed.
func (e *Event) owned() *Event {
	if !e.borrowed {
		return e
	}
	c := *e
	c.Value, c.borrowed = e.ownedValue(), false
	return &c
}

// ownedValue returns the value of e, or a copy if it is borrowed.
func (e *Event) ownedValue() []byte {
	if e.borrowed {
		return append([]byte{}, e.Value...)
	}
	return e.Value
}
