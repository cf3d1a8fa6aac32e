package service

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats/protocol"
)

const everyKey = ">"

// listingRequest is a list or since request.
type listingRequest struct {
	caller
	patterns string // those of filter, one per line
	filter   fanout.Filter
	encoding protocol.Encoding // Text or Binary
	list     bool              // a list request, not a since request
	since    *uint64           // revision of a since request; nil if the client asks only for the revision of the state
	history  bool              // of a since request: answer from the history
	least    minimum           // state that a replica needs before it answers
	after    string            // of a resumed list: the last key that the client has received
	at       uint64            // of a resumed list: its revision
}

// parseListing parses a list request, or a since request if list is false. Known are the headers
// that are valid in addition to those that all such requests may have.
func (r *responder) parseListing(req micro.Request, op string, list bool, known ...string) (q listingRequest, err error) {
	q = listingRequest{caller: callerOf(req), list: list}
	if q.reply == "" {
		return q, &protocol.Error{Code: protocol.CodeBadRequest, Description: "the request has no reply subject; set one"}
	}
	if list {
		known = append(known, protocol.HeaderAfter, protocol.HeaderAt)
	} else {
		known = append(known, protocol.HeaderSince, protocol.HeaderHistory)
	}
	h, err := headersOf(req, known...)
	if err != nil {
		return q, err
	}
	if q.since, err = h.revision(protocol.HeaderSince, "that of the state you already have"); err != nil {
		return q, err
	}
	if q.history, err = h.flag(protocol.HeaderHistory); err != nil {
		return q, err
	}
	if q.least, err = h.minimum(); err != nil {
		return q, err
	}
	if q.after, q.at, err = h.resumePoint(); err != nil {
		return q, err
	}
	scope := strings.TrimPrefix(strings.TrimPrefix(req.Subject(), r.subjects.KV+"."+op), ".")
	patterns, err := patternsInScope(scope, string(req.Data()))
	if err != nil {
		return q, err
	}
	if q.filter, err = fanout.UnionFilter(patterns...); err != nil {
		return q, protocol.KeyError(err)
	}
	q.patterns = strings.Join(patterns, "\n")
	if req.Headers().Get(protocol.HeaderEncoding) == string(protocol.Binary) {
		q.encoding = protocol.Binary
	}
	return q, nil
}

// patternsInScope returns the patterns of a request, which has one per line; see patternInScope.
func patternsInScope(scope, payload string) ([]string, error) {
	patterns := strings.Split(strings.TrimSuffix(payload, "\n"), "\n")
	if len(patterns) > protocol.MaxPatterns {
		return nil, &protocol.Error{Code: protocol.CodeTooLarge, Description: fmt.Sprintf("the request has %d patterns; the limit is %d; send several requests", len(patterns), protocol.MaxPatterns)}
	}
	for i, pattern := range patterns {
		if pattern == "" && len(patterns) > 1 {
			return nil, &protocol.Error{Code: protocol.CodeBadRequest, Description: fmt.Sprintf("line %d of the patterns is empty; use > to match every key", i+1)}
		}
		var err error
		if patterns[i], err = patternInScope(scope, pattern); err != nil {
			return nil, err
		}
	}
	return patterns, nil
}

// patternInScope returns the pattern of a request. The request's subject may end with a scope,
// so that permissions, which brokers grant by subject, can be limited to some keys. The pattern
// must be within that scope.
func patternInScope(scope, pattern string) (string, error) {
	scope, pattern = fanout.PlainBlanks(scope), fanout.PlainBlanks(pattern)
	if scope == "" {
		return cmp.Or(pattern, everyKey), nil
	}
	if _, err := fanout.ParseSubjectForm(scope); err != nil {
		return "", protocol.KeyError(err)
	}
	pattern = cmp.Or(pattern, scope+"."+everyKey)
	if pattern != scope && !strings.HasPrefix(pattern, scope+".") {
		return "", &protocol.Error{Code: protocol.CodeBadRequest, Description: fmt.Sprintf("the pattern is %.100q, but the subject allows only %s and the keys under it", pattern, scope)}
	}
	return pattern, nil
}

// revisionOnly reports whether the reply is a single chunk without entries.
func (q *listingRequest) revisionOnly() bool { return !q.list && q.since == nil }

func (q *listingRequest) open(b Lister, l *listings) (Listing, error) {
	switch {
	case q.after != "":
		return l.resume(b, q)
	case q.list:
		return b.List(q.filter)
	case q.revisionOnly():
		revision, err := b.Stands()
		return Listing{Revision: revision, Next: func() (protocol.Change, bool) { return protocol.Change{}, false }}, err
	case q.history:
		return historySince(b, q.filter, *q.since)
	}
	return b.Since(q.filter, *q.since)
}

func (s *Service) list(req micro.Request) { s.listing(req, "list", true) }

func (s *Service) since(req micro.Request) { s.listing(req, "since", false) }

func (s *Service) listing(req micro.Request, op string, list bool) {
	q, err := s.parseListing(req, op, list)
	if err != nil {
		s.refuse(req, err)
		return
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.stopped {
		s.refuse(req, errStopped)
		return
	}
	if !q.revisionOnly() {
		if err := s.listings.admit(); err != nil {
			s.refuse(req, err)
			return
		}
	}
	select {
	case s.reads <- read{caller: q.caller, listing: &q}:
	default:
		s.releasePlace(&q)
		s.refuse(req, s.tooManyReads())
	}
}

func (s *Service) tooManyReads() *protocol.Error {
	return &protocol.Error{Code: protocol.CodeBusy, Description: fmt.Sprintf("%d reads are in progress; retry later", cap(s.reads))}
}

// releasePlace gives back the place that the request has taken in the list of open replies, if
// it has taken one.
func (s *Service) releasePlace(q *listingRequest) {
	if !q.revisionOnly() {
		s.listings.release()
	}
}

// startListing answers a list or since request. If that may take long, it happens in a new
// goroutine. If err is not nil, the state must not be read, and err is the answer.
func (s *Service) startListing(ctx context.Context, q *listingRequest, err error) {
	switch {
	case err != nil:
		s.releasePlace(q)
		s.fail(q.caller, err)
	case q.revisionOnly():
		s.listings.answerRevision(q.caller, s.backend)
	default:
		s.wg.Go(func() {
			defer s.releasePlace(q)
			s.listings.serve(ctx, s.backend, q)
		})
	}
}

func (r *Replica) list(req micro.Request) { r.listing(req, "stale.list", true) }

func (r *Replica) since(req micro.Request) { r.listing(req, "stale.since", false) }

func (r *Replica) listing(req micro.Request, op string, list bool) {
	q, err := r.parseListing(req, op, list, protocol.HeaderMinRev)
	if err != nil {
		r.refuse(req, err)
		return
	}
	r.mu.RLock()
	defer r.mu.RUnlock()
	if r.stopped {
		r.refuse(req, errLeaving)
		return
	}
	if r.has(q.least) {
		if q.revisionOnly() {
			r.listings.answerRevision(q.caller, r.backend)
			return
		}
		if err := r.listings.admit(); err != nil {
			r.refuse(req, err)
			return
		}
		r.wg.Go(func() {
			defer r.listings.release()
			r.listings.serve(r.ctx, r.backend, &q)
		})
		return
	}
	// While the request waits for the state, it needs no place among the open replies. So many clients can
	// ask at once whether they have missed something, even if the leader is far away.
	if err := r.admitWaiting(); err != nil {
		r.refuse(req, err)
		return
	}
	r.wg.Go(func() {
		err := r.awaitState(r.ctx, q.least)
		if err == nil {
			err = r.listings.admitSoon(r.ctx)
		}
		<-r.places
		if err != nil {
			r.fail(q.caller, err)
			return
		}
		defer r.listings.release()
		r.listings.serve(r.ctx, r.backend, &q)
	})
}
