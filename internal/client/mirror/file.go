package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/atomicfile"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
)

const (
	maxBytes     = 256 << 20
	maxServers   = 64              // that a file collects, because addresses may change with every deployment
	savePause    = time.Second     // between two writes, so that a burst of changes costs one
	repairPause  = 5 * time.Second // after a failed write, and between two checks that the file exists
	closeTimeout = 5 * time.Second // for the last write, because a disk or the directory's lock can hang
)

var (
	errNotRegular = errors.New("it is not a regular file")
	errTooLarge   = fmt.Errorf("it is larger than %d MiB", maxBytes>>20)
)

// File saves the states of one scope in the background. Several processes may share its path. Any
// goroutine may call its methods, and those of a nil File do nothing.
type File struct {
	path      string
	scope     Scope
	servers   []string // the addresses that the client was given
	log       *slog.Logger
	ignore    sync.Once   // warns that the file is for other servers
	confirmed atomic.Bool // it is, but a node has confirmed its cluster
	disputed  atomic.Bool // see dispute

	pending atomic.Pointer[Snapshot] // nil once it is being written
	changed chan struct{}            // one slot: pending was set
	stop    func()
	done    chan struct{}

	// Used only by run.
	known    fs.FileInfo // the file as this process last read or wrote it; nil if it has not
	revision uint64      // of the state that this process last loaded or saved
	swept    bool
	trusted  atomicfile.Trusted
	target   string   // what path referred to at the start or the last write
	listed   []string // the addresses in the file when it was last read
	cluster  string   // to which those belong
}

// OpenFile returns the file at path, and the state that it holds for scope. The state is nil if the
// file is missing, or unusable, which is logged as a warning. servers are the client's NATS URLs;
// see [File.Usable]. The caller must close the file.
func OpenFile(path string, scope Scope, log *slog.Logger, servers ...string) (*File, *Snapshot) {
	if absolute, err := filepath.Abs(path); err == nil { // the application may change its directory
		path = absolute
	}
	closing := make(chan struct{})
	f := &File{
		path: path, scope: scope, servers: addresses(servers), log: log,
		changed: make(chan struct{}, 1), stop: sync.OnceFunc(func() { close(closing) }), done: make(chan struct{}),
	}
	f.trusted = atomicfile.TrustParent(path)
	f.target, _ = atomicfile.Resolve(path, f.trusted) // a write reports the error
	s, info, err := f.read()
	var last *Snapshot
	if err == nil {
		f.known, f.revision, f.listed, f.cluster = info, s.Newest(), s.servers, s.Cluster
		if f.otherServers(s) == nil {
			last = s
		}
	} else if !errors.Is(err, fs.ErrNotExist) {
		log.Warn("ignoring the cache file", "path", path, "reason", withoutPath(err))
	}
	go f.run(closing, last)
	return f, s
}

// Usable reports whether there are saved keys, and the client may use them. Those for other servers
// may be another environment's, so they are ignored with a warning unless a node has confirmed
// their cluster. cluster is that node's, or "".
func (f *File) Usable(saved *Snapshot, cluster string) bool {
	if f == nil || saved == nil {
		return saved != nil
	}
	theirs := f.otherServers(saved)
	if theirs == nil || f.confirmed.Load() {
		return true
	}
	if clusterid.Same(saved.Cluster, cluster) {
		f.confirmed.Store(true)
		f.schedule(saved) // with this client's addresses, for the next outage
		return true
	}
	f.ignore.Do(func() {
		reason := fmt.Sprintf("it was saved for other servers (%.200s); if they are the same cluster, remove the servers field from the file and restart",
			strings.Join(theirs, ", "))
		f.log.Warn("ignoring the cache file", "path", f.path, "reason", reason)
	})
	return false
}

// dispute records whether the client is keeping its keys against another cluster. A deleted file
// then stays deleted, because that is how an operator adopts the cluster.
func (f *File) dispute(disputed bool) {
	if f != nil {
		f.disputed.Store(disputed)
	}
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
	file, err := os.Open(f.path)
	if err != nil {
		return nil, nil, err
	}
	defer file.Close()
	if info, err = file.Stat(); err != nil { // it may have been replaced since
		return nil, nil, err
	}
	if err := checkTrusted(f.path, info); err != nil {
		return nil, nil, err
	}
	data := make([]byte, min(info.Size(), maxBytes))
	if _, err := io.ReadFull(file, data); err != nil {
		return nil, nil, err
	}
	s, err := decode(f.scope, data)
	return s, info, err
}

// Save schedules a state that the application has accepted to be written, and does not block. It
// trusts the caller that a lower revision than before is not merely a node that lags; see
// [Snapshot.Precedes].
func (f *File) Save(s *fanout.State, cluster string) {
	f.schedule(&Snapshot{State: s, Cluster: cluster})
}

func (f *File) schedule(s *Snapshot) {
	if f == nil {
		return
	}
	f.pending.Store(s)
	timing.Wake(f.changed)
}

// Close writes the last state that was passed to Save, and waits up to 5 s for that. It is
// idempotent.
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

// run writes the pending state until closing is closed, and the last one again if the file is
// deleted. It warns once per series of failures.
func (f *File) run(closing <-chan struct{}, last *Snapshot) {
	defer close(f.done)
	changed, pause, failing := f.changed, repairPause, false
	for closed := false; !closed; {
		select {
		case <-changed:
		case <-time.After(pause):
		case <-closing:
			closed = true
		}
		changed, pause = f.changed, repairPause
		if s := f.pending.Swap(nil); s != nil {
			last = s
		} else if last == nil || !failing && !f.missing() {
			continue
		}
		err := f.write(last)
		if err == nil {
			pause = savePause
		} else if !failing {
			f.log.Warn("cannot write the cache file", "path", f.path, "reason", withoutPath(err))
		}
		changed, failing = nil, err != nil
	}
}

// missing reports whether the file has been deleted or a link to it has moved, so that it should be
// written again.
func (f *File) missing() bool {
	_, err := os.Stat(f.path)
	target, _ := atomicfile.Resolve(f.path, f.trusted)
	return (errors.Is(err, fs.ErrNotExist) || target != f.target) && !f.disputed.Load()
}

// isSameVersion reports whether a file is unchanged since before, which may be nil.
func isSameVersion(before, now fs.FileInfo) bool {
	return before != nil && os.SameFile(before, now) && before.ModTime().Equal(now.ModTime())
}

func (f *File) write(s *Snapshot) error {
	path, err := atomicfile.Resolve(f.path, f.trusted)
	if err != nil {
		return err
	}
	f.target = path
	dir, err := atomicfile.Lock(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer dir.Close()
	if !f.swept {
		dir.Sweep()
		f.swept = true
	}
	old, err := os.Stat(path)
	switch {
	case err != nil:
		old = f.known
	case !old.Mode().IsRegular():
		return errNotRegular
	case checkTrusted(f.path, old) != nil:
		old = nil // its owner could read the secrets
	case f.overtaken(s, old):
		f.revision = s.Newest()
		return nil
	}
	data, err := encode(f.scope, s, f.serversOf(s.Cluster), cmp.Or(s.Saved, time.Now()))
	if err != nil {
		return err
	}
	if len(data) > maxBytes {
		return errTooLarge
	}
	// One run as root must not take the file away from its service. Any other user may not keep the
	// owner, and takes it over.
	next := atomicfile.File{Name: filepath.Base(path), Data: data, Mode: 0o600, AsNew: true}
	if old != nil {
		next.Owner = atomicfile.OwnerOf(old)
	}
	err = dir.Replace(context.Background(), []atomicfile.File{next})
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EINVAL) { // the latter for an ID outside the user namespace
		next.Owner = nil
		err = dir.Replace(context.Background(), []atomicfile.File{next})
	}
	if err != nil {
		return err
	}
	f.known, _ = os.Stat(path) // without it, the next write reads the file first
	f.revision = s.Newest()
	return nil
}

// overtaken reports whether another process has saved a later state than s. If this process has
// itself seen the revision fall, the cluster has lost its later states, and s wins.
func (f *File) overtaken(s *Snapshot, now fs.FileInfo) bool {
	if isSameVersion(f.known, now) {
		return false
	}
	other, _, err := f.read()
	if err != nil {
		return false
	}
	f.listed, f.cluster = other.servers, other.Cluster
	return s.Newest() >= f.revision && s.Precedes(other)
}

func withoutPath(err error) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return e.Err
	}
	return err
}
