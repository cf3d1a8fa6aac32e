package fsm

import (
	"errors"
	"fmt"

	"github.com/watchcast/watchcast/internal/kv/kverr"
)

// Errors to compare with [errors.Is]. Every error of this package wraps exactly one of them, or
// [fanout.ErrBadKey], or [fanout.ErrBadOption].
var (
	// ErrNotFound means that the key does not exist. The error is a [*NotFoundError].
	ErrNotFound = kverr.Alias("fsm: not found", kverr.ErrNotFound)
	// ErrConflict means that the key does not have the revision that Command.IfRevision requires.
	// The error is a [*ConflictError], except for a [CommandUnchanged], which has no single key.
	ErrConflict = kverr.Alias("fsm: conflict", kverr.ErrConflict)
	// ErrValueTooLarge rejects a value of more than Cluster.MaxValueBytes.
	ErrValueTooLarge = kverr.New("fsm: value too large", kverr.ErrTooLarge)
	// ErrBadBatch rejects a batch that is empty, is too large, repeats a key, or sets a field on
	// the batch that belongs on its operations, or the reverse.
	ErrBadBatch = errors.New("fsm: bad batch")
	// ErrBadTTL rejects a TTL below 0 or above MaxTTL.
	ErrBadTTL = errors.New("fsm: bad TTL")
	// ErrBadRequestID rejects a request ID that is longer than MaxRequestIDBytes.
	ErrBadRequestID = errors.New("fsm: bad request ID")
	// ErrRequestReused rejects a request ID that was already used for a different command.
	ErrRequestReused = errors.New("fsm: request ID was used for another request")
	// ErrOldFormat rejects a command that requires a newer log format than the cluster's; see
	// [LatestFormat].
	ErrOldFormat = errors.New("fsm: the command needs a newer format")
	// ErrStaleStamp rejects a command whose stamp is from another term than its log entry. The
	// clock of that term's leader is no longer valid, so the command must be proposed again.
	ErrStaleStamp = errors.New("fsm: stamp from another term")
	// ErrBadCommand rejects data that is not a command, or has a version, operation or field that
	// this version does not support.
	ErrBadCommand = errors.New("fsm: bad command")
	// ErrCorruptSnapshot rejects a snapshot that is corrupt or incomplete, or has an unknown
	// format.
	ErrCorruptSnapshot = errors.New("fsm: corrupt snapshot")
	// errNotInitialized rejects a change before the cluster's Init command.
	errNotInitialized = errors.New("fsm: cluster is not initialized")
)

// ConflictError is the [ErrConflict] of a key.
type ConflictError struct {
	Key string
	// Revision is the key's current revision, or 0 if it does not exist.
	Revision uint64
}

// Error returns the key and its current revision.
func (e *ConflictError) Error() string {
	if e.Revision == 0 {
		return fmt.Sprintf("%v: key %q does not exist", ErrConflict, e.Key)
	}
	return fmt.Sprintf("%v: key %q is at revision %d", ErrConflict, e.Key, e.Revision)
}

// Unwrap returns [ErrConflict].
func (e *ConflictError) Unwrap() error { return ErrConflict }

// NotFoundError is the [ErrNotFound] of a key.
type NotFoundError struct{ Key string }

// Error returns a message with the key.
func (e *NotFoundError) Error() string {
	return fmt.Sprintf("%v: there is no key %q", ErrNotFound, e.Key)
}

// Unwrap returns [ErrNotFound].
func (e *NotFoundError) Unwrap() error { return ErrNotFound }
