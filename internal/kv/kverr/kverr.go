// Package kverr defines the errors of reads and writes that the state machine, the node and the
// NATS client share. Package nats exports them.
package kverr

import "errors"

// Package nats documents what these errors mean for a caller.
var (
	ErrNotFound    = newOutcome("watchcast: the key does not exist")
	ErrConflict    = newOutcome("watchcast: the key is not at the revision that the write requires")
	ErrGone        = errors.New("watchcast: the changes since that revision are no longer known")
	ErrTooLarge    = errors.New("watchcast: the key or value is too large")
	ErrUnavailable = errors.New("watchcast: no leader responded")
	ErrUnknown     = newOutcome("watchcast: the write may or may not have taken effect")

	ErrQuotaExceeded = newOutcome("watchcast: the store is full")
)

// ErrPrefixFull means that a write would grow a prefix beyond its own quota.
var ErrPrefixFull = New("fsm: the prefix is full", ErrQuotaExceeded)

// UnknownAdvice ends the message of a write with an unknown outcome.
const UnknownAdvice = "a read may not show the write, which can still take effect later; a retry is safe only if every attempt has the same condition or request ID, and the cluster remembers an ID for at most five minutes"

// Discarded wraps the error for a revision that a restore has discarded.
type Discarded struct {
	Err      error
	Restored uint64 // the revision of that restore
}

func (e *Discarded) Error() string { return e.Err.Error() }
func (e *Discarded) Unwrap() error { return e.Err }

// ErrRemoved is the error of an embedded node that is no longer a member, and so will not get the
// current keys.
var ErrRemoved = errors.New("node: this node was removed from its cluster; stop it; to rejoin, add it (watchcast add) and restart it, or start it with a new data directory and --join")

// New returns an error with the given text that [errors.Is] matches with is.
func New(text string, is error) error { return &named{text, is} }

type named struct {
	text string
	is   error
}

func (e *named) Error() string { return e.text }
func (e *named) Unwrap() error { return e.is }

// Alias returns another name for [ErrNotFound], [ErrConflict], [ErrUnknown] or [ErrQuotaExceeded],
// with its own text. Unlike with [New], [errors.Is] matches in both directions, so a check keeps
// working when code moves from a node to a client.
func Alias(text string, of error) error { return &alias{named{text, of}} }

type alias struct{ named }

// outcome is an error that matches its aliases.
type outcome struct{ text string }

func newOutcome(text string) error { return &outcome{text} }

func (e *outcome) Error() string { return e.text }

func (e *outcome) Is(target error) bool {
	a, ok := target.(*alias)
	return ok && a.is == error(e)
}

// Separate is the error of a log entry whose writes fail separately, if any of them has failed.
type Separate struct {
	Errs []error // one for each write; nil if it has succeeded
}

func (e *Separate) Error() string { return errors.Join(e.Errs...).Error() }
