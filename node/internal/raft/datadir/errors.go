package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"syscall"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/errno"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// ErrUnsynced marks a failed write or sync, which does not imply corruption.
var ErrUnsynced = errors.New("the disk did not confirm a write")

// Unsynced wraps a write's error in [ErrUnsynced]. It returns nil for nil.
func Unsynced(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", ErrUnsynced, err)
}

// Unreadable returns the error for a part of the directory that cannot be opened or read, with
// advice for the operator. If d is nil, it returns a plain Raft startup error.
func (d *Dir) Unreadable(what string, err error) error {
	if d == nil {
		return fmt.Errorf("node: start Raft: %w", err)
	}
	switch {
	case IsFull(err):
		return fmt.Errorf("%w %s: %s cannot be written; %s: %w", errs.ErrDataDir, d.Path, what, Remedy(err), err)
	case isReadOnly(err), IsTooManyFiles(err):
		return fmt.Errorf("%w %s: %s cannot be opened; %s: %w", errs.ErrDataDir, d.Path, what, Remedy(err), err)
	case errors.Is(err, ErrUnsynced), isUnsupported(err):
		return fmt.Errorf("%w %s: %s, then restart the node: %w", errs.ErrDataDir, d.Path, Remedy(err), err)
	}
	if d.copied {
		return fmt.Errorf("%w: %s cannot be read; %s: %w", errs.ErrCorrupt, what, d.replaceAdvice(), err)
	}
	return fmt.Errorf("%w: %s cannot be read; nothing was changed; keep %s; %s: %w", errs.ErrCorrupt, what, d.Path, d.replaceAdvice(), err)
}

// WriteFailed returns the error for a failed write, with advice for the operator. d is nil for an
// in-memory node.
func (d *Dir) WriteFailed(err error) error {
	if d == nil {
		return fmt.Errorf("%w: %w", errs.ErrStorage, err)
	}
	if errors.Is(err, fs.ErrNotExist) && d.Presence().file == nil {
		return fmt.Errorf("%w %s: %w; the Raft log was deleted or moved; move it back, replace this member, or start from a backup (--from-backup)", errs.ErrStorage, d.Path, err)
	}
	return fmt.Errorf("%w %s: %w; %s, then restart the node; no acknowledged write is lost", errs.ErrStorage, d.Path, err, Remedy(err))
}

// replaceAdvice tells an operator how to replace an unusable data directory. It does not suggest
// deleting the directory, which may hold the only copy of the data. Nor does it suggest restoring
// an older copy, which would vote without remembering what it acknowledged, or restoring into an
// empty cluster, which clients would see.
func (d *Dir) replaceAdvice() string {
	if d.copied {
		return "use another node's directory, or the latest backup"
	}
	if d.standalone {
		return "save what is left (watchcast backup --data), and start the node with a new directory and that or a newer backup (--from-backup)"
	}
	return "if the other members have a quorum, remove this one (watchcast remove) and start it with a new directory and --join; " +
		"otherwise save what is left on each (watchcast backup --data), and start a new cluster from the newest backup (--from-backup)"
}

// Remedy returns advice for the operator about a file system error.
func Remedy(err error) string {
	switch {
	case IsFull(err):
		return "free up disk space, or raise the limit"
	case isReadOnly(err):
		return "check the mount, its owner and permissions"
	case IsTooManyFiles(err):
		return "raise the open-file limit (ulimit -n); each client uses one file"
	case isUnsupported(err), errors.Is(err, syscall.EINVAL):
		return "this file system does not support the operation, so use a local disk or a named volume"
	}
	return "check the disk for errors"
}

// isUnsupported reports whether the file system lacks an operation, as some shares and bind mounts
// do. Only for a sync is EINVAL a sure sign of that, because a corrupt offset also causes it.
func isUnsupported(err error) bool {
	failed, ok := errors.AsType[*fs.PathError](err)
	return errors.Is(err, errors.ErrUnsupported) || ok && failed.Op == "sync" && errors.Is(err, syscall.EINVAL)
}

// IsFull reports whether err means that the disk, or the user's quota or file size limit, is
// exhausted.
func IsFull(err error) bool {
	return errors.Is(err, errno.DiskFull) || errors.Is(err, errno.QuotaExceeded) || errors.Is(err, syscall.EFBIG)
}

// IsTooManyFiles reports whether err means that too many files are open.
func IsTooManyFiles(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}

func isReadOnly(err error) bool {
	return errors.Is(err, errno.ReadOnly) || errors.Is(err, fs.ErrPermission)
}

// newerError is the error for data that a newer version wrote. It wraps [errs.ErrNewer].
type newerError struct {
	dir   string // path of the data directory; empty for a node in memory
	cause *fsm.NewerError
	is    []error
}

func (e *newerError) Error() string {
	where := ""
	if e.dir != "" {
		where = "data directory " + e.dir + ": "
	}
	return fmt.Sprintf("node: %s%s", where, strings.TrimPrefix(e.cause.Error(), "fsm: "))
}

func (e *newerError) Unwrap() []error { return e.is }

// Newer returns the error for a file in the directory that a newer version wrote. The node cannot
// start with it.
func (d *Dir) Newer(cause *fsm.NewerError) error {
	return newer(d.Path, cause)
}

func newer(dir string, cause *fsm.NewerError) error {
	return &newerError{dir, cause, []error{errs.ErrNewer, errs.ErrCorrupt, cause}}
}

// NewerCommand returns the error for a command from a newer release, which stops a running node. d
// may be nil.
func (d *Dir) NewerCommand(cause *fsm.NewerError) error {
	e := &newerError{cause: cause, is: []error{errs.ErrNewer, cause}}
	if d != nil {
		e.dir = d.Path
	}
	return e
}
