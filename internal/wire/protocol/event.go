package protocol

import (
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
)

// Headers of event messages. Replies to requests also use HeaderRev.
const (
	HeaderOp    = "Watch-Op"    // "put", "delete" or "expire"
	HeaderRev   = "Watch-Rev"   // revision of the change, decimal
	HeaderPrev  = "Watch-Prev"  // revision of the key's previous change, 0 if there was none, or if its delete is forgotten
	HeaderTime  = "Watch-Time"  // time of the change, RFC 3339 with nanoseconds, UTC
	HeaderBatch = "Watch-Batch" // position in an atomic batch: i/n, i from 0

	// HeaderAfterRev reveals a lost change to any key under a prefix. For the whole store, and then
	// for each prefix of the key with up to four tokens, it lists a revision: no key under that
	// prefix has changed between it and the event's. If only some events of a batch are under the
	// prefix, their number follows a slash, as in "41 40/2 12/1". The header is missing if the
	// message only fits without it. A bundle has one such revision, for its own prefix and its
	// first event, in place of a reply subject.
	HeaderAfterRev = "Watch-After"
	// HeaderLink holds the event's [Epoch], and after a space, one more field like those of
	// HeaderAfterRev: for the keys with the same number of tokens and the same last token. It is
	// omitted along with that header. The two share a header because subscribers pay for each one.
	HeaderLink = "Watch-Link"
	// HeaderShapes has such a field for each [chain.Shape] of the key. It is omitted if they add
	// nothing to HeaderAfterRev.
	HeaderShapes = "Watch-Shapes"

	// HeaderMsgID is <revision>.<position in the batch>. A change that is published again has the
	// same ID, so a JetStream stream that captures the events stores the change once.
	// [Subjects.DecodeEvent] ignores this header.
	HeaderMsgID = nats.MsgIdHdr // Nats-Msg-Id
)

// Epoch returns the token with which events and bundles name their cluster, or "" for an unknown
// one. It is a checksum, because the ID of a cluster can be any text.
func Epoch(cluster string) string {
	if cluster == "" {
		return ""
	}
	return fmt.Sprintf("%08x", crc32.ChecksumIEEE([]byte(cluster)))
}

// EncodeEvent returns the message that carries e. Its payload is the value; everything else is in
// headers, to which the publisher adds [HeaderAfterRev] and [HeaderLink]. e must be a change of a
// key, not a control event.
func (s Subjects) EncodeEvent(e *fanout.Event) *nats.Msg {
	return EventMessage(s.Event(e.Key), e)
}

// EventMessage is [Subjects.EncodeEvent] for callers that know the subject of the key already.
func EventMessage(subject string, e *fanout.Event) *nats.Msg {
	// The leader builds a message per change, so the header values share one string and one slice.
	var buffer [3*20 + 11 + len(time.RFC3339Nano)]byte // room for three revisions and a position
	text := strconv.AppendUint(buffer[:0], e.Revision, 10)
	revision := len(text)
	text = strconv.AppendUint(text, e.PrevRevision, 10)
	previous := len(text)
	text = e.Time.UTC().AppendFormat(text, time.RFC3339Nano)
	at := len(text)
	text = append(append(text, text[:revision]...), '.')
	all := string(strconv.AppendUint(text, uint64(e.Batch), 10))
	values := []string{e.Op.String(), all[:revision], all[revision:previous], all[previous:at], all[at:]}
	m := &nats.Msg{
		Subject: subject,
		Header: nats.Header{
			HeaderOp:    values[0:1:1],
			HeaderRev:   values[1:2:2],
			HeaderPrev:  values[2:3:3],
			HeaderTime:  values[3:4:4],
			HeaderMsgID: values[4:5:5],
		},
		Data: e.Value,
	}
	ReadForm.Set(m.Header, e.Form)
	if e.BatchSize > 1 {
		m.Header[HeaderBatch] = []string{fmt.Sprintf("%d/%d", e.Batch, e.BatchSize)}
	}
	return m
}

// DecodeEvent decodes a message of [Subjects.EncodeEvent]. PrevValue is not sent, so it is nil. A
// large value shares the memory of m.Data. The error identifies the malformed part of the message.
func (s Subjects) DecodeEvent(m *nats.Msg) (*fanout.Event, error) {
	key, err := s.Key(m.Subject)
	if err != nil {
		return nil, err
	}
	e := &fanout.Event{Key: key}
	op, ok := fanout.ParseOp(m.Header.Get(HeaderOp))
	e.Op = op
	if !ok || e.Control() {
		return nil, badHeader(m, HeaderOp)
	}
	if e.Revision, err = strconv.ParseUint(m.Header.Get(HeaderRev), 10, 64); err != nil || e.Revision == 0 {
		return nil, badHeader(m, HeaderRev)
	}
	if e.PrevRevision, err = strconv.ParseUint(m.Header.Get(HeaderPrev), 10, 64); err != nil || e.PrevRevision >= e.Revision {
		return nil, badHeader(m, HeaderPrev)
	}
	if e.Time, ok = parseTime(m.Header.Get(HeaderTime)); !ok {
		return nil, badHeader(m, HeaderTime)
	}
	if batch := m.Header.Get(HeaderBatch); batch != "" {
		if e.Batch, e.BatchSize, ok = parseBatch(batch); !ok {
			return nil, badHeader(m, HeaderBatch)
		}
	}
	if e.Form, err = FormOf(m); err != nil {
		return nil, err
	}
	if op == fanout.Put {
		e.Value = detach(m.Data, len(m.Data))
	}
	return e, nil
}

// parseTime parses a time in the form that [EventMessage] writes. [time.Parse] alone accepts
// more, such as offsets, a comma, or zeros at the end of the fraction.
func parseTime(text string) (time.Time, bool) {
	const seconds, nanoseconds = len("2006-01-02T15:04:05"), len("2006-01-02T15:04:05.123456789")
	rest, utc := strings.CutSuffix(text, "Z")
	validFraction := len(rest) >= seconds+2 && len(rest) <= nanoseconds && rest[seconds] == '.' && rest[len(rest)-1] != '0'
	if !utc || len(rest) != seconds && !validFraction {
		return time.Time{}, false
	}
	t, err := time.Parse(time.RFC3339Nano, text)
	return t, err == nil
}

func parseBatch(s string) (i, n uint32, ok bool) {
	first, second, _ := strings.Cut(s, "/")
	a, err1 := strconv.ParseUint(first, 10, 32)
	b, err2 := strconv.ParseUint(second, 10, 32)
	return uint32(a), uint32(b), err1 == nil && err2 == nil && a < b && b > 1
}

func badHeader(m *nats.Msg, name string) error {
	return fmt.Errorf("nats: message on %q is not an event: header %s is %q", m.Subject, name, m.Header.Get(name))
}
