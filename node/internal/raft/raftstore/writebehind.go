package raftstore

import (
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// writeBehind lets a leader replicate entries while it is still writing them to its own disk
// (section 10.2.1 of Ongaro's thesis).
//
// WORKAROUND(hashicorp/raft): remove when Raft does this itself. Version 1.7.3 stores an entry on
// the leader before sending it, so a write waits for two disks in sequence.
//
// Raft assumes that an entry is durable when StoreLogs returns. Three rules make deferring it safe:
//
//   - Only commands are deferred. Raft itself acts on the first entry of a term and on membership
//     changes, so those are stored, with all earlier entries, before StoreLogs returns.
//   - The leader neither applies an entry nor tells a follower that it is committed until it is on
//     the leader's own disk; see [Store.AwaitStored] and [Store.Stored]. Any readable entry is
//     therefore on the disks of a quorum.
//   - The term changes only after all entries are stored, so when the node votes or responds to a
//     new leader, every entry that it reports is on its disk.
type writeBehind struct {
	*failStop
	leader  Leader              // nil until Raft runs
	took    func(time.Duration) // called with the duration of each write
	mu      sync.Mutex          // guards the following fields
	written *sync.Cond          // signalled after each write to the disk
	writing []*raft.Log         // entries that are being written
	waiting []*raft.Log         // entries that will be written next, together
	bytes   int                 // total content size of writing and waiting
	err     error               // the first write error; the failed entries stay in writing
}

// Leader is what [writeBehind] and [checkedLog] need from Raft.
type Leader interface {
	// HasFollowers reports whether this node is the leader and there are other voters. Raft's main
	// goroutine calls it.
	HasFollowers() bool
	// StepDown is called when an entry could not be stored, although Raft assumes that it was. It
	// must not block.
	StepDown()
	// HoldsOnlyCopy reports whether this node is the only voter, and its state machine has applied
	// an entry.
	HoldsOnlyCopy(index uint64) bool
}

// maxWaiting limits the bytes pending a write; above it, StoreLogs blocks. The last batch may
// exceed it.
const maxWaiting = maxSyncBytes

func newWriteBehind(log *failStop) *writeBehind {
	w := &writeBehind{failStop: log, took: func(time.Duration) {}}
	w.written = sync.NewCond(&w.mu)
	return w
}

// StoreLog implements [raft.LogStore].
func (w *writeBehind) StoreLog(l *raft.Log) error { return w.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements [raft.LogStore].
func (w *writeBehind) StoreLogs(logs []*raft.Log) error {
	if !w.mayDefer(logs) {
		if err := w.flush(); err != nil {
			return err
		}
		return w.write(logs)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.bytes > maxWaiting && w.err == nil {
		w.written.Wait()
	}
	if w.err != nil {
		return w.err
	}
	w.waiting = append(w.waiting, logs...)
	w.bytes += contentBytes(logs)
	if len(w.writing) == 0 {
		w.writing, w.waiting = w.waiting, w.writing
		go w.writeAll()
	}
	return nil
}

// mayDefer reports whether entries may be stored after StoreLogs returns. The first entries of an
// empty log may not, because FirstIndex would not know where the log starts.
func (w *writeBehind) mayDefer(logs []*raft.Log) bool {
	if w.leader == nil || !w.leader.HasFollowers() ||
		slices.ContainsFunc(logs, func(l *raft.Log) bool { return l.Type != raft.LogCommand }) {
		return false
	}
	first, err := w.failStop.FirstIndex()
	return err == nil && first > 0
}

func contentBytes(logs []*raft.Log) (bytes int) {
	for _, l := range logs {
		bytes += contentSize(l)
	}
	return bytes
}

func (w *writeBehind) write(logs []*raft.Log) error {
	began := time.Now()
	err := w.failStop.StoreLogs(logs)
	w.took(time.Since(began))
	return err
}

// writeAll writes until no entries are waiting.
func (w *writeBehind) writeAll() {
	runtime.Gosched() // the goroutines that send these entries are queued on this thread, which the sync blocks
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.writing) > 0 {
		logs := w.writing
		w.mu.Unlock()
		err := w.write(logs)
		w.mu.Lock()
		if err != nil {
			w.err = err
			w.written.Broadcast()
			w.leader.StepDown()
			return
		}
		w.bytes -= contentBytes(logs)
		clear(logs)
		w.writing, w.waiting = w.waiting, logs[:0]
		w.written.Broadcast()
	}
}

// flush waits until all entries are on disk.
func (w *writeBehind) flush() error { return w.await(^uint64(0)) }

// await waits until all entries up to an index are on disk.
func (w *writeBehind) await(index uint64) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.writing) > 0 && w.writing[0].Index <= index {
		if w.err != nil {
			return w.err
		}
		w.written.Wait()
	}
	return nil
}

// stored returns index, or the last entry on disk if that is lower.
func (w *writeBehind) stored(index uint64) uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.writing) > 0 {
		return min(index, w.writing[0].Index-1)
	}
	return index
}

// GetLog implements [raft.LogStore].
func (w *writeBehind) GetLog(index uint64, l *raft.Log) error {
	w.mu.Lock()
	for _, logs := range [][]*raft.Log{w.writing, w.waiting} {
		if len(logs) > 0 && index >= logs[0].Index && index-logs[0].Index < uint64(len(logs)) {
			*l = *logs[index-logs[0].Index]
			w.mu.Unlock()
			return nil
		}
	}
	w.mu.Unlock()
	return w.failStop.GetLog(index, l)
}

// LastIndex implements [raft.LogStore].
func (w *writeBehind) LastIndex() (uint64, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, logs := range [][]*raft.Log{w.waiting, w.writing} {
		if n := len(logs); n > 0 {
			return logs[n-1].Index, nil
		}
	}
	return w.failStop.LastIndex()
}

// DeleteRange implements [raft.LogStore].
func (w *writeBehind) DeleteRange(from, to uint64) error {
	if err := w.await(to); err != nil {
		return err
	}
	return w.failStop.DeleteRange(from, to)
}

// SetUint64 implements [raft.StableStore].
func (w *writeBehind) SetUint64(key []byte, value uint64) error {
	if string(key) == CurrentTerm {
		_ = w.flush() // after an error, the term is not stored either
	}
	return w.failStop.SetUint64(key, value)
}

// Close implements [io.Closer]. It must be called after Raft has stopped.
func (w *writeBehind) Close() error {
	_ = w.flush() // an error has already stopped the node
	return w.failStop.Close()
}
