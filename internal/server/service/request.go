package service

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/keyhistory"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// requestHeaders is the common prefix of all request headers.
const requestHeaders = "Kv-"

// headers are the headers of a request, and must not be modified. The supported ones have their
// names as they are written in package protocol.
type headers map[string][]string

// headersOf returns a request's known headers, ignoring the case of their names. It rejects a
// request whose headers cannot be parsed, or that has an unknown header on which the client may
// rely, because a condition could otherwise be ignored.
func headersOf(req *nats.Msg, known ...string) (headers, error) {
	if brokenHeaders(req) {
		return nil, &protocol.Error{Code: protocol.CodeBadRequest, Description: "the headers cannot be parsed; write one per line as a name, a colon, a space and a value"}
	}
	respelled := false
	for name := range req.Header {
		switch {
		case name == protocol.HeaderAuthor, name == protocol.HeaderWindow, slices.Contains(known, name):
		case slices.ContainsFunc(known, func(k string) bool { return strings.EqualFold(name, k) }):
			respelled = true
		default:
			if err := checkUnknownHeader(name, known); err != nil {
				return nil, err
			}
		}
	}
	if !respelled { // the usual case needs no copy
		return headers(req.Header), nil
	}
	h := make(headers)
	for _, name := range known {
		h[name] = valuesOf(req, name)
	}
	return h, nil
}

// read passes the value of a header to parse, if the header is present. Parse reports whether
// the value is valid. Want describes a valid value for the error message.
func (h headers) read(name, want string, parse func(value string) bool) error {
	values := h[name]
	if len(values) == 0 || len(values) == 1 && parse(values[0]) {
		return nil
	}
	return &protocol.Error{Code: protocol.CodeBadRequest, Description: fmt.Sprintf("header %s is %q; send one %s", name, strings.Join(values, ", "), want)}
}

// revision returns the revision in a header, or nil if the header is missing. Hint describes the
// revision for the error message.
func (h headers) revision(name, hint string) (revision *uint64, err error) {
	if h[name] == nil { // the description below is allocated
		return nil, nil
	}
	err = h.read(name, "revision, "+hint, func(value string) bool {
		r, err := strconv.ParseUint(value, 10, 64)
		revision = &r
		return err == nil
	})
	return revision, err
}

// flag reports whether a header is present. Its only valid value is "true".
func (h headers) flag(name string) (bool, error) {
	err := h.read(name, "value, true", func(value string) bool { return value == "true" })
	return h[name] != nil, err
}

// valuesOf returns the values of a request's header, ignoring the case of its name.
func valuesOf(req *nats.Msg, header string) (values []string) {
	for name, more := range req.Header {
		switch {
		case len(name) != len(header) || !strings.EqualFold(name, header):
		case values == nil:
			values = more
		default:
			values = slices.Concat(values, more)
		}
	}
	return values
}

// author returns the author that a request claims, with its message. The store checks the message.
func (h headers) author(req *nats.Msg) (keyhistory.Author, error) {
	author, err := protocol.ParseAuthor(valuesOf(req, protocol.HeaderAuthor))
	if err == nil {
		err = h.read(protocol.HeaderMessage, "message", func(value string) bool {
			author.Message = value
			return true
		})
	}
	return author, err
}

// minimum is the state that a stale read needs, from the header Kv-Min-Rev.
type minimum struct {
	revision uint64
	current  bool // the state must include every write that was acknowledged before
}

func (h headers) minimum() (m minimum, err error) {
	if slices.Equal(h[protocol.HeaderMinRev], []string{protocol.Current}) {
		return minimum{current: true}, nil
	}
	revision, err := h.revision(protocol.HeaderMinRev, "for example that of your last write, or "+protocol.Current)
	if revision != nil {
		m.revision = *revision
	}
	return m, err
}

// parseWrite completes o with the request's subject, headers and data. known lists the headers that
// are valid for o.
func (r *responder) parseWrite(req *nats.Msg, o *protocol.Operation, known []string) (requestID string, err error) {
	if o.Key, err = r.key(req, o.Name()); err != nil {
		return "", err
	}
	h, err := headersOf(req, known...)
	if err != nil {
		return "", err
	}
	if o.IfRevision, err = h.revision(protocol.HeaderIfRev, "0 for a key that must not exist"); err != nil {
		return "", err
	}
	if slices.Equal(h[protocol.HeaderPurge], []string{protocol.PurgeHistory}) {
		o.Kind, o.Delete = protocol.OpPurgeHistory, false
	} else if o.Purge, err = h.flag(protocol.HeaderPurge); err != nil {
		return "", err
	}
	var parts form.Fields
	err = cmp.Or(
		h.read(protocol.HeaderSetType, "of string, json or none", func(value string) bool { return parts.Type.UnmarshalText([]byte(value)) == nil }),
		h.read(protocol.HeaderSetSpelling, "spelling that you have read, or omit it", func(value string) bool { return parts.Spelling.UnmarshalText([]byte(value)) == nil }),
		h.read(protocol.HeaderSetPlace, "place that you have read, or omit it", func(value string) bool { return parts.Place.UnmarshalText([]byte(value)) == nil }),
	)
	if err != nil {
		return "", err
	}
	err = h.read(protocol.HeaderTTL, protocol.TTLForm, func(value string) (ok bool) {
		o.TTL, ok = protocol.ParseTTL(value)
		return ok
	})
	if err != nil {
		return "", err
	}
	if parts.Blank, err = h.flag(protocol.HeaderSetBlank); err != nil {
		return "", err
	}
	o.Form = parts.Form()
	if o.KeepTTL, err = h.flag(protocol.HeaderKeepTTL); err != nil {
		return "", err
	}
	if err := o.CheckKeepTTL(); err != nil {
		return "", err
	}
	if o.Author, err = h.author(req); err != nil {
		return "", err
	}
	if o.HasValue() {
		o.Value = req.Data
	}
	return h.requestID()
}

func (r *responder) parseBatch(req *nats.Msg) (operations []protocol.Operation, requestID string, err error) {
	h, err := headersOf(req, protocol.HeaderRequestID, protocol.HeaderMessage)
	if err != nil {
		return nil, "", err
	}
	if requestID, err = h.requestID(); err != nil {
		return nil, "", err
	}
	author, err := h.author(req)
	if err != nil {
		return nil, "", err
	}
	if operations, err = protocol.DecodeBatch(req.Data); err != nil {
		return nil, "", err
	}
	for i := range operations {
		operations[i].Author = author
	}
	return operations, requestID, r.subjects.CheckBatchScope(req.Subject, operations)
}

// requestID returns the request ID, or "" if there is none. The store checks its length.
func (h headers) requestID() (id string, err error) {
	err = h.read(protocol.HeaderRequestID, "ID, and reuse it when you retry the request", func(value string) bool {
		id = value
		return value != ""
	})
	return id, err
}

// streamHeaders are the headers that instruct a JetStream stream, each with its equivalent here, if
// any. Other NATS headers are accepted: client libraries add some automatically (Nats-Msg-Id,
// tracing), and others only describe a message's origin.
var streamHeaders = []struct{ prefix, here string }{
	{"Nats-TTL", protocol.HeaderTTL},
	{"Nats-Expected-", protocol.HeaderIfRev},
	{"Nats-Rollup", ""},
	{"Nats-Incr", ""},
	{"Nats-Schedule", ""},
	{"Nats-Batch-", ""},
}

// checkUnknownHeader returns an error if a client may rely on a header that the operation does not
// support: a JetStream header, or a misspelled one of ours. known lists the supported headers.
func checkUnknownHeader(name string, known []string) error {
	for _, s := range streamHeaders {
		if !hasPrefixFold(name, s.prefix) {
			continue
		}
		advice := "omit it"
		if slices.Contains(known, s.here) {
			advice = "use " + s.here
		}
		return &protocol.Error{Code: protocol.CodeBadRequest, Description: fmt.Sprintf("header %q is for JetStream and has no effect here; %s", name, advice)}
	}
	if !looksLikeOurs(name) {
		return nil
	}
	advice := "omit it"
	if len(known) > 0 {
		advice = "it accepts " + strings.Join(known, ", ")
	}
	return &protocol.Error{Code: protocol.CodeBadRequest, Description: fmt.Sprintf("header %q is not supported by this operation; %s", name, advice)}
}

// looksLikeOurs reports whether a header was probably meant for this service. That is the case
// if its letters begin with "kv", with any other characters between them, or if they are those
// of Kv-If-Rev or Kv-TTL without the prefix.
func looksLikeOurs(name string) bool {
	letters := lettersOf(name)
	if hasPrefixFold(name, requestHeaders) || strings.HasPrefix(letters, "kv") && letters != "kv" {
		return true
	}
	return letters != "" && (letters == lettersOf(protocol.HeaderIfRev)[len("kv"):] || letters == lettersOf(protocol.HeaderTTL)[len("kv"):])
}

// hasPrefixFold reports whether name begins with prefix, ignoring case and leading white space.
func hasPrefixFold(name, prefix string) bool {
	name = strings.TrimSpace(name)
	return len(name) >= len(prefix) && strings.EqualFold(name[:len(prefix)], prefix)
}

// lettersOf returns the ASCII letters of name, in lower case.
func lettersOf(name string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case 'a' <= r && r <= 'z':
			return r
		case 'A' <= r && r <= 'Z':
			return r - 'A' + 'a'
		}
		return -1
	}, name)
}

// The client library trims the spaces before a header's value, so a request's header block can be
// larger than the parsed headers even if none is missing. A difference of tolerance bytes is
// accepted, because the shortest header that an empty line could hide, "Kv-TTL:1" and a line feed,
// is larger. Conversely, each parsed line may have been perLine bytes shorter than assumed, if it
// had no space and no carriage return.
//
// A hidden line therefore goes unnoticed if many lines before it are that short, or if the first
// line has a status. No known client library sends such a request by mistake: those for Go, C,
// Python and Rust write the space and the carriage return, and the Java one rejects line feeds in
// values.
const tolerance, perLine = 8, 2

// brokenHeaders reports whether some of a request's headers could not be parsed.
//
// If a header line is malformed, the client library delivers the message without headers, and after
// an empty line it drops the remaining headers. Either way, a write would be applied without its
// condition. Only the message's size reveals this.
func brokenHeaders(m *nats.Msg) bool {
	h := m.Header
	block := m.Size() - len(m.Subject) - len(m.Reply) - len(m.Data)
	if h == nil {
		return block > 0
	}
	more := tolerance
	for name, values := range h {
		for _, value := range values {
			block -= len(name) + len(": ") + len(value) + len("\r\n")
			more -= perLine
		}
	}
	return block > len("NATS/1.0\r\n\r\n")+max(more, 0)
}

// resumePoint returns the last key that the client has received and the revision of the
// interrupted list. Without the headers for that it returns an empty key.
func (h headers) resumePoint() (after string, at uint64, err error) {
	err = h.read(protocol.HeaderAfter, "percent-encoded key, the last one you received", func(value string) bool {
		var err error
		after, err = url.PathUnescape(value)
		return err == nil && fanout.CheckKey(after) == nil
	})
	if err != nil {
		return "", 0, err
	}
	revision, err := h.revision(protocol.HeaderAt, "that of the list you are resuming")
	if revision != nil {
		at = *revision
	}
	if err == nil && revision != nil && after == "" {
		err = &protocol.Error{Code: protocol.CodeBadRequest, Description: protocol.HeaderAt + " is set without " + protocol.HeaderAfter + "; set both or neither"}
	}
	return after, at, err
}

const everyKey = ">"

// listingRequest is a list or since request.
type listingRequest struct {
	caller
	patterns string // those of filter, one per line
	filter   fanout.Filter
	encoding protocol.Encoding // Text or Binary
	list     bool              // a list request, not a since request
	since    *uint64           // revision of a since request; nil if the client asks only for the revision of the state
	history  bool              // of a since request: reply from the history
	past     *uint64           // with history: reply with the state that the changed keys had at this revision
	replay   bool              // of a since request: reply with every event, from the ring
	prev     bool              // of a replay: add the previous values
	withTTL  bool              // see [protocol.HeaderWithTTL]
	noValues bool              // see [protocol.HeaderNoValues]
	least    minimum           // the state that a replica needs before it replies
	wait     time.Duration     // how long the request may be queued at a replica; 0 if the client did not specify it
	after    string            // of a resumed list: the last key that the client has received
	at       uint64            // of a resumed list: its revision

	timeline *protocol.TimelineQuery // of a since request for a timeline; otherwise nil

	trial bool // [listings.admit] has reserved a trial instead of a slot
}

var errNoReply = &protocol.Error{Code: protocol.CodeBadRequest, Description: "the request has no reply subject; set one"}

// parseListing parses a list request, or a since request if list is false. known lists the headers
// that are valid in addition to the common ones.
func (r *responder) parseListing(req *nats.Msg, op string, list bool, known ...string) (q listingRequest, err error) {
	q = listingRequest{caller: callerOf(req), list: list}
	if q.reply == "" {
		return q, errNoReply
	}
	if list {
		known = append(known, protocol.HeaderAfter, protocol.HeaderAt)
	} else {
		known = append(known, protocol.HeaderSince, protocol.HeaderHistory, protocol.HeaderAtRev, protocol.HeaderTimeline, protocol.HeaderReplay, protocol.HeaderFollow, protocol.HeaderWithPrev)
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
	if q.past, err = h.revision(protocol.HeaderAtRev, "normally the same as in "+protocol.HeaderSince); err != nil {
		return q, err
	}
	if q.past != nil && (q.since == nil || !q.history) {
		why := fmt.Sprintf("header %s needs %s and %s", protocol.HeaderAtRev, protocol.HeaderSince, protocol.HeaderHistory)
		return q, &protocol.Error{Code: protocol.CodeBadRequest, Description: why}
	}
	if q.replay, err = h.flag(protocol.HeaderReplay); err != nil {
		return q, err
	}
	if q.withTTL, err = h.flag(protocol.HeaderWithTTL); err != nil {
		return q, err
	}
	if q.timeline, err = h.timeline(); err != nil {
		return q, err
	}
	if q.replay && (q.since == nil || q.history || q.timeline != nil) {
		why := fmt.Sprintf("header %s needs %s, and excludes %s and %s", protocol.HeaderReplay, protocol.HeaderSince, protocol.HeaderHistory, protocol.HeaderTimeline)
		return q, &protocol.Error{Code: protocol.CodeBadRequest, Description: why}
	}
	if q.least, err = h.minimum(); err != nil {
		return q, err
	}
	if q.after, q.at, err = h.resumePoint(); err != nil {
		return q, err
	}
	patterns, err := r.patternsOf(req, op)
	if err != nil {
		return q, err
	}
	if q.filter, err = fanout.UnionFilter(patterns...); err != nil {
		return q, protocol.KeyError(err)
	}
	q.patterns = strings.Join(patterns, "\n")
	if req.Header.Get(protocol.HeaderEncoding) == string(protocol.Binary) {
		q.encoding = protocol.Binary
	}
	if q.prev, err = h.flag(protocol.HeaderWithPrev); err != nil {
		return q, err
	}
	if q.prev && (!q.replay || q.encoding != protocol.Binary) {
		return q, &protocol.Error{Code: protocol.CodeBadRequest, Description: "header " + protocol.HeaderWithPrev + " needs " + protocol.HeaderFollow + "; add a time such as 5s"}
	}
	q.noValues = req.Header.Get(protocol.HeaderNoValues) == "true"
	if text := req.Header.Get(protocol.HeaderWait); text != "" {
		if q.wait, err = time.ParseDuration(text); err != nil || q.wait <= 0 {
			why := fmt.Sprintf("header %s is %.100q; send a positive duration such as 5s", protocol.HeaderWait, text)
			return q, &protocol.Error{Code: protocol.CodeBadRequest, Description: why}
		}
		q.wait = min(q.wait, protocol.MaxWait)
	}
	return q, nil
}

// patternsOf returns the patterns of a request for an operation such as stale.list.
func (r *responder) patternsOf(req *nats.Msg, op string) ([]string, error) {
	scope := strings.TrimPrefix(strings.TrimPrefix(req.Subject, r.subjects.KV+"."+op), ".")
	return PatternsInScope(scope, string(req.Data))
}

// PatternsInScope returns the patterns of a request, which has one per line; see patternInScope.
func PatternsInScope(scope, payload string) ([]string, error) {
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

// patternInScope returns a request's pattern. NATS grants permissions by subject, so the subject
// may end with a scope that limits the request to some keys. The pattern must be within that scope.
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
func (q *listingRequest) revisionOnly() bool { return !q.list && q.since == nil && q.timeline == nil }
