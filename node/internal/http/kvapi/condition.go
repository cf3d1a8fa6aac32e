package kvapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nuid"

	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// condition holds If-Match and If-None-Match, which refer to the revision of a key. A field is nil
// if its header is missing.
type condition struct{ match, none *tags }

// tags are the entity tags of a header. Only tags that are revisions are kept, because no other tag
// can match.
type tags struct {
	any       bool // the header is *
	revisions []uint64
	weak      string // a weak tag that was ignored because the comparison is strong; empty if there is none
}

// has reports whether a key at this revision matches one of the tags. Revision 0 stands for a key
// that does not exist.
func (t *tags) has(revision uint64) bool {
	return revision != 0 && (t.any || slices.Contains(t.revisions, revision))
}

// conditionErr returns the error for a request whose condition is false. If-Match never matches a
// weak tag, so the client would retry forever if it were told only of a conflict. t is that header,
// and may be nil.
func (t *tags) conditionErr(conflict string) error {
	if t != nil && t.weak != "" {
		conflict = fmt.Sprintf("If-Match contains the weak ETag W/%s, which never matches; a proxy that compresses responses may have added the W/, so send If-Match: %[1]s instead (%s)", t.weak, conflict)
	}
	return &protocol.Error{Code: http.StatusPreconditionFailed, Description: conflict}
}

func (c condition) holds(revision uint64) bool {
	return (c.match == nil || c.match.has(revision)) && (c.none == nil || !c.none.has(revision))
}

// never is a revision that no key has.
const never = ^uint64(0)

// revision converts the condition to the revision that the key must have: 0 if it must not exist,
// and nil if there is no condition. one is false if the condition can hold at several revisions.
func (c condition) revision() (only *uint64, one bool) {
	switch {
	case c.match == nil && c.none == nil:
		return nil, true
	case c.match == nil && c.none.any:
		return new(uint64), true
	case c.match != nil && c.none == nil && !c.match.any && len(c.match.revisions) == 1:
		return &c.match.revisions[0], true
	}
	return nil, false
}

func conditionOf(r *http.Request) (c condition, err error) {
	if c.match, err = tagsOf(r, "If-Match", false); err == nil {
		c.none, err = tagsOf(r, "If-None-Match", true)
	}
	return c, err
}

// tagsOf parses a list of entity tags. weakly lets weak tags match, which RFC 9110 specifies for
// If-None-Match but not for If-Match.
func tagsOf(r *http.Request, header string, weakly bool) (*tags, error) {
	values := r.Header.Values(header)
	if len(values) == 0 {
		return nil, nil
	}
	// A header without a tag is a condition that no revision matches. Otherwise a script with an
	// empty ETag variable would overwrite the writes of others.
	text := strings.Join(values, ",")
	t := &tags{}
	for rest := strings.TrimLeft(text, " \t,"); rest != ""; rest = strings.TrimLeft(rest, " \t,") {
		tag, weak := strings.CutPrefix(rest, "W/")
		var ok bool
		if tag, ok = strings.CutPrefix(tag, `"`); ok {
			tag, rest, ok = strings.Cut(tag, `"`)
		} else { // people also write the revision without quotes
			tag, rest, _ = strings.Cut(tag, ",")
			tag = strings.TrimRight(tag, " \t")
			t.any = t.any || tag == "*"
			_, err := strconv.ParseUint(tag, 10, 64)
			ok = !weak && (err == nil || tag == "*")
		}
		if !ok {
			return nil, badRequestf("%s is %.100s; use the ETag of a value, such as %s, or *", header, text, etag(7))
		}
		revision, err := strconv.ParseUint(tag, 10, 64)
		switch {
		case err != nil || revision == 0: // no value has such a tag
		case weak && !weakly:
			t.weak = etag(revision)
		default:
			t.revisions = append(t.revisions, revision)
		}
	}
	return t, nil
}

// ErrReused is returned by [Store.Write] if an earlier, different write had the same request ID.
var ErrReused = errors.New("kvapi: the request ID was used for another write")

// errEarlier is the outcome of a write whose earlier attempt read another revision of the key. That
// attempt may have reached a leader that failed before it could respond.
var errEarlier error = &protocol.Error{Code: protocol.CodeUnknown, Description: "an earlier attempt of this request may have changed the key, or may still do so; use a single ETag in If-Match for writes that you retry"}

// writeIf returns a function that writes under a condition that can hold at several revisions. It
// reads the key's revision, and writes on condition that the key still has it.
//
// If the outcome of an attempt is unknown, the caller retries with the same ID. If an attempt was
// rejected because the key changed in between, the next one reads again. It needs a new ID, because
// the rejection is stored as the outcome of the first one. For the same reason, a retry by the
// client has no further effect.
func (h *Handler) writeIf(w service.Write, c condition) func(context.Context) (uint64, error) {
	o := &w.Operation
	o.IfRevision = nil
	return func(ctx context.Context) (uint64, error) {
		for {
			if o.IfRevision == nil {
				e, err := h.getAt(ctx, o.Key, nil, false)
				if err != nil && !errors.Is(err, &protocol.Error{Code: protocol.CodeNotFound}) {
					return 0, err
				}
				at := e.Revision
				if !c.holds(at) {
					// Let the state machine reject the write, because only it knows whether this is
					// a retry of one that succeeded.
					at = never
				}
				o.IfRevision = &at
			}
			revision, err := h.apply(ctx, w)
			if errors.Is(err, ErrReused) {
				return 0, errEarlier
			}
			if !errors.Is(err, &protocol.Error{Code: protocol.CodeConflict}) || *o.IfRevision == never {
				return revision, err
			}
			o.IfRevision, w.RequestID = nil, nuid.Next()
		}
	}
}
