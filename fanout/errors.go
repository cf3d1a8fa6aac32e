package fanout

import (
	"errors"
	"fmt"

	"github.com/watchcast/watchcast/internal/kv/kverr"
)

// Errors to compare with [errors.Is]. Every error of this package wraps one of them or a
// [*CompactedError], or originates with the caller: the cause of a context, or what
// RegistryOptions.Snapshot returned.
var (
	// ErrNotFound means that a key of a [Bus] does not exist. It is the same as in package nats.
	ErrNotFound = kverr.ErrNotFound
	// ErrConflict means that a key of a [Bus] does not have the revision that
	// [Bus.CompareAndSet] requires. It is the same as in package nats.
	ErrConflict = kverr.ErrConflict
	// ErrClosed means that a watcher or its dispatcher was stopped.
	ErrClosed = errors.New("fanout: closed")
	// ErrLagged means that a watcher with the policy [Cancel] lost events.
	ErrLagged = errors.New("fanout: lagged")
	// ErrSnapshot means that RegistryOptions.Snapshot or a function of a watcher's [Snapshot]
	// panicked. It wraps a [*PanicError].
	ErrSnapshot = errors.New("fanout: the snapshot failed")
	// ErrWithinSnapshot is returned by [Watcher.Next] if a function of a [Snapshot] calls it and it
	// would have to wait for a snapshot that is being read, usually the same one.
	ErrWithinSnapshot = errors.New("fanout: called within a snapshot")
	// ErrTooManyWatchers means that a watch would exceed RegistryOptions.MaxWatchers.
	ErrTooManyWatchers = errors.New("fanout: too many watchers")
	// ErrBadKey means that a key is empty or too long.
	ErrBadKey = errors.New("fanout: bad key")
	// ErrKeyTooLong means that a key exceeds [MaxKeyBytes]. It wraps ErrBadKey.
	ErrKeyTooLong = kverr.New(ErrBadKey.Error()+": too long", errors.Join(ErrBadKey, kverr.ErrTooLarge))
	// ErrBadPattern means that a pattern is malformed.
	ErrBadPattern = errors.New("fanout: bad pattern")
	// ErrBadOption means that an option is out of range or conflicts with another. The message
	// identifies the option.
	ErrBadOption = errors.New("fanout: bad option")
)

// OptionError is returned for an option that is out of range. It wraps [ErrBadOption].
type OptionError struct {
	Option string // such as "RingOptions.Slots" or "WithBuffer"
	Reason string // what is wrong, and which values are allowed
}

// Error returns the option and the reason.
func (e *OptionError) Error() string { return ErrBadOption.Error() + ": " + e.Option + " " + e.Reason }

// Unwrap returns [ErrBadOption].
func (e *OptionError) Unwrap() error { return ErrBadOption }

func badOption(option, format string, args ...any) error {
	return &OptionError{option, fmt.Sprintf(format, args...)}
}

// PanicError describes a panic in a function that the caller provided.
type PanicError struct {
	Value any    // the value passed to panic
	Stack []byte // the result of [debug.Stack]
}

// Error returns the value of the panic, without the stack.
func (e *PanicError) Error() string { return fmt.Sprintf("panic: %v", e.Value) }

// CompactedError is returned for [FromRevision] if the ring has evicted events that the watch
// needs, and a node's history lacks them too. Read the current state and watch from its revision,
// or use [WithInitial].
type CompactedError struct {
	Revision uint64 // the requested revision
	Oldest   uint64 // the lowest revision that the ring can start any watch from
}

// Error returns the requested revision and the oldest available one.
func (e *CompactedError) Error() string {
	return fmt.Sprintf("fanout: revision %d is compacted; the oldest revision to start from is %d", e.Revision, e.Oldest)
}
