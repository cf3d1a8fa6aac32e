package raftstore

import (
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// LeanLog is the log as Raft reads it: large commands are returned without their content. Raft
// reads up to 256 entries for each request to each follower, but the transport sends only about 4
// MiB at a time. With the content, a leader would need gigabytes of memory for lagging followers,
// and would reread the same entries for every request.
//
// [LeanLog.LoadContent] adds the content back. The transport calls it before sending entries, and
// the state machine before applying them.
type LeanLog struct {
	monotonicLog

	// After a start, Raft queues the entries that the log already held faster than they are
	// applied. Up to the index replayed, commands above replayBytes therefore lack their content
	// too; see [Store.FitTo].
	replayed    uint64
	replayBytes int

	mu      sync.Mutex
	large   map[uint64]largeEntry // by index
	deleted int                   // incremented at the start and at the end of each deletion
}

// monotonicLog is a log without gaps.
type monotonicLog interface {
	raft.LogStore
	raft.MonotonicLogStore
}

// largeEntry describes a large command, so that it does not have to be reread.
type largeEntry struct {
	header raft.Log // without content
	size   int      // of the content, in bytes
}

const (
	// MaxAppendEntries is the maximum number of entries that Raft reads for one request.
	MaxAppendEntries = 256

	largeBytes = ChunkBytes / MaxAppendEntries // a full request of smaller entries fits in one chunk

	queuedEntries = 128 * MaxAppendEntries // how many Raft queues for the state machine
)

func newLeanLog(log monotonicLog) *LeanLog {
	return &LeanLog{monotonicLog: log, large: make(map[uint64]largeEntry)}
}

// GetLog implements [raft.LogStore].
func (g *LeanLog) GetLog(index uint64, l *raft.Log) error {
	g.mu.Lock()
	e, ok := g.large[index]
	deleted := g.deleted
	g.mu.Unlock()
	if ok {
		*l = e.header
		return nil
	}
	err := g.monotonicLog.GetLog(index, l)
	if corrupt, ok := errors.AsType[corruptEntryError](err); ok && corrupt.verdict == stopNode {
		// The node is stopping and stores nothing more, but Raft would panic on an error while it
		// applies entries. No other entry has this term, so Whole rejects the placeholder, and it
		// is never sent or applied.
		*l = raft.Log{Index: index, Term: math.MaxUint64, Type: raft.LogCommand}
		return nil
	} else if err != nil {
		return err
	}
	if e, ok := strip(l); ok {
		*l = e.header
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.deleted == deleted { // otherwise another entry may already have taken this index
			g.large[index] = e
		}
	} else if index <= g.replayed && l.Type == raft.LogCommand && e.size > g.replayBytes {
		*l = e.header
		l.Data = []byte{} // marks it as not large; there are too many to remember their sizes
	}
	return nil
}

// strip returns an entry without its content, and whether it is a large command.
func strip(l *raft.Log) (largeEntry, bool) {
	size := contentSize(l)
	header := raft.Log{Index: l.Index, Term: l.Term, Type: l.Type, AppendedAt: l.AppendedAt}
	return largeEntry{header, size}, l.Type == raft.LogCommand && size > largeBytes
}

// StoreLog implements [raft.LogStore].
func (g *LeanLog) StoreLog(l *raft.Log) error { return g.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements [raft.LogStore].
func (g *LeanLog) StoreLogs(logs []*raft.Log) error {
	if err := g.monotonicLog.StoreLogs(logs); err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, l := range logs {
		if e, ok := strip(l); ok {
			g.large[l.Index] = e
		}
	}
	return nil
}

// DeleteRange implements [raft.LogStore]. It forgets the large entries both before and after the
// deletion, because GetLog may add some in between.
func (g *LeanLog) DeleteRange(from, to uint64) error {
	g.forget(from, to)
	defer g.forget(from, to)
	return g.monotonicLog.DeleteRange(from, to)
}

func (g *LeanLog) forget(from, to uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.deleted++
	for index := range g.large {
		if from <= index && index <= to {
			delete(g.large, index)
		}
	}
}

// stripped reports whether an entry lacks its content. This works because no command is empty.
func stripped(l *raft.Log) bool { return l.Type == raft.LogCommand && len(l.Data) == 0 }

// size returns the size of an entry's content. An entry that has since been deleted counts as a
// full chunk.
func (g *LeanLog) size(l *raft.Log) int {
	if !stripped(l) {
		return contentSize(l)
	}
	if l.Data != nil { // see GetLog
		return largeBytes - entryBytes
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if e, ok := g.large[l.Index]; ok {
		return e.size
	}
	return ChunkBytes
}

// LoadContent returns the entries with their content. It does not modify the given slice, so the
// content can be freed as soon as the caller drops the result.
func (g *LeanLog) LoadContent(entries []*raft.Log) ([]*raft.Log, error) {
	var all []*raft.Log // nil until the first content is read
	for i, l := range entries {
		if !stripped(l) {
			continue
		}
		if all == nil {
			all = append(all, entries...)
		}
		all[i] = new(raft.Log)
		if err := g.monotonicLog.GetLog(l.Index, all[i]); err != nil {
			g.forget(l.Index, l.Index) // Raft must find that it is gone, to send a snapshot instead
			return nil, fmt.Errorf("node: read entry %d of the Raft log: %w", l.Index, err)
		}
		if all[i].Term != l.Term {
			return nil, fmt.Errorf("node: entry %d of the Raft log was replaced: it has term %d, and had term %d", l.Index, all[i].Term, l.Term)
		}
	}
	if all == nil {
		return entries, nil
	}
	return all, nil
}

// A request with large values could reach hundreds of megabytes, so the transport sends it in
// chunks.
//
// WORKAROUND(hashicorp/raft): remove the chunks and [LeanLog] when Raft limits an AppendEntries
// request by size. Version 1.7.3 limits only the number of entries.
const (
	// ChunkBytes is the maximum size of a chunk, unless it holds a single entry.
	ChunkBytes = 4 << 20

	entryBytes = 64 // estimated size of an entry without its content

	// ChunksTimeLimit bounds the time spent on the chunks of one request. After that, Raft learns
	// how many entries have arrived and checks whether it is still the leader.
	ChunksTimeLimit = 500 * time.Millisecond
)

// Chunks returns requests that together carry the entries of r, or as many of them as can be sent
// in ChunksTimeLimit. If an entry cannot be read from the log, the last element is that error.
func (g *LeanLog) Chunks(r *raft.AppendEntriesRequest) iter.Seq2[*raft.AppendEntriesRequest, error] {
	return func(yield func(*raft.AppendEntriesRequest, error) bool) {
		end := time.Now().Add(ChunksTimeLimit)
		rest, previous, term := r.Entries, r.PrevLogEntry, r.PrevLogTerm
		for {
			n := g.CountFitting(rest)
			entries, err := g.loadForSending(rest[:n:n])
			if err != nil {
				yield(nil, err)
				return
			}
			chunk := *r
			chunk.PrevLogEntry, chunk.PrevLogTerm, chunk.Entries = previous, term, entries
			if !yield(&chunk, nil) || n == len(rest) || time.Now().After(end) {
				return
			}
			previous, term, rest = rest[n-1].Index, rest[n-1].Term, rest[n:]
		}
	}
}

// Chunk returns as many entries from the start of a range as fit in a chunk, with their content. If
// one is gone or unreadable, it returns fewer or none, and Raft finds the cause with its next
// request.
func (g *LeanLog) Chunk(from, to uint64) (entries []*raft.Log) {
	for index, size := from, 0; index <= to && size <= ChunkBytes; index++ {
		l := new(raft.Log)
		if g.GetLog(index, l) != nil { // loadForSending would also reject the empty entry
			break
		}
		size += g.size(l) + entryBytes
		entries = append(entries, l)
	}
	entries, _ = g.loadForSending(entries[:g.CountFitting(entries)])
	return entries
}

// loadForSending is like [LeanLog.LoadContent], but rejects the entry that [CoveredLog] synthesizes
// at a snapshot's index. A follower that stored it would skip the real entry, or a restored backup.
func (g *LeanLog) loadForSending(entries []*raft.Log) ([]*raft.Log, error) {
	entries, err := g.LoadContent(entries)
	if i := slices.IndexFunc(entries, stripped); i >= 0 {
		return nil, fmt.Errorf("node: a snapshot has replaced entry %d of the Raft log: %w", entries[i].Index, raft.ErrLogNotFound)
	}
	return entries, err
}

// CountFitting returns how many leading entries fit in a chunk: at least one, unless there are
// none.
func (g *LeanLog) CountFitting(entries []*raft.Log) int {
	return countFitting(entries, ChunkBytes, g.size)
}

// countFitting returns how many leading entries fit in limit bytes: at least one, unless there are
// none.
func countFitting(entries []*raft.Log, limit int, size func(*raft.Log) int) int {
	for i, l := range entries {
		limit -= size(l) + entryBytes
		if limit < 0 && i > 0 {
			return i
		}
	}
	return len(entries)
}

func contentSize(l *raft.Log) int { return len(l.Data) + len(l.Extensions) }
