package service

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/nats/protocol"
)

// requestHeaders is the common prefix of all request headers.
const requestHeaders = "Kv-"

// headers are the supported headers of a request. The keys are the names as they are written in
// package protocol.
type headers map[string][]string

// headersOf returns those headers of a request that are known, comparing names without case. It
// refuses a request whose headers could not be parsed, and one with an unknown header that the
// client may rely on: otherwise a condition could be ignored.
func headersOf(req micro.Request, known ...string) (headers, error) {
	if brokenHeaders(req) {
		return nil, &protocol.Error{Code: protocol.CodeBadRequest, Description: "the headers cannot be parsed; write one per line as a name, a colon, a space and a value"}
	}
	var h headers
	for name, values := range req.Headers() {
		i := slices.IndexFunc(known, func(k string) bool { return strings.EqualFold(name, k) })
		if i >= 0 {
			if h == nil {
				h = make(headers)
			}
			h[known[i]] = append(h[known[i]], values...)
			continue
		}
		if name == protocol.HeaderAuthor { // most writes have it, and the check below allocates
			continue
		}
		if err := checkUnknownHeader(name, known); err != nil {
			return nil, err
		}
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

// authorOf returns the author that a request claims.
func authorOf(req micro.Request) (protocol.Author, error) {
	var values []string
	for name, more := range req.Headers() {
		if strings.EqualFold(name, protocol.HeaderAuthor) {
			values = append(values, more...)
		}
	}
	return protocol.ParseAuthor(values)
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

// operation returns a write with the condition and time to live from the headers. The caller
// adds key and value.
func (h headers) operation() (o protocol.Operation, err error) {
	if o.IfRevision, err = h.revision(protocol.HeaderIfRev, "0 for a key that must not exist"); err != nil {
		return protocol.Operation{}, err
	}
	if o.Purge, err = h.flag(protocol.HeaderPurge); err != nil {
		return protocol.Operation{}, err
	}
	err = h.read(protocol.HeaderTTL, protocol.TTLForm, func(value string) (ok bool) {
		o.TTL, ok = protocol.ParseTTL(value)
		return ok
	})
	return o, err
}

// requestID returns the request id, or "" if there is none. The backend checks its length.
func (h headers) requestID() (id string, err error) {
	err = h.read(protocol.HeaderRequestID, "ID, and reuse it when you retry the request", func(value string) bool {
		id = value
		return value != ""
	})
	return id, err
}
