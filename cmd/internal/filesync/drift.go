package filesync

import (
	"path/filepath"
	"slices"
	"time"

	"github.com/watchcast/watchcast/internal/atomicfile"
)

// Drift is a change that something else has made to a synced file. Sync polls for it, because notifications can be lost, and
// do not work on network file systems.
const (
	driftInterval = 2 * time.Second
	// Each poll covers driftFiles files, or as many as it takes to cover a directory in driftPolls polls.
	driftFiles = 1000
	driftPolls = 10

	// timestampStep is the coarsest resolution of a file system's timestamps. A file that has changed more recently can change
	// again and keep its stamp.
	timestampStep = 2 * time.Second

	// maxUndoneRepairs is how often in a row a repaired file must change while the command runs to count as edited by it.
	maxUndoneRepairs = 3
)

// stamp is the metadata of a file that changes with its content.
type stamp struct {
	inode   uint64
	size    int64
	changed int64 // Unix time in nanoseconds
}

// inspector compares the files of one directory with what they should contain. It reads only those with a new stamp.
type inspector struct {
	path   string
	dir    *atomicfile.Dir // nil until a file must be read
	opened bool            // close must release dir
}

// intact reports whether a file is as wanted. *verified is the stamp with which it was last found intact.
func (in *inspector) intact(want atomicfile.File, verified *stamp) bool {
	now, current := time.Now(), stampOf(filepath.Join(in.path, want.Name))
	if current == (stamp{}) {
		return false
	}
	if current == *verified {
		return true
	}
	if in.dir == nil {
		dir, err := atomicfile.Lock(in.path)
		if err != nil {
			return false // the repair reports it
		}
		in.dir, in.opened = dir, true
	}
	if !in.dir.Contains(want) {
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

// commandEdits recognizes the files that the command itself edits or removes. Repairing those would run it forever. It holds
// the paths that are being repaired, or that have changed during each run since.
type commandEdits map[string]commandEdit

type commandEdit struct {
	runs int   // in a row that have changed the file
	left stamp // after the last of them
}

// toRepair returns the drifted files, except for those that are as the command leaves them. It watches them from now on.
func (c commandEdits) toRepair(drifted []string) []string {
	return slices.DeleteFunc(drifted, func(path string) bool {
		edit := c[path]
		c[path] = edit
		return edit.runs >= maxUndoneRepairs && stampOf(path) == edit.left
	})
}

// observe calls run, and returns the files that have just turned out to be edited by it.
func (c commandEdits) observe(run func() error) (recognized []string, err error) {
	before := make(map[string]stamp, len(c))
	for path := range c {
		before[path] = stampOf(path)
	}
	if err := run(); err != nil {
		return nil, err
	}
	for path, edit := range c {
		after := stampOf(path)
		if after == before[path] {
			if after != edit.left || edit.runs == 0 { // otherwise it was not rewritten for this run
				delete(c, path)
			}
			continue
		}
		c[path] = commandEdit{edit.runs + 1, after}
		if edit.runs+1 == maxUndoneRepairs {
			recognized = append(recognized, path)
		}
	}
	slices.Sort(recognized)
	return recognized, nil
}
