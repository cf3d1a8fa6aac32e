// Package kverr defines the errors of reads and writes that the state machine, the node and the
// NATS client share. Package nats exports them.
package kverr

import "errors"

// Package nats documents what these errors mean for a caller.
var (
	ErrNotFound    = errors.New("watchcast: the key does not exist")
	ErrConflict    = errors.New("watchcast: the key is not at the revision that the write requires")
	ErrGone        = errors.New("watchcast: the changes since that revision are no longer known")
	ErrTooLarge    = errors.New("watchcast: the key or value is too large")
	ErrUnavailable = errors.New("watchcast: no leader responded")
	ErrUnknown     = errors.New("watchcast: the write may or may not have taken effect")

	ErrQuotaExceeded = errors.New("watchcast: the store is full")
)

// New returns an error with the given text that [errors.Is] matches with is.
func New(text string, is error) error { return &named{text, is} }

type named struct {
	text string
	is   error
}

func (e *named) Error() string { return e.text }
func (e *named) Unwrap() error { return e.is }
