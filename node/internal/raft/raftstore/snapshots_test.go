package raftstore

import (
	"bytes"
	"errors"
	"io"
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
)

// TestMemSnapshotsKeepNewestComplete: only complete snapshots are listed. Of the node's own
// snapshots, only the newest is kept, with its content intact.
func TestMemSnapshotsKeepNewestComplete(t *testing.T) {
	t.Parallel()
	store := inMemory()
	term := uint64(2)
	create := func(index uint64, data string) raft.SnapshotSink {
		t.Helper()
		sink, err := store.Create(1, index, term, raft.Configuration{Servers: []raft.Server{{ID: "n1"}}}, 3, nil)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := sink.Write([]byte(data)); err != nil {
			t.Fatal(err)
		}
		MarkOwn(sink)
		return sink
	}
	want := func(index uint64, data string) {
		t.Helper()
		list, err := store.List()
		if err != nil || len(list) > 1 || (len(list) == 1) != (index > 0) {
			t.Fatalf("List = %v, %v; want only the latest snapshot, if any", list, err)
		}
		if index == 0 {
			return
		}
		meta, in, err := store.Open(list[0].ID)
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(in)
		if err != nil || string(got) != data || meta.Index != index || meta.Term != term ||
			meta.ConfigurationIndex != 3 || len(meta.Configuration.Servers) != 1 || meta.Size != int64(len(data)) {
			t.Fatalf("%+v holds %q, %v; want %q of index %d", meta, got, err, data, index)
		}
	}
	end := func(end func() error) {
		t.Helper()
		if err := end(); err != nil {
			t.Fatal(err)
		}
	}
	want(0, "")
	first, second, third := create(10, "first"), create(20, "second"), create(30, "third")
	want(0, "")
	end(second.Close)
	want(20, "second")
	end(first.Close) // a newer snapshot exists
	want(20, "second")
	end(third.Cancel)
	end(third.Close) // Raft sometimes closes a cancelled snapshot
	want(20, "second")
	end(second.Cancel) // has no effect, because the snapshot is complete
	again := create(20, "another")
	end(again.Close)
	end(again.Close)
	want(20, "another")
	term = 1
	end(create(30, "of an earlier leader").Close)
	term = 2
	want(20, "another")
	term = 3
	end(create(15, "of the next leader").Close) // its log has replaced the entries after index 15
	want(15, "of the next leader")
	if _, _, err := store.Open(second.ID()); err == nil {
		t.Error("a snapshot that newer ones have replaced is still in memory")
	}
	if _, err := store.Create(0, 1, 1, raft.Configuration{}, 1, nil); err == nil {
		t.Error("creating a snapshot with an unsupported version succeeded")
	}
}

// failingSnapshots is a store that cannot open some of its snapshots.
type failingSnapshots struct {
	memSnapshots
	lost   map[string]error
	opened int
}

func (f *failingSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	f.opened++
	if err := f.lost[id]; err != nil {
		return nil, nil, err
	}
	return f.memSnapshots.Open(id)
}

// TestCorruptSnapshotStaysListed: a corrupt snapshot keeps its place in the list. It is opened
// once, counted once, and can be removed. Running out of file descriptors is not reported as
// corruption.
func TestCorruptSnapshotStaysListed(t *testing.T) {
	t.Parallel()
	store := &failingSnapshots{lost: make(map[string]error)}
	k := newCurrentSnapshots(newKnownSnapshots(store, nil, nil), 9, nil)
	take := func(index, term uint64) string {
		sink, err := k.Create(raft.SnapshotVersionMax, index, term, raft.Configuration{}, 1, nil)
		if err != nil {
			t.Fatal(err)
		}
		for range 2 { // Raft closes its own snapshots twice
			if err := sink.Close(); err != nil {
				t.Fatal(err)
			}
		}
		return sink.ID()
	}
	want := func(when string, ids ...string) {
		t.Helper()
		list, err := k.List()
		var have []string
		for _, m := range list {
			have = append(have, m.ID)
		}
		if err != nil || !slices.Equal(have, ids) {
			t.Errorf("%s: the list is %v, %v; want %v", when, have, err, ids)
		}
	}
	old, lost := take(10, 1), take(20, 2)
	late := take(30, 1)
	want("three snapshots", lost, late, old)
	store.lost[lost] = syscall.EMFILE
	if _, _, err := k.Open(lost); !errors.Is(err, syscall.EMFILE) || errors.Is(err, ErrCorruptSnapshot) {
		t.Errorf("Open with too many open files = %v, want EMFILE and not ErrCorruptSnapshot", err)
	}
	store.lost[lost] = errors.New("rotten")
	for range 3 {
		if _, _, err := k.Open(lost); !errors.Is(err, ErrCorruptSnapshot) || !errors.Is(err, store.lost[lost]) {
			t.Errorf("error = %v; want ErrCorruptSnapshot and the cause", err)
		}
	}
	if store.opened != 2 || k.corruptCount() != 1 || len(k.found) != 1 {
		t.Errorf("opened %d times, %d counted, %d reported; want 2, 1, 1", store.opened, k.corruptCount(), len(k.found))
	}
	want("one damaged", lost, late, old)
	again := take(20, 2)
	want("another with the same index", again, lost, late, old)
	if _, in, err := k.Open(again); err != nil {
		t.Error(err)
	} else {
		in.Close()
	}
	if err := k.remove(lost); err != nil {
		t.Error(err)
	}
	want("damaged one removed", again, late, old)
	if _, _, err := k.Open(lost); err == nil || errors.Is(err, ErrCorruptSnapshot) || k.corruptCount() != 1 {
		t.Errorf("open the removed snapshot: %v, with %d counted as corrupt; want another error, and 1", err, k.corruptCount())
	}
}

// TestReceivedSnapshotStays: a received snapshot can be opened until it is restored, even if the
// node has since taken newer ones. Its older snapshots are removed.
func TestReceivedSnapshotStays(t *testing.T) {
	t.Parallel()
	store := inMemory()
	create := func(index uint64, mark func(raft.SnapshotSink)) (id string) {
		t.Helper()
		sink, err := store.Create(1, index, 1, raft.Configuration{}, 1, nil)
		if err != nil {
			t.Fatal(err)
		}
		mark(sink)
		if err := sink.Close(); err != nil {
			t.Fatal(err)
		}
		return sink.ID()
	}
	old := create(10, MarkOwn)
	received := create(5, func(raft.SnapshotSink) {})
	create(20, MarkOwn)
	if _, _, err := store.Open(received); err != nil {
		t.Errorf("the received snapshot is gone before it is restored: %v", err)
	}
	if _, _, err := store.Open(old); err == nil {
		t.Error("an old snapshot can still be opened")
	}
}

// TestSupersededSnapshotStaysUntilCaughtUp: a node restores a received snapshot although it has one
// with a later term or a higher index. From then on it starts from the received one. The other
// stays until the log catches up with it, and until then the node does not vote.
func TestSupersededSnapshotStaysUntilCaughtUp(t *testing.T) {
	t.Parallel()
	type end struct{ term, index uint64 }
	for name, c := range map[string]struct {
		own, received end
		short         end // an entry that does not catch up; zero if there is none
		enough        end // an entry that catches up
	}{
		"later term and higher index":            {own: end{5, 20}, received: end{3, 12}, short: end{3, 13}, enough: end{6, 14}},
		"the same, and old entries to its index": {own: end{5, 20}, received: end{3, 12}, short: end{3, 19}, enough: end{3, 20}},
		"only a later term":                      {own: end{5, 10}, received: end{3, 12}, enough: end{3, 13}},
		"an earlier term at the same index":      {own: end{3, 12}, received: end{5, 12}, enough: end{5, 13}},
		"only a higher index":                    {own: end{3, 20}, received: end{5, 12}, enough: end{5, 13}},
	} {
		store := inMemory()
		create := func(e end) (id string) {
			t.Helper()
			sink, err := store.Create(1, e.index, e.term, raft.Configuration{}, 1, nil)
			if err == nil {
				err = sink.Close()
			}
			if err != nil {
				t.Fatal(err)
			}
			return sink.ID()
		}
		own := create(c.own)
		store.beginRestore()()
		received := create(c.received)
		store.beginRestore()()
		check := func(when string, there bool) {
			t.Helper()
			if now := store.newest().ID; now != received {
				t.Errorf("%s, %s: the node starts from %s instead of %s", name, when, now, received)
			}
			if _, _, err := store.Open(own); (err == nil) != there {
				t.Errorf("%s, %s: Open of the superseded snapshot = %v, want success only while it is kept", name, when, err)
			}
			if lacks := c.short != (end{}) && there; store.lacksEntries() != lacks {
				t.Errorf("%s, %s: lacksEntries = %v, want the opposite", name, when, !lacks)
			}
		}
		check("restored", true)
		add := func(e end) {
			if err := store.store([]*raft.Log{{Term: e.term, Index: e.index}}, func() error { return nil }); err != nil {
				t.Fatal(err)
			}
		}
		if c.short != (end{}) {
			add(c.short)
			check("not caught up", true)
		}
		add(c.enough)
		check("caught up", false)
	}
}

// TestSupersededSnapshotGoesBeforeTheNextEntry: after a crash, the node must not find it beside a
// log that does not follow it.
func TestSupersededSnapshotGoesBeforeTheNextEntry(t *testing.T) {
	s := memoryStore(t, 0)
	installSnapshot(t, s, 6, 1)
	installSnapshot(t, s, 4, 2)
	must(t, s.snapshots.store([]*raft.Log{{Index: 5, Term: 2}}, func() error {
		if n := len(s.snapshots.all()); n != 1 {
			t.Errorf("%d snapshots exist while the entry is stored, want 1", n)
		}
		return nil
	}))
}

// TestChangedSnapshotMetadataIsCorrupt: Raft's checksum covers only the state.
func TestChangedSnapshotMetadataIsCorrupt(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		old, changed   string
		older, restart bool // older: the snapshot lacks a checksum of its membership
	}{
		"ID":                     {old: `"ID":"2-8-`, changed: `"ID":"2-8-9`},
		"index":                  {old: `"Index":8`, changed: `"Index":9`},
		"size":                   {old: `"Size":`, changed: `"Size":1`},
		"member":                 {old: `"n1"`, changed: `"n3"`, older: true},
		"membership index":       {old: `"ConfigurationIndex":1`, changed: `"ConfigurationIndex":3`, older: true},
		"index, while stopped":   {old: `"Index":8`, changed: `"Index":9`, restart: true},
		"member, while stopped":  {old: `"n1"`, changed: `"n3"`, restart: true},
		"version, while stopped": {old: `"Version":1`, changed: `"Version":0`, restart: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newDiskStore(t)
			id := s.snapshot(8, 2)
			if c.older {
				must(t, os.Remove(s.snapshotFile(id, membersFile(s.snapshots.newest().Configuration, 1))))
			}
			must(t, CheckSnapshot(s.Snapshots(), id))
			path := s.snapshotFile(id, "meta.json")
			meta, err := os.ReadFile(path)
			must(t, err)
			must(t, os.WriteFile(path, bytes.Replace(meta, []byte(c.old), []byte(c.changed), 1), 0o640))
			if c.restart {
				must(t, s.reopen())
			}
			if err := CheckSnapshot(s.Snapshots(), id); !errors.Is(err, ErrCorruptSnapshot) || s.snapshots.newest().Index != 8 {
				t.Errorf("the snapshot is listed at entry %d, and reads with %v; want 8 and ErrCorruptSnapshot", s.snapshots.newest().Index, err)
			}
		})
	}
}

func TestIncompleteSnapshotIsNotListed(t *testing.T) {
	t.Parallel()
	s := newDiskStore(t)
	sink := beginSnapshot(t, s.Store, 8, 2)
	must(t, os.RemoveAll(s.snapshotFile(sink.ID()+UnfinishedSuffix, "")))
	if err := sink.Close(); err == nil || len(s.snapshots.all()) > 0 || s.failure != nil {
		t.Errorf("Close = %v, %d snapshots are listed, and the node stopped with %v; want only an error", err, len(s.snapshots.all()), s.failure)
	}
}

// TestUnremovedSnapshotStaysListed: the next start would find it.
func TestUnremovedSnapshotStaysListed(t *testing.T) {
	t.Parallel()
	s := newDiskStore(t)
	id := s.snapshot(8, 2)
	must(t, os.MkdirAll(s.snapshotFile(id+UnfinishedSuffix, "obstacle"), 0o750))
	if err := s.snapshots.remove(id); err == nil || len(s.snapshots.all()) != 1 {
		t.Errorf("remove = %v, and %d snapshots are listed; want an error and 1", err, len(s.snapshots.all()))
	}
}

// TestRestartListsEachSnapshotOnce: restoring one at startup supersedes nothing, and one without
// files can be removed.
func TestRestartListsEachSnapshotOnce(t *testing.T) {
	t.Parallel()
	s := newDiskStore(t)
	id := s.snapshot(8, 2)
	must(t, s.reopen())
	restored := s.BeginRestore()
	restored()
	if list, _ := s.Snapshots().List(); len(list) != 1 {
		t.Errorf("%d snapshots are listed, want 1", len(list))
	}
	must(t, errors.Join(CheckSnapshot(s.Snapshots(), id), os.RemoveAll(s.snapshotFile(id, "")), s.snapshots.remove(id)))
}
