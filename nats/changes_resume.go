package nats

import (
	"errors"
	"iter"
	"maps"
	"net/url"
	"strconv"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats/protocol"
)

// resumePoint describes where an interrupted list can be resumed.
type resumePoint struct {
	listRequest
	taken iter.Seq2[Change, error] // entries of the last chunk that was processed since the list was last resumed; nil if there is none
	after string                   // last key of the chunks before that
	at    uint64                   // revision of the state that the next entries come from
	// anyState accepts a later state if the node no longer has the original one. Then the entries
	// come from states at different revisions.
	anyState bool
}

var errNoResume = errors.New("nats: the reply cannot be resumed")

// resumeAfter resumes a list that was interrupted by an error: it requests the entries after the last key that was
// processed. It fails if the error is permanent, or if no chunk was processed since the list was last resumed. Nodes
// of release 704ce69 refuse the request.
func (l *Changes) resumeAfter(because error) error {
	r := l.resume
	if !errors.Is(because, &Error{Code: CodeUnavailable}) || r.taken == nil || r.header[protocol.HeaderSince] != nil || l.ctx.Err() != nil {
		return errNoResume
	}
	for c, err := range r.taken {
		if err != nil {
			return err
		}
		r.after = c.Key
	}
	r.taken = nil
	if r.after == "" {
		return errNoResume
	}
	header := nats.Header{}
	maps.Copy(header, r.header)
	header[protocol.HeaderAfter] = []string{url.PathEscape(r.after)}
	header[protocol.HeaderAt] = []string{strconv.FormatUint(r.at, 10)}
	if r.op != "list" {
		header[protocol.HeaderMinRev] = header[protocol.HeaderAt] // another node may answer, and it may lag behind
	}
	next, err := l.client.changes(l.ctx, listRequest{op: r.op, patterns: r.patterns, header: header, any: r.any})
	if err != nil {
		return err
	}
	other := next.cluster != "" && l.cluster != "" && next.cluster != l.cluster
	if other || next.revision != r.at && !(r.anyState && next.revision > r.at) {
		next.Close()
		return errNoResume
	}
	l.Close()
	r.at = next.revision
	l.answer, l.conn, l.next, l.reply, l.current = next.answer, next.conn, next.next, next.reply, protocol.Chunk{}
	l.refused, l.ack, l.unacked = next.refused, "", 0
	return nil
}
