package datadir

import (
	"errors"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/internal/errno"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// TestLimitsAreNotCorruption: a node that lacks space, permissions or file descriptors must not be replaced.
func TestLimitsAreNotCorruption(t *testing.T) {
	for _, cause := range []error{errno.DiskFull, errno.ReadOnly, syscall.EMFILE, syscall.ENFILE} {
		if err := (&Dir{Path: "data"}).Unreadable("the Raft log", cause); errors.Is(err, errs.ErrCorrupt) || !errors.Is(err, errs.ErrDataDir) {
			t.Errorf("error = %v, want ErrDataDir", err)
		}
	}
}
