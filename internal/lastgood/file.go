package lastgood

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/atomicfile"
	"github.com/watchcast/watchcast/internal/timing"
)

const (
	maxBytes     = 256 << 20
	maxLinks     = 40              // as many as Linux follows
	savePause    = time.Second     // between two writes, so that a burst of changes costs one
	retryPause   = 5 * time.Second // after a failed write
	closeTimeout = 5 * time.Second // for the last write, because a disk or the directory's lock can hang
)

var (
	errNotRegular = errors.New("it is not a regular file")
	errTooLarge   = fmt.Errorf("it is larger than %d MiB", maxBytes>>20)
)

// File saves the states of one pattern in the background. Several processes may share its path. Any goroutine may call its
// methods, and those of a nil File do nothing.
type File struct {
	path, pattern string
	log           *slog.Logger

	pending atomic.Pointer[Snapshot] // nil once it is being written
	changed chan struct{}            // one slot: pending was set
	stop    func()
	done    chan struct{}

	// Used only by run.
	known    fs.FileInfo // the file as this process last read or wrote it; nil if it has not
	revision uint64      // of the state that this process last loaded or saved
	swept    bool
}

// Open returns the file at path, and the state that it holds for pattern. The state is nil if the file is missing, or
// unusable, which is logged as a warning. The caller must close the file.
func Open(path, pattern string, log *slog.Logger) (*File, *Snapshot) {
	if absolute, err := filepath.Abs(path); err == nil { // the application may change its directory
		path = absolute
	}
	closing := make(chan struct{})
	f := &File{
		path: path, pattern: fanout.PlainBlanks(pattern), log: log,
		changed: make(chan struct{}, 1), stop: sync.OnceFunc(func() { close(closing) }), done: make(chan struct{}),
	}
	s, info, err := f.read()
	if err == nil {
		f.known, f.revision = info, s.Revision()
	} else if !errors.Is(err, fs.ErrNotExist) {
		log.Warn("ignoring the cache file", "path", path, "reason", withoutPath(err))
	}
	go f.run(closing)
	return f, s
}

func (f *File) read() (*Snapshot, fs.FileInfo, error) {
	info, err := os.Stat(f.path) // opening a named pipe would block
	switch {
	case err != nil:
		return nil, nil, err
	case !info.Mode().IsRegular():
		return nil, nil, errNotRegular
	case info.Size() > maxBytes:
		return nil, nil, errTooLarge
	}
	data, err := os.ReadFile(f.path)
	if err != nil {
		return nil, nil, err
	}
	s, err := decode(f.pattern, data)
	return s, info, err
}

// Save schedules a state that the application has accepted to be written, and does not block. It trusts the caller that
// a lower revision than before is not merely a node that lags; see [Snapshot.Precedes].
func (f *File) Save(s *fanout.State, cluster string) {
	f.Restore(&Snapshot{State: s, Cluster: cluster})
}

// Restore is like Save, for an earlier snapshot that replaces one that has turned out to be bad. The snapshot keeps its age,
// and the zero Snapshot removes the file.
func (f *File) Restore(s *Snapshot) {
	if f == nil {
		return
	}
	f.pending.Store(s)
	timing.Wake(f.changed)
}

// Close writes the last state that was passed to Save, and waits up to 5 s for that. It is idempotent.
func (f *File) Close() {
	if f == nil {
		return
	}
	f.stop()
	select {
	case <-f.done:
	case <-time.After(closeTimeout):
		f.log.Warn("cannot write the cache file", "path", f.path, "reason", "the disk or another process does not respond")
	}
}

// run writes the pending state until closing is closed. It warns once per series of failures.
func (f *File) run(closing <-chan struct{}) {
	defer close(f.done)
	var pause <-chan time.Time
	changed, failing := f.changed, false
	for last := false; !last; {
		select {
		case <-changed:
		case <-pause:
		case <-closing:
			last = true
		}
		s := f.pending.Swap(nil)
		if s == nil {
			changed, pause = f.changed, nil
			continue
		}
		err := f.write(s)
		changed, pause = nil, time.After(savePause)
		if err != nil {
			if !failing {
				f.log.Warn("cannot write the cache file", "path", f.path, "reason", withoutPath(err))
			}
			f.pending.CompareAndSwap(nil, s)
			pause = time.After(retryPause)
		}
		failing = err != nil
	}
}

func (f *File) write(s *Snapshot) error {
	path := followLinks(f.path)
	if s.State == nil {
		if _, _, err := f.read(); err != nil { // it was never written
			return nil
		}
		return os.Remove(path)
	}
	data, err := encode(f.pattern, s, cmp.Or(s.Saved, time.Now()))
	if err != nil {
		return err
	}
	if len(data) > maxBytes {
		return errTooLarge
	}
	dir, err := atomicfile.Lock(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer dir.Close()
	if !f.swept {
		dir.Sweep()
		f.swept = true
	}
	if info, err := os.Stat(path); err == nil {
		if !info.Mode().IsRegular() {
			return errNotRegular
		}
		if f.overtaken(s, info) {
			f.revision = s.Revision()
			return nil
		}
		if info.Mode().Perm() != 0o600 { // a replaced file keeps its mode
			if err := os.Chmod(path, 0o600); err != nil {
				return err
			}
		}
	}
	if err := dir.Replace(context.Background(), []atomicfile.File{{Name: filepath.Base(path), Data: data, Mode: 0o600}}); err != nil {
		return err
	}
	f.known, _ = os.Stat(path) // without it, the next write reads the file first
	f.revision = s.Revision()
	return nil
}

// followLinks returns the file that path refers to. Unlike with [filepath.EvalSymlinks], that file need not exist yet.
func followLinks(path string) string {
	for range maxLinks {
		dir, name := filepath.Split(path)
		dir, err := filepath.EvalSymlinks(dir)
		if err != nil {
			break // the write reports it
		}
		path = filepath.Join(dir, name)
		target, err := os.Readlink(path)
		if err != nil {
			break
		}
		path = target
		if !filepath.IsAbs(target) {
			path = filepath.Join(dir, target)
		}
	}
	return path
}

// overtaken reports whether another process has saved a later state than s. If this process has itself seen the revision
// fall, the cluster has lost its later states, and s wins.
func (f *File) overtaken(s *Snapshot, now fs.FileInfo) bool {
	if s.Revision() < f.revision || f.known != nil && os.SameFile(f.known, now) && f.known.ModTime().Equal(now.ModTime()) {
		return false
	}
	other, _, err := f.read()
	return err == nil && s.Precedes(other)
}

func withoutPath(err error) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return e.Err
	}
	return err
}
