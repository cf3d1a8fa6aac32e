package datadir

import (
	"errors"
	"io/fs"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/internal/base/errno"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// TestLimitsAreNotCorruption: a node that lacks space, permissions or file descriptors must not be
// replaced.
func TestLimitsAreNotCorruption(t *testing.T) {
	for _, cause := range []error{errno.DiskFull, errno.ReadOnly, syscall.EMFILE, syscall.ENFILE} {
		if err := (&Dir{Path: "data"}).Unreadable("the Raft log", cause); errors.Is(err, errs.ErrCorrupt) || !errors.Is(err, errs.ErrDataDir) {
			t.Errorf("error = %v, want ErrDataDir", err)
		}
	}
}

// TestUnsuitableFileSystemIsNamed: a mount that cannot sync a directory is neither a failing disk
// nor corrupt data.
func TestUnsuitableFileSystemIsNamed(t *testing.T) {
	d := &Dir{Path: "data"}
	for _, code := range []error{syscall.EINVAL, syscall.ENOTSUP} {
		cause := &fs.PathError{Op: "sync", Path: "data/raft", Err: code}
		for _, err := range []error{d.Unreadable("the Raft log", cause), d.WriteFailed(cause)} {
			if errors.Is(err, errs.ErrCorrupt) || !strings.Contains(err.Error(), "this file system does not support") {
				t.Errorf("error = %v; want it to name the file system", err)
			}
		}
	}
}
