// Package archive keeps backups in a directory, which several nodes may share. The name of each file has its
// time, cluster and revision. So the directory alone tells when the last backup was made: after a restart, and
// to nodes that did not make it.
package archive

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/atomicfile"
)

// Backup is what the name of a backup tells.
type Backup struct {
	Time     time.Time // the backup has no later change; in seconds
	Cluster  string    // beginning of the cluster's id
	Revision uint64
}

const timeLayout = "2006-01-02T15-04-05Z"

var names = regexp.MustCompile(`^watchcast-(\d{4}-\d\d-\d\dT\d\d-\d\d-\d\dZ)-([0-9a-zA-Z]{1,8})-r([1-9]\d*)\.backup$`)

// New describes a backup that has been captured before now.
func New(info fsm.BackupInfo, now time.Time) Backup {
	return Backup{now.Add(time.Second - 1).UTC().Truncate(time.Second), short(info.Cluster.ID), info.Revision}
}

// short returns the part of a cluster's id that is in names.
func short(cluster string) string { return cluster[:min(8, len(cluster))] }

// Name returns the name of the file. Names sort by time.
func (b Backup) Name() string {
	return fmt.Sprintf("watchcast-%s-%s-r%d.backup", b.Time.Format(timeLayout), b.Cluster, b.Revision)
}

// Parse returns the backup with this file name. ok is false for all other files.
func Parse(name string) (b Backup, ok bool) {
	parts := names.FindStringSubmatch(name)
	if parts == nil {
		return b, false
	}
	at, badTime := time.Parse(timeLayout, parts[1])
	revision, badRevision := strconv.ParseUint(parts[3], 10, 64)
	return Backup{at, parts[2], revision}, badTime == nil && badRevision == nil
}

// Dir is a directory with backups.
type Dir struct {
	Path string // must exist
	Node string // id of the node that writes
}

// List returns the backups of a cluster that are not from after end, the oldest first. A later one is from a node
// whose clock was wrong.
func (d Dir) List(cluster string, end time.Time) (all []Backup, err error) {
	entries, err := os.ReadDir(d.Path)
	for _, e := range entries {
		if b, ok := Parse(e.Name()); ok && e.Type().IsRegular() && b.Cluster == short(cluster) && !b.Time.After(end) {
			all = append(all, b)
		}
	}
	slices.SortStableFunc(all, func(a, b Backup) int {
		return cmp.Or(a.Time.Compare(b.Time), cmp.Compare(a.Revision, b.Revision))
	})
	return all, err
}

// Add writes a backup. When the file is complete and on the disk, accept reads it; if it returns an error, the backup
// is dropped.
//
// A crash may leave a file whose name ends in .part. The next backup of the same node replaces it.
func (d Dir) Add(b Backup, write func(io.Writer) error, accept func(io.Reader) error) error {
	name := filepath.Join(d.Path, fmt.Sprintf(".watchcast-%s-%s.part", b.Cluster, d.Node))
	part, err := atomicfile.Create(filepath.Join(d.Path, b.Name()), name, 0o600)
	if err != nil {
		return err
	}
	_, err = Write(part, func(io.Writer) error { return write(&steadyWriter{file: part.File}) }, accept)
	return err
}

// Remove removes backups that [Dir.List] has returned.
func (d Dir) Remove(all []Backup) (err error) {
	for _, b := range all {
		if gone := os.Remove(filepath.Join(d.Path, b.Name())); !errors.Is(gone, os.ErrNotExist) { // another node may have removed it
			err = errors.Join(err, gone)
		}
	}
	return err
}
