package datadir

import (
	"fmt"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// Unreadable returns the error for a part of the directory that cannot be opened or read, with advice
// for the operator. If the directory is nil, the error is about the start of Raft.
func (d *Dir) Unreadable(what string, err error) error {
	if d == nil {
		return fmt.Errorf("node: start Raft: %w", err)
	}
	switch {
	case IsFull(err):
		return fmt.Errorf("%w %s: %s cannot be written; %s: %w", errs.ErrDataDir, d.Path, what, Remedy(err), err)
	case isReadOnly(err):
		return fmt.Errorf("%w %s: %s cannot be opened; %s: %w", errs.ErrDataDir, d.Path, what, Remedy(err), err)
	}
	if d.copied {
		return fmt.Errorf("%w: %s cannot be read; use another node's directory, or the latest backup: %w", errs.ErrCorrupt, what, err)
	}
	return fmt.Errorf("%w: %s cannot be read; nothing was changed; keep %s; %s: %w", errs.ErrCorrupt, what, d.Path, startAnew, err)
}

// WriteFailed returns the error for a failed write, with advice for the operator. If the directory is
// nil, the data is in memory.
func (d *Dir) WriteFailed(err error) error {
	if d == nil {
		return fmt.Errorf("%w: %w", errs.ErrStorage, err)
	}
	return fmt.Errorf("%w %s: %w; %s, then restart the node; no acknowledged write is lost", errs.ErrStorage, d.Path, err, Remedy(err))
}
