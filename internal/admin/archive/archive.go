// Package archive stores backups in a directory that several nodes may share. Each file name
// contains the backup's time, cluster and revision, so the directory alone shows when the last
// backup was taken, even after a restart or to another node.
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

	"github.com/watchcast/watchcast/internal/base/atomicfile"
)

// Backup is the metadata in a backup's file name.
type Backup struct {
	Time     time.Time // the backup includes no later change; whole seconds
	Cluster  string    // prefix of the cluster's ID
	Revision uint64

	Abandoned bool // set by [Dir.List] after [Dir.Abandon]
}

const timeLayout = "2006-01-02T15-04-05Z"

var fileName = regexp.MustCompile(`^watchcast-(\d{4}-\d\d-\d\dT\d\d-\d\d-\d\dZ)-([0-9a-zA-Z]{1,8})-r([1-9]\d*)\.backup$`)

// New describes a backup that was captured before now.
func New(cluster string, revision uint64, now time.Time) Backup {
	return Backup{Time: now.Add(time.Second - 1).UTC().Truncate(time.Second), Cluster: short(cluster), Revision: revision}
}

// short returns the part of a cluster's ID that appears in file names.
func short(cluster string) string { return cluster[:min(8, len(cluster))] }

// Name returns the name of the file. Names sort by time.
func (b Backup) Name() string {
	return fmt.Sprintf("watchcast-%s-%s-r%d.backup", b.Time.Format(timeLayout), b.Cluster, b.Revision)
}

// marker returns the name of the empty file that marks b as abandoned.
func (b Backup) marker() string { return "." + b.Name() + ".abandoned" }

// Parse returns the backup with this file name. ok is false for all other files.
func Parse(name string) (b Backup, ok bool) {
	parts := fileName.FindStringSubmatch(name)
	if parts == nil {
		return b, false
	}
	at, badTime := time.Parse(timeLayout, parts[1])
	revision, badRevision := strconv.ParseUint(parts[3], 10, 64)
	return Backup{Time: at, Cluster: parts[2], Revision: revision}, badTime == nil && badRevision == nil
}

// Dir is a directory with backups.
type Dir struct {
	Path string // must exist
	Node string // ID of the node that writes
}

// List returns a cluster's backups, ordered by the times in their names.
func (d Dir) List(cluster string) (all []Backup, err error) {
	entries, err := os.ReadDir(d.Path)
	for _, e := range entries {
		if b, ok := Parse(e.Name()); ok && e.Type().IsRegular() && b.Cluster == short(cluster) {
			compareName := func(e os.DirEntry, name string) int { return cmp.Compare(e.Name(), name) }
			_, b.Abandoned = slices.BinarySearchFunc(entries, b.marker(), compareName)
			all = append(all, b)
		}
	}
	slices.SortStableFunc(all, func(a, b Backup) int {
		return cmp.Or(a.Time.Compare(b.Time), cmp.Compare(a.Revision, b.Revision))
	})
	return all, err
}

// Add writes a backup. Once the file is complete and synced, accept reads it back; if accept
// returns an error, the backup is discarded.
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

// Abandon records that the cluster's revision has gone backwards since b was taken.
func (d Dir) Abandon(b Backup) error {
	f, err := os.OpenFile(filepath.Join(d.Path, b.marker()), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, os.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}
	return f.Close()
}

// Remove removes backups that [Dir.List] has returned.
func (d Dir) Remove(all []Backup) (err error) {
	for _, b := range all {
		removeErr := os.Remove(filepath.Join(d.Path, b.Name()))
		if removeErr == nil && b.Abandoned {
			removeErr = os.Remove(filepath.Join(d.Path, b.marker()))
		}
		if !errors.Is(removeErr, os.ErrNotExist) { // another node may have removed it
			err = errors.Join(err, removeErr)
		}
	}
	return err
}

// Write fills part, and commits it once check has read it back and accepted it. Otherwise it
// discards part. It returns the size of the file.
func Write(part *atomicfile.Pending, fill func(io.Writer) error, check func(io.Reader) error) (size int64, err error) {
	defer part.Discard()
	if err := fill(part); err != nil {
		return 0, err
	}
	if size, err = part.Seek(0, io.SeekCurrent); err != nil {
		return 0, err
	}
	if err := part.Sync(); err != nil { // sync first, so that the result of check is fresh when the file is renamed
		return size, err
	}
	if err := check(io.NewSectionReader(part, 0, size)); err != nil {
		return size, err
	}
	return size, part.Commit()
}

// syncEvery is how many bytes a [steadyWriter] writes between two syncs.
const syncEvery = 8 << 20

// steadyWriter syncs a file periodically while it is written. A single sync of a large file at the
// end would delay the Raft log's syncs on the same disk.
type steadyWriter struct {
	file    *os.File
	written int
}

func (w *steadyWriter) Write(b []byte) (int, error) {
	n, err := w.file.Write(b)
	w.written += n
	if err == nil && w.written >= syncEvery {
		w.written = 0
		err = w.file.Sync()
	}
	return n, err
}
