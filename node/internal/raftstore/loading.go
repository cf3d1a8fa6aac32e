package raftstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// loading reports how far a starting node has read its snapshot and its log.
//
// WORKAROUND(hashicorp/raft): remove ctx when [raft.NewRaft] takes a context. Until then reading
// fails when the context of the start ends.
type loading struct {
	*CoveredLog
	ctx      context.Context // of the start
	last     uint64          // newest index in log and snapshots when they were opened
	size     atomic.Int64    // size of the snapshot in bytes
	restored atomic.Int64    // bytes of the snapshot that were read
	entry    atomic.Uint64
	started  atomic.Bool // the start is over, and nothing is counted any more
}

// ErrStartStopped is returned if the context of a start has ended.
var ErrStartStopped = errors.New("node: startup was interrupted")

// GetLog implements [raft.LogStore].
func (l *loading) GetLog(index uint64, entry *raft.Log) error {
	if !l.started.Load() {
		l.entry.Store(index)
		if l.ctx.Err() != nil {
			return ErrStartStopped
		}
	}
	return l.CoveredLog.GetLog(index, entry)
}

// Snapshot returns a reader of a snapshot of size bytes that counts what is read.
func (l *loading) Snapshot(in io.ReadCloser, size int64) io.ReadCloser {
	l.size.Store(size)
	l.restored.Store(0)
	return &loadingReader{in, l.ctx, &l.restored}
}

type loadingReader struct {
	io.ReadCloser
	ctx context.Context
	n   *atomic.Int64
}

func (r *loadingReader) Read(b []byte) (int, error) {
	if r.ctx.Err() != nil {
		return 0, ErrStartStopped
	}
	n, err := r.ReadCloser.Read(b)
	r.n.Add(int64(n))
	return n, err
}

func (l *loading) String() string {
	const mb = 1 << 20
	if restored, size := l.restored.Load(), l.size.Load(); restored < size {
		return fmt.Sprintf("restoring its snapshot, %d of %d MB", restored/mb, size/mb)
	}
	return fmt.Sprintf("reading its log, entry %d of %d", l.entry.Load(), l.last)
}
