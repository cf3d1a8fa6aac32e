package fsm

import (
	"fmt"
	"math"
	"time"
	"unique"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/watchcast/watchcast/internal/kv/authorname"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/sizes"
)

// labels are the author and the form of an [Entry], without its rank. Many entries have the same ones,
// so they are interned, and take one pointer in all. The zero value is anonymous and has no form.
type labels unique.Handle[labelValues]

type labelValues struct {
	author Author
	form   form.Form
}

// extras are the fields that most entries lack. They share a pointer, because a larger [Entry] would
// move to the next size class. Copies and versions of an entry share them, so they never change.
//
// No quota counts them, and the history's budget cannot without evicting other versions than earlier
// releases do. They must therefore fit in what [sizes.KeyOverhead] leaves.
type extras struct {
	origin *packedMoment // see [Entry.origin]; may be nil
	rank   form.Place    // differs for each key of a file, so interning it would cost more than the entry
}

// packedMoment is a [moment] in half the memory.
type packedMoment struct {
	revision uint64
	unixNano int64 // or noTime
	labels   labels
}

const noTime = math.MinInt64

func (e *Entry) setExtras(origin *moment, rank form.Place) {
	if origin == nil && rank == 0 {
		e.extras = nil
		return
	}
	e.extras = &extras{rank: rank}
	if origin != nil {
		e.extras.origin = &packedMoment{origin.revision, noTime, origin.labels}
		if !origin.time.IsZero() {
			e.extras.origin.unixNano = origin.time.UnixNano()
		}
	}
}

// shareExtras makes e use the extras of another version of its key, if they are equal. other may be
// nil. No reader may have seen e.
func (e *Entry) shareExtras(other *Entry) {
	if other != nil && e.extras != nil && other.extras != nil && *e.extras == *other.extras {
		e.extras = other.extras
	}
}

// origin returns the put that set the value, if later puts have only repeated it; otherwise nil. The
// history shows that put. Only entries without a TTL have one.
func (e *Entry) origin() *moment {
	if e.extras == nil || e.extras.origin == nil {
		return nil
	}
	return new(e.extras.origin.unpack())
}

func (p *packedMoment) unpack() moment {
	m := moment{revision: p.revision, labels: p.labels}
	if p.unixNano != noTime {
		m.time = time.Unix(0, p.unixNano).UTC()
	}
	return m
}

func (e *Entry) setOrigin(origin *moment) { e.setExtras(origin, e.rank()) }

func (e *Entry) rank() form.Place {
	if e.extras == nil {
		return 0
	}
	return e.extras.rank
}

// splitRank returns f without its rank, and the rank or 0.
func splitRank(f form.Form) (form.Form, form.Place) {
	rank := f.Place()
	if !rank.IsRank() {
		return f, 0
	}
	f.SetPlace(0)
	return f, rank
}

func newLabels(a Author, f form.Form) labels {
	if a.Name == "" {
		a.Verified = false
	}
	if v := (labelValues{a, f}); v != (labelValues{}) {
		return labels(unique.Make(v))
	}
	return labels{}
}

func (l labels) values() labelValues {
	if l == (labels{}) {
		return labelValues{}
	}
	return unique.Handle[labelValues](l).Value()
}

func (l labels) author() Author { return l.values().author }

func (l labels) form() form.Form { return l.values().form }

func (l labels) withForm(f form.Form) labels {
	if l.form() == f {
		return l
	}
	return newLabels(l.author(), f)
}

// withoutMessage returns the same labels, apart from the author's message.
func (l labels) withoutMessage() labels {
	v := l.values()
	if v.author.Message == "" {
		return l
	}
	v.author.Message = ""
	return newLabels(v.author, v.form)
}

// messageSize returns what a message counts for each entry that holds it. Entries share its memory
// only if their forms are also the same, and a delete must free a predictable amount.
func messageSize(message string) int64 {
	if message == "" {
		return 0
	}
	return sizes.MessageOverhead + int64(len(message))
}

// messageBytes returns what the messages of e count, or 0 if e is nil.
func (e *Entry) messageBytes() int64 {
	if e == nil {
		return 0
	}
	size := messageSize(e.labels.author().Message)
	if o := e.origin(); o != nil {
		size += messageSize(o.labels.author().Message)
	}
	return size
}

// form reads a field that holds a packed form.
func (f *fields) form() form.Form {
	unpacked, err := form.Unpack(f.notZero())
	if f.err == nil {
		f.err = err
	}
	return unpacked
}

// message reads a field that holds the text of a message.
func (f *fields) message() string {
	text := f.bytes()
	if f.err == nil && (len(text) == 0 || len(text) > authorname.MaxMessageBytes) {
		f.err = fmt.Errorf("its message is %d bytes; it must be 1 to %d", len(text), authorname.MaxMessageBytes)
	}
	return string(text)
}

// appendMessage appends a message to a record of a snapshot. Thousands of keys can share one, so only
// its first use has the text, in the field first. Later ones have its number, from 1, in the next.
func (w *snapshotWriter) appendMessage(dst []byte, first protowire.Number, message string) []byte {
	if message == "" {
		return dst
	}
	if number, ok := w.messages[message]; ok {
		return appendUint(dst, first+1, number)
	}
	w.messages[message] = uint64(len(w.messages) + 1)
	return appendBytes(dst, first, message)
}

// message is the inverse of [snapshotWriter.appendMessage], for either of its fields.
func (r *snapshotReader) message(f *fields, first protowire.Number) string {
	if f.num == first {
		r.messages = append(r.messages, f.message())
		return r.messages[len(r.messages)-1]
	}
	number := f.notZero()
	if f.err == nil && (number > uint64(len(r.messages)) || f.seen.has(first)) {
		f.err = fmt.Errorf("message %d is unknown, or not the only one", number)
	}
	if f.err != nil {
		return ""
	}
	return r.messages[number-1]
}
