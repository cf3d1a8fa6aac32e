package protocol

import (
	"cmp"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/kverr"
)

// Code identifies why a request failed. Over NATS it is the value of the header
// Nats-Service-Error-Code, over HTTP the status.
type Code int

// Codes of failed requests. A request that failed has changed nothing, with two exceptions. After
// CodeUnknown the write may have taken effect, and likewise after CodeUnavailable, because the next
// leader may have received the same request.
const (
	CodeBadRequest  Code = 400 // malformed key, header or value; do not retry
	CodeNotFound    Code = 404 // the key does not exist
	CodeConflict    Code = 409 // the key is not at the revision in Kv-If-Rev
	CodeGone        Code = 410 // the changes since Kv-Since are no longer known; request a list
	CodeTooLarge    Code = 413 // the key or value is too large
	CodeLate        Code = 428 // the attempt is outside its window; clients retry, so no caller sees this
	CodeBusy        Code = 429 // too many requests are in flight; retry later
	CodeInternal    Code = 500 // a defect; the node's log has details
	CodeOldMember   Code = 501 // the cluster's log format lacks the request; upgrade all nodes
	CodeUnavailable Code = 503 // this node is not the leader, or there is none; retry
	CodeUnknown     Code = 504 // leadership was lost during the write, or a disk failed; read to learn whether it took effect

	CodeQuotaExceeded Code = 507 // the write would grow the store beyond --max-data-bytes; delete keys or raise the limit
)

// Error is the error of a failed request. [errors.Is] matches it with every [Error] that has the
// same code, and with the sentinel error of package nats for that code, such as ErrNotFound.
type Error struct {
	Code        Code
	Description string // one line that says what is wrong and what to do
}

// Error returns the code and the description.
func (e *Error) Error() string { return strconv.Itoa(int(e.Code)) + ": " + e.Description }

// Is implements the matching for [errors.Is].
func (e *Error) Is(target error) bool {
	if t, ok := target.(*Error); ok {
		return t.Code == e.Code
	}
	is := codes[e.Code].is
	return is != nil && errors.Is(is, target)
}

// codes maps each code to its name and the sentinel error that it matches. Some codes are used only
// over HTTP.
var codes = map[Code]struct {
	name string
	is   error
}{
	CodeBadRequest:  {"bad_request", nil},
	CodeNotFound:    {"not_found", kverr.ErrNotFound},
	CodeConflict:    {"conflict", kverr.ErrConflict},
	CodeGone:        {"gone", kverr.ErrGone},
	CodeTooLarge:    {"too_large", kverr.ErrTooLarge},
	CodeLate:        {"late", nil},
	CodeBusy:        {"busy", nil},
	CodeOldMember:   {"old_member", nil},
	CodeUnavailable: {"unavailable", kverr.ErrUnavailable},
	CodeUnknown:     {"unknown_outcome", kverr.ErrUnknown},

	CodeQuotaExceeded: {"quota_exceeded", kverr.ErrQuotaExceeded},

	http.StatusForbidden:            {"forbidden", nil},
	http.StatusMethodNotAllowed:     {"bad_method", nil},
	http.StatusMisdirectedRequest:   {"elsewhere", nil},
	http.StatusPreconditionFailed:   {"conflict", nil},
	http.StatusUnsupportedMediaType: {"encoded", nil},
}

// Name returns the name of the code in responses over HTTP, such as not_found.
func (c Code) Name() string { return cmp.Or(codes[c].name, "internal") }

// KeyError turns an error of [fanout.CheckKey] or [fanout.ParseSubjectForm] into the [Error] of
// the request: CodeTooLarge for a key that is too long, CodeBadRequest for any other.
func KeyError(err error) *Error {
	description := strings.TrimPrefix(err.Error(), "fanout: ")
	if errors.Is(err, fanout.ErrKeyTooLong) {
		return &Error{CodeTooLarge, description}
	}
	return &Error{CodeBadRequest, description}
}

// GoneError is the [CodeGone] error of a since request whose revision is too old. The client must
// request a list, and can then request the changes since the list's revision.
//
// A read from the history returns it only for a revision that a restore has discarded. Oldest is
// then the restore's revision.
type GoneError struct {
	Description string    // as in an [Error]
	Oldest      uint64    // lowest revision that a since request may specify: [HeaderOldest]
	Restored    time.Time // of the last restore, or zero: [HeaderRestored]
}

// Error returns the code and the description.
func (e *GoneError) Error() string { return e.Unwrap().Error() }

// Unwrap returns the error as an [Error].
func (e *GoneError) Unwrap() error { return &Error{CodeGone, e.Description} }

// ConflictError is the error of a write whose condition is false, with [CodeConflict].
type ConflictError struct {
	Description string // as in an [Error]
	// Revision is the key's current revision, or 0 if it does not exist: [HeaderPresentRev]. After
	// a batch it is that of the first key whose condition is false.
	Revision uint64
}

// Error returns the code and the description.
func (e *ConflictError) Error() string { return e.Unwrap().Error() }

// Unwrap returns the error as an [Error].
func (e *ConflictError) Unwrap() error { return &Error{CodeConflict, e.Description} }
