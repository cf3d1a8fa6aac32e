package protocol

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"iter"
	"math"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/chain"
)

// HeaderMatching is a header of a bundle. For each of its batches that the pattern matches only in
// part, it lists the revision and the number of matching events, as in "17=1 19=3". The number
// includes events in other bundles.
const HeaderMatching = "Watch-Matching"

// EmbeddedCluster is the cluster name that embedded NATS servers announce. Only they carry bundles,
// so a watch can subscribe to those before a beacon has offered them.
const EmbeddedCluster = "watchcast"

// Bundles returns the subject to subscribe to for a pattern's bundles. A bundle carries several
// events in one message. Only ">" and patterns such as "app.>" have bundles; for others ok is
// false.
//
// The subject ends with a wildcard, like the deny rule for users who may receive only some of the
// events, so the NATS server rejects their subscription or revokes an existing one. If only the
// subject from [Subjects.Bundle] were denied, the server would silently drop the bundles.
func (s Subjects) Bundles(pattern string) (subject string, ok bool) {
	return s.bundles(pattern, "*")
}

// Bundle returns the subject on which the leader publishes the bundles of a pattern. Its last token
// is the [Epoch], which costs subscribers nothing there.
func (s Subjects) Bundle(pattern, epoch string) (subject string, ok bool) {
	return s.bundles(pattern, cmp.Or(epoch, noEpoch))
}

// noEpoch ends the subject of a bundle that names no cluster.
const noEpoch = "all"

// BundleEpoch returns the [Epoch] in the subject of a bundle, or "" if there is none.
func BundleEpoch(subject string) string {
	return strings.TrimSuffix(subject[strings.LastIndexByte(subject, '.')+1:], noEpoch)
}

func (s Subjects) bundles(pattern, last string) (subject string, ok bool) {
	prefix, ok := strings.CutSuffix(pattern, ">")
	if !ok || strings.Contains(prefix, "*") || strings.Count(prefix, ".") > chain.MaxTokens {
		return "", false
	}
	return strings.TrimSuffix(s.AllBundles(), ">") + fanout.EscapeBlanks(prefix) + last, true
}

// AllBundles returns the pattern of the subjects of all bundles. They are not under "_watch",
// because users who may not read all keys can be allowed to subscribe there.
func (s Subjects) AllBundles() string { return "_" + s.watchRoot() + "_bundles.>" }

// AppendEvent appends an event to a bundle. It must be a change of a key, not a control event.
//
// An event is a byte with its Op, its Revision, PrevRevision, Time in nanoseconds since 1970 or 0
// if there is none, Batch and BatchSize, and then Key and Value, each after its length. All numbers
// are varints, as in package [binary], and only the time is signed. The event's form belongs in
// [HeaderForms].
func AppendEvent(b []byte, e *fanout.Event) []byte {
	b = append(b, byte(e.Op))
	b = binary.AppendUvarint(b, e.Revision)
	b = binary.AppendUvarint(b, e.PrevRevision)
	b = appendTime(b, e.Time)
	b = binary.AppendUvarint(b, uint64(e.Batch))
	b = binary.AppendUvarint(b, uint64(e.BatchSize))
	return appendBytes(appendBytes(b, e.Key), e.Value)
}

// DecodeBundle yields the events of a bundle. If the message is malformed, it yields an error and
// stops. A value that makes up most of a large bundle shares the memory of m.Data; all others are
// copied.
func DecodeBundle(m *nats.Msg) iter.Seq2[*fanout.Event, error] {
	return func(yield func(*fanout.Event, error) bool) {
		r := newReader(m.Data, FormsOf(m.Header))
		for n := 1; len(r.rest) > 0; n++ {
			e := r.event()
			if r.err != nil {
				yield(nil, fmt.Errorf("nats: message on %q is not a bundle: event %d: %w", m.Subject, n, r.err))
				return
			}
			if e.Op == fanout.Put {
				e.Value = detach(e.Value, len(m.Data))
			}
			if !yield(e, nil) {
				return
			}
		}
	}
}

func (r *reader) event() *fanout.Event {
	e := &fanout.Event{Op: r.op()}
	e.Revision = r.number(math.MaxUint64)
	e.PrevRevision = r.number(math.MaxUint64)
	e.Time = r.time()
	e.Batch, e.BatchSize = uint32(r.number(math.MaxUint32)), uint32(r.number(math.MaxUint32))
	e.Key, e.Value = r.keyAndValue(e.Op)
	e.Form = r.form()
	switch {
	case r.err != nil:
	case e.PrevRevision >= e.Revision:
		r.err = fmt.Errorf("its revision is %d, and the previous one %d", e.Revision, e.PrevRevision)
	case e.Batch >= max(e.BatchSize, 1) || e.BatchSize == 1:
		r.err = fmt.Errorf("its position in a batch is %d of %d", e.Batch, e.BatchSize)
	}
	return e
}
