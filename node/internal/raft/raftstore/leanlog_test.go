package raftstore

import (
	"bytes"
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// countedStore counts the bytes of content that were read.
type countedStore struct {
	raft.LogStore
	read int
}

func (c *countedStore) GetLog(index uint64, l *raft.Log) error {
	err := c.LogStore.GetLog(index, l)
	c.read += len(l.Data)
	return err
}

// TestLargeEntriesAreReadOnlyWhenSent: if a follower is behind by many large values, the leader
// reads only those that it sends next, not all of them for each request.
func TestLargeEntriesAreReadOnlyWhenSent(t *testing.T) {
	t.Parallel()
	const many, size = 64, 1 << 20
	store := &countedStore{LogStore: raft.NewInmemStore()}
	covered := &CoveredLog{LogStore: store, snapshots: inMemory()}
	stored := newLeanLog(covered)
	if err := stored.StoreLogs(largeEntries(1, many, size)); err != nil {
		t.Fatal(err)
	}
	asRaft := func(g *LeanLog) (entries []*raft.Log) {
		t.Helper()
		for index := uint64(1); index <= many; index++ {
			l := new(raft.Log)
			if err := g.GetLog(index, l); err != nil || l.Index != index || l.Term != 3 {
				t.Fatalf("entry %d: %+v, %v", index, l, err)
			}
			entries = append(entries, l)
		}
		return entries
	}
	opened := newLeanLog(covered) // as after a restart
	asRaft(opened)
	for what, g := range map[string]*LeanLog{"stored": stored, "read once": opened} {
		store.read = 0
		request := &raft.AppendEntriesRequest{Entries: asRaft(g)}
		if store.read > 0 {
			t.Errorf("%s: Raft read %d bytes of content before anything was sent, want none", what, store.read)
		}
		for chunk, err := range g.Chunks(request) {
			if err != nil || len(chunk.Entries) != 3 || len(chunk.Entries[2].Data) != size {
				t.Errorf("%s: a chunk is %+v, %v", what, chunk, err)
			}
			break
		}
		if store.read != 3*size {
			t.Errorf("%s: a chunk of 3 MB read %d bytes of content, want only its own", what, store.read)
		}
	}
}

// TestReplacedEntryIsNotSent: Raft has read an entry, and then another leader has replaced it. The
// new entry is not sent in place of the old one.
func TestReplacedEntryIsNotSent(t *testing.T) {
	t.Parallel()
	g := newLeanLog(&CoveredLog{LogStore: raft.NewInmemStore(), snapshots: inMemory()})
	if err := g.StoreLogs(largeEntries(1, 2, largeBytes+1)); err != nil {
		t.Fatal(err)
	}
	old := new(raft.Log)
	if err := g.GetLog(2, old); err != nil || len(old.Data) > 0 {
		t.Fatalf("GetLog = %+v, %v; want an entry without data", old, err)
	}
	if err := g.DeleteRange(2, 2); err != nil {
		t.Fatal(err)
	}
	if err := g.StoreLog(&raft.Log{Index: 2, Term: 4, Data: []byte("new")}); err != nil {
		t.Fatal(err)
	}
	if all, err := g.LoadContent([]*raft.Log{old}); err == nil {
		t.Errorf("the old entry is replaced by %+v; want an error", all[0])
	}
	var now raft.Log
	if err := g.GetLog(2, &now); err != nil || now.Term != 4 || !bytes.Equal(now.Data, []byte("new")) {
		t.Errorf("the new entry is %+v, %v", now, err)
	}
}

// largeEntries returns n entries with the same content of size bytes.
func largeEntries(from, n, size int) (entries []*raft.Log) {
	data := make([]byte, size)
	for i := range n {
		entries = append(entries, &raft.Log{Index: uint64(from + i), Term: 3, Data: data})
	}
	return entries
}

// TestLargeRequestIsSentInChunks: each chunk continues where the previous one ended. An entry
// larger than a chunk is sent alone.
func TestLargeRequestIsSentInChunks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { // the fake clock keeps ChunksTimeLimit from cutting a request short
		const mb = 1 << 20
		for _, c := range []struct {
			entries []*raft.Log
			want    []int // entries in each chunk
		}{
			{nil, []int{0}},
			{largeEntries(8, 256, 100), []int{256}},
			{largeEntries(8, 7, mb), []int{3, 3, 1}},
			{largeEntries(8, 3, 2*ChunkBytes), []int{1, 1, 1}},
			{slices.Concat(largeEntries(8, 1, mb), largeEntries(9, 1, ChunkBytes), largeEntries(10, 2, mb)), []int{1, 1, 2}},
		} {
			whole := &raft.AppendEntriesRequest{Term: 4, PrevLogEntry: 7, PrevLogTerm: 2, Entries: c.entries, LeaderCommitIndex: 5}
			var got []int
			previous, term, sent := uint64(7), uint64(2), []*raft.Log(nil)
			for chunk, err := range new(LeanLog).Chunks(whole) {
				if err != nil {
					t.Fatal(err)
				}
				if chunk.PrevLogEntry != previous || chunk.PrevLogTerm != term || chunk.Term != 4 || chunk.LeaderCommitIndex != 5 {
					t.Errorf("the chunk after entry %d of term %d is %+v", previous, term, chunk)
				}
				got, sent = append(got, len(chunk.Entries)), append(sent, chunk.Entries...)
				if len(sent) > 0 {
					previous, term = sent[len(sent)-1].Index, sent[len(sent)-1].Term
				}
			}
			if !slices.Equal(got, c.want) || !slices.Equal(sent, c.entries) {
				t.Errorf("%d entries are sent in chunks of %v; want %v", len(c.entries), got, c.want)
			}
		}
	})
}

// TestReplayQueuesFewBytes: Raft queues 32,768 entries for the state machine, so with little
// memory, even entries of a few kilobytes are read only when they are applied. Entries that arrive
// after the start are read once.
func TestReplayQueuesFewBytes(t *testing.T) {
	t.Parallel()
	const size = 10_000
	s, err := Open(nil, nil, nil)
	if err == nil {
		err = s.Lean.StoreLogs(largeEntries(1, 101, size))
	}
	if err != nil {
		t.Fatal(err)
	}
	s.Last = 100
	s.FitTo(128 << 20)
	entries, held := make([]*raft.Log, 101), 0
	for i := range entries {
		entries[i] = new(raft.Log)
		if err := s.Lean.GetLog(uint64(i+1), entries[i]); err != nil {
			t.Fatal(err)
		}
		held += len(entries[i].Data)
	}
	if held != size || s.Lean.CountFitting(entries) != len(entries) {
		t.Errorf("Raft holds %d bytes, and %d entries fit in a chunk; want only the new entry's %d, and all", held, s.Lean.CountFitting(entries), size)
	}
	whole, err := s.Lean.LoadContent(entries)
	if err != nil || slices.ContainsFunc(whole, func(l *raft.Log) bool { return len(l.Data) != size }) {
		t.Errorf("an entry lacks its content when it is applied: %v", err)
	}
}

// interleavedLog lets a test act in the middle of a read or a deletion.
type interleavedLog struct {
	monotonicLog
	afterRead, beforeDelete, afterDelete func()
}

func callOnce(hook *func()) {
	if f := *hook; f != nil {
		*hook = nil
		f()
	}
}

func (l *interleavedLog) GetLog(index uint64, entry *raft.Log) error {
	defer callOnce(&l.afterRead)
	return l.monotonicLog.GetLog(index, entry)
}

func (l *interleavedLog) DeleteRange(from, to uint64) error {
	callOnce(&l.beforeDelete)
	defer callOnce(&l.afterDelete)
	return l.monotonicLog.DeleteRange(from, to)
}

// TestDeletedLargeEntryIsForgotten: its remembered term would make Raft accept entries that do not
// follow the log.
func TestDeletedLargeEntryIsForgotten(t *testing.T) {
	below := &interleavedLog{monotonicLog: memoryStore(t, 1).Log}
	log := newLeanLog(below)
	store := func() { must(t, below.StoreLog(entry(2, largeBytes+1))) }
	read := func() { must(t, log.GetLog(2, new(raft.Log))) }
	remove := func() { must(t, log.DeleteRange(2, 2)) }
	wantGone := func(when string) {
		if err := log.GetLog(2, new(raft.Log)); !errors.Is(err, raft.ErrLogNotFound) {
			t.Fatalf("%s: GetLog = %v, want ErrLogNotFound", when, err)
		}
	}

	store()
	below.afterRead = remove
	read()
	wantGone("after a deletion during a read")

	store()
	below.beforeDelete = read
	remove()
	wantGone("after a read during a deletion")

	store()
	read()
	below.afterDelete = func() { wantGone("at the end of a deletion") }
	remove()

	store()
	read()
	must(t, below.DeleteRange(2, 2)) // as if it were corrupt, and covered by a snapshot
	if _, err := log.LoadContent([]*raft.Log{{Index: 2, Term: 1}}); !errors.Is(err, raft.ErrLogNotFound) {
		t.Errorf("Whole = %v, want ErrLogNotFound", err)
	}
	wantGone("after its content was not found")
}

// TestOnlyStoredEntriesAreSent: a follower that stored the synthesized entry would skip the
// snapshot.
func TestOnlyStoredEntriesAreSent(t *testing.T) {
	s := memoryStore(t, 0)
	installSnapshot(t, s, 4, 1)
	must(t, s.Lean.StoreLog(entry(5, 1)))
	for from, want := range map[uint64]int{3: 0, 4: 0, 5: 1} {
		if got := len(s.Lean.Chunk(from, 6)); got != want {
			t.Errorf("the chunk from entry %d has %d entries, want %d", from, got, want)
		}
	}
	var failure error
	for _, err := range s.Lean.Chunks(&raft.AppendEntriesRequest{Entries: []*raft.Log{{Index: 4, Term: 1}}}) {
		failure = err
	}
	if !errors.Is(failure, raft.ErrLogNotFound) {
		t.Errorf("a request with the synthesized entry ends with %v, want ErrLogNotFound", failure)
	}
}
