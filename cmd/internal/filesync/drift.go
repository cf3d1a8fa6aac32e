package filesync

import (
	"path/filepath"
	"time"

	"github.com/watchcast/watchcast/internal/base/atomicfile"
)

// Drift is a change that something else has made to a synced file. Sync polls for it, because
// notifications can be lost, and do not work on network file systems.
const (
	driftInterval = 2 * time.Second
	// Each poll covers driftFiles files, or as many as it takes to cover a directory in driftPolls
	// polls.
	driftFiles = 1000
	driftPolls = 10

	// timestampStep is the coarsest resolution of a file system's timestamps. A file that has
	// changed more recently can change again and keep its stamp.
	timestampStep = 2 * time.Second
)

// stamp is the metadata of a file that changes with its content.
type stamp struct {
	inode   uint64
	size    int64
	changed int64 // Unix time in nanoseconds
}

// inspector compares the files of one directory with what they should contain. It reads only those
// with a new stamp.
type inspector struct {
	path    string
	repairs *repairer
	dir     *atomicfile.Dir // nil until a file must be read
	opened  bool            // close must release dir
}

// intact reports whether a file is as wanted. *verified is the stamp with which it was last found
// intact.
func (in *inspector) intact(want atomicfile.File, verified *stamp) bool {
	path := filepath.Join(in.path, want.Name)
	now, current := time.Now(), stampOf(path)
	if current == (stamp{}) {
		return false
	}
	if current == *verified {
		delete(in.repairs.left, path) // its directory was renamed, and is back
		return true
	}
	if in.dir == nil {
		dir, err := atomicfile.Lock(in.path)
		if err != nil {
			return false // the repair reports it
		}
		in.dir, in.opened = dir, true
	}
	if !in.repairs.intact(in.dir, want) {
		return false
	}
	if now.Sub(time.Unix(0, current.changed)).Abs() > timestampStep {
		*verified = current
	}
	return true
}

func (in *inspector) close() {
	if in.opened {
		in.dir.Close()
	}
}
