package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// wantRejected checks that restoring in fails with want and leaves m unchanged.
func wantRejected(t *testing.T, m *machine, in io.Reader, want error) {
	t.Helper()
	before, events := snapshotOf(t, m.FSM), len(m.events())
	err := m.Restore(io.NopCloser(in))
	if !errors.Is(err, want) {
		t.Errorf("Restore() = %v, want %v", err, want)
	}
	if !bytes.Equal(snapshotOf(t, m.FSM), before) || len(m.events()) != events {
		t.Error("a rejected snapshot changed the state")
	}
}

func TestRestoreReplacesEverything(t *testing.T) {
	source, m := smallMachine(t), newMachine(t, 4)
	m.init()
	m.do(put("before", "1"))
	m.do(del("before"))
	snapshot := snapshotOf(t, source.FSM)
	// One byte at a time, because a reader may return as little as it likes.
	if err := m.Restore(io.NopCloser(iotest.OneByteReader(bytes.NewReader(snapshot)))); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(snapshotOf(t, m.FSM), snapshot) {
		t.Error("the restored state differs from the snapshot")
	}
	ev := m.events()
	if n := len(ev); n != 2 || ev[0].Op != fanout.Lagged || ev[1].Op != fanout.Reset || ev[1].Revision != source.Revision() {
		t.Errorf("the events are %+v, want a Lagged event and then a reset at revision %d", ev, source.Revision())
	}
	m.last = source.last
	if r := m.do(put("gone", "")); r.Err != nil || r.PrevRevision != 4 {
		t.Errorf("put after the restore = %+v, want success with PrevRevision 4", r)
	}
}

func TestRestoreRejectsEveryTruncation(t *testing.T) {
	m, snapshot := smallMachine(t), snapshotOf(t, smallMachine(t).FSM)
	for n := range snapshot {
		wantRejected(t, m, bytes.NewReader(snapshot[:n]), ErrCorruptSnapshot)
	}
}

func TestRestoreRejectsEveryFlippedBit(t *testing.T) {
	longtest.SkipRace(t, "uses one goroutine")
	t.Parallel()
	m, snapshot := smallMachine(t), snapshotOf(t, smallMachine(t).FSM)
	for i := range len(snapshot) * 8 {
		flipped := slices.Clone(snapshot)
		flipped[i/8] ^= 1 << (i % 8)
		wantRejected(t, m, bytes.NewReader(flipped), ErrCorruptSnapshot)
	}
}

// TestRestoreDistinguishesReadErrorFromCorruption: an operator reacts differently to the two.
func TestRestoreDistinguishesReadErrorFromCorruption(t *testing.T) {
	m, snapshot := smallMachine(t), snapshotOf(t, smallMachine(t).FSM)
	for n := range len(snapshot) + 1 {
		in := io.MultiReader(bytes.NewReader(snapshot[:n]), iotest.ErrReader(errDisk))
		wantRejected(t, m, in, errDisk)
	}
}

func TestRestoreReportsUnsupportedFormat(t *testing.T) {
	snapshot := snapshotOf(t, smallMachine(t).FSM)
	snapshot[len(snapshotMagic)] = LatestFormat + 1
	err := restore(smallMachine(t).FSM, snapshot)
	if !errors.Is(err, ErrCorruptSnapshot) || !strings.Contains(err.Error(), fmt.Sprint("it has format ", LatestFormat+1)) {
		t.Errorf("Restore() = %v, want an ErrCorruptSnapshot that specifies the format", err)
	}
}

// TestRestoreDoesNotTrustClaimedSizes restores a record that claims 64 MiB and ends early.
func TestRestoreDoesNotTrustClaimedSizes(t *testing.T) {
	var out bytes.Buffer
	w := newSnapshotWriter(&out)
	w.magic(LatestFormat)
	w.record(recordHeader, (&snapshot{revision: 1, cluster: Cluster{ID: "x", MaxValueBytes: MaxValueLimit}}).appendHeader)
	w.write(protowire.AppendVarint(protowire.AppendTag(nil, recordEntry, protowire.BytesType), MaxValueLimit))
	if err := w.out.Flush(); err != nil {
		t.Fatal(err)
	}
	m := newMachine(t, 4)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	err := restore(m.FSM, out.Bytes())
	runtime.ReadMemStats(&after)
	if !errors.Is(err, ErrCorruptSnapshot) || !strings.Contains(err.Error(), errTruncated.Error()) {
		t.Errorf("Restore() = %v, want an ErrCorruptSnapshot that reports truncation", err)
	}
	if got := after.TotalAlloc - before.TotalAlloc; got > 1<<20 {
		t.Errorf("Restore allocated %d bytes for a %d-byte snapshot, want at most 1 MiB", got, out.Len())
	}
}

// FuzzRestore modifies snapshots, and corrects their checksum if asked to. If a snapshot is
// accepted, the restored state must write the same bytes.
func FuzzRestore(f *testing.F) {
	for _, m := range []*machine{newMachine(f, 4), smallMachine(f), format4Machine(f)} {
		snapshot := snapshotOf(f, m.FSM)
		f.Add(snapshot, false)
		f.Add(snapshot[:len(snapshot)-4], true)
	}
	f.Fuzz(func(t *testing.T, in []byte, mend bool) {
		if mend {
			in = protowire.AppendFixed32(slices.Clip(in), crc32.Checksum(in, castagnoli))
		}
		m := newMachine(t, 4)
		m.init()
		m.do(put("k", "v"))
		before := snapshotOf(t, m.FSM)
		err := restore(m.FSM, in)
		after := snapshotOf(t, m.FSM)
		switch {
		case err == nil && !bytes.Equal(after, in):
			t.Fatalf("Restore accepted %x, but the next snapshot is %x", in, after)
		case err != nil && !errors.Is(err, ErrCorruptSnapshot):
			t.Fatalf("Restore() = %v, want ErrCorruptSnapshot", err)
		case err != nil && !bytes.Equal(after, before):
			t.Fatal("a rejected snapshot changed the state")
		}
	})
}

// TestRestoreOfAnOlderStateIsSeen: if an operator restores an old state, readers that have seen
// higher revisions still receive the Reset.
func TestRestoreOfAnOlderStateIsSeen(t *testing.T) {
	m := newMachine(t, 4)
	m.init()
	m.do(put("k", "1"))
	older := snapshotOf(t, m.FSM)
	for range 10 {
		m.do(put("k", "2"))
	}
	before := m.Revision()
	reader := m.ring.Cursor(before) // has read everything
	defer reader.Close()
	if err := m.Restore(io.NopCloser(bytes.NewReader(older))); err != nil {
		t.Fatal(err)
	}
	m.last++ // Raft gives the restored state an index of its own
	after := m.do(put("k", "3")).Revision
	events := reader.Poll(make([]*fanout.Event, 0, 8))
	if len(events) != 2 || events[0].Op != fanout.Reset || events[0].Revision != before+1 || events[1].Revision != after {
		t.Fatalf("a reader at %d saw %+v; want a reset, and the put at %d", before, events, after)
	}
}

// TestInitialAfterOlderState: a watch that begins with a restored older state reads it once,
// although its Reset has a higher revision than the state.
func TestInitialAfterOlderState(t *testing.T) {
	m := newMachine(t, 4)
	m.init()
	m.do(put("k", "1"))
	older := snapshotOf(t, m.FSM)
	m.do(put("k", "2"))
	registry, err := fanout.NewRegistry(fanout.RegistryOptions{Snapshot: m.State})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := fanout.NewDispatcher(m.ring, registry, fanout.DispatcherOptions{}); err != nil {
		t.Fatal(err)
	}
	if err := m.Restore(io.NopCloser(bytes.NewReader(older))); err != nil {
		t.Fatal(err)
	}
	w, err := registry.Watch(t.Context(), ">", fanout.WithInitial())
	if err != nil {
		t.Fatal(err)
	}
	m.last++ // Raft gives the restored state an index of its own
	m.do(put("k", "3"))
	wantLines(t, waiting(w), `2 put k=1 was "" of 0`, `4 progress`, `5 put k=3 was "1" of 2`)
}

// TestEveryRestoreIsSeen: a reader that is up to date receives a Reset for every restore, in
// whatever order older and newer states are restored, and also after a rejected one.
func TestEveryRestoreIsSeen(t *testing.T) {
	m := newMachine(t, 4)
	m.init()
	m.do(put("k", "1"))
	oldest := snapshotOf(t, m.FSM)
	m.do(put("k", "2"))
	older := snapshotOf(t, m.FSM)
	for range 10 {
		m.do(put("k", "3"))
	}
	reader := m.ring.Cursor(m.Revision())
	defer reader.Close()
	for i, snapshot := range [][]byte{oldest, oldest, older, oldest} {
		if err := restore(m.FSM, snapshot); err != nil {
			t.Fatal(err)
		}
		m.last++ // Raft gives each restored state an index of its own
		events := reader.Poll(make([]*fanout.Event, 0, 8))
		if len(events) != 1 || events[0].Op != fanout.Reset || events[0].Revision > m.last {
			t.Fatalf("restore %d: a reader saw %+v; want one reset, at %d or below", i, events, m.last)
		}
	}
}

// TestRestoreOfAStateBeforeInit: Cluster returns the constants of the restored state, and none if
// that is from before Init.
func TestRestoreOfAStateBeforeInit(t *testing.T) {
	m := newMachine(t, 4)
	empty := snapshotOf(t, m.FSM)
	m.init()
	if err := restore(m.FSM, empty); err != nil {
		t.Fatal(err)
	}
	if c, ok := m.Cluster(); ok {
		t.Errorf("before init, Cluster() = %+v, want none", c)
	}
	m.last++
	another := Cluster{ID: "another", MaxValueBytes: 8}
	m.do(Command{Op: CommandInit, Cluster: another})
	if c, ok := m.Cluster(); !ok || c != another {
		t.Errorf("the cluster is %+v, %v; want %+v", c, ok, another)
	}
}

// TestRollbackPublishesResets: after a restore, the log continues below revisions that the ring has
// had, because only this node, as a leader, had restored the later state. Watchers receive a Reset
// for each batch, and the changes themselves when the log has caught up.
func TestRollbackPublishesResets(t *testing.T) {
	m := newMachine(t, 16)
	m.init()
	m.do(put("k", "1"))
	older, last := snapshotOf(t, m.FSM), m.last
	m.last += 6
	m.do(put("k", "alone"))
	known := m.ring.Cursor(m.last)
	defer known.Close()
	restore := func() {
		t.Helper()
		if err := m.Restore(io.NopCloser(bytes.NewReader(older))); err != nil {
			t.Fatal(err)
		}
		m.last = last
	}
	restore()
	m.do(put("k", "2"))
	restore() // again, while the log is still below
	before := m.ring.Revision()
	m.do(del("none"))
	if m.ring.Revision() != before {
		t.Error("watchers receive a Reset although nothing has changed")
	}
	resets, puts, shown := 0, 0, last
	for puts < 3 && resets < 20 {
		begun := m.ring.Cursor(m.last) // a reader that knows the state
		m.ApplyBatch([]*raft.Log{logOf(m.last+1, put("k", "3")), logOf(m.last+2, put("l", "3"))})
		m.last += 2
		for name, r := range map[string]*fanout.Cursor{"an earlier reader": known, "a new reader": begun} {
			events := r.Poll(make([]*fanout.Event, 0, 8))
			if len(events) == 0 {
				t.Fatalf("%s received no event for the changes up to revision %d", name, m.last)
			}
			e := events[len(events)-1]
			if e.Op == fanout.Put && e.Revision != m.last || e.Op != fanout.Put && (e.Op != fanout.Reset || puts > 0 && r == known) {
				t.Fatalf("%s: unexpected last event, %v at revision %d, for the changes up to revision %d", name, e.Op, e.Revision, m.last)
			}
			if r != known {
				continue
			}
			if e.Revision <= shown {
				t.Fatalf("received %v at revision %d after revision %d", e.Op, e.Revision, shown)
			}
			shown = e.Revision
			if e.Op == fanout.Put {
				puts++
			} else {
				resets++
			}
		}
		begun.Close()
	}
	if resets < 3 || puts < 3 {
		t.Errorf("the test covered %d resets and %d batches of changes, want at least 3 of each", resets, puts)
	}
}

// TestSinceAcrossARestore: if a backup is restored after a long search has begun, the changes are
// not known any more.
func TestSinceAcrossARestore(t *testing.T) {
	m := newMachine(t, 4)
	m.init()
	m.do(put("k", ""))
	m.store.floor = m.last // as after a restore
	if _, err := m.copySince(filterOf(t, ">"), 1); !errors.Is(err, ErrGone) {
		t.Errorf("copySince a revision before the restore = %v, want ErrGone", err)
	}
}

// forged returns a snapshot with a right checksum and the content that fill writes.
func forged(fill func(*snapshotWriter)) []byte { return forgedIn(LatestFormat, fill) }

func forgedIn(format int, fill func(*snapshotWriter)) []byte {
	var out bytes.Buffer
	w := newSnapshotWriter(&out)
	w.magic(format)
	fill(w)
	if err := w.finish(); err != nil {
		panic(err)
	}
	return out.Bytes()
}

// TestRestoreChecksContent restores snapshots whose checksum is right and whose content is wrong.
func TestRestoreChecksContent(t *testing.T) {
	type writer = *snapshotWriter
	const now = RequestLifetime + 10
	fields := func(w writer, kind protowire.Number, parts ...[]byte) {
		w.record(kind, func(dst []byte) []byte { return append(dst, slices.Concat(parts...)...) })
	}
	number := func(n protowire.Number, v uint64) []byte { return appendUint(nil, n, v) }
	header := func(w writer) { // revision 9, after 6 deletes, of which 4 are kept
		w.record(recordHeader, (&snapshot{revision: 9, time: now, cluster: testCluster, tombstones: tombstoneRing{deletes: 6}}).appendHeader)
	}
	entry := func(w writer, e Entry) { w.record(recordEntry, e.appendRecord) }
	tomb := func(w writer, ts tombstone) { w.record(recordTombstone, ts.appendRecord) }
	req := func(w writer, q request) { w.record(recordRequest, q.appendRecord) }
	ended := func(w writer, entries, tombstones, requests uint64) {
		fields(w, recordTrailer, number(trailerEntries, entries), number(trailerTombstones, tombstones), number(trailerRequests, requests))
	}
	trailer := func(w writer, entries, tombstones uint64) { ended(w, entries, tombstones, 0) }
	of := func(revision uint64) Result { return Result{Revision: revision} }
	sound := forged(func(w writer) {
		header(w)
		entry(w, Entry{Key: "a", Revision: 9, Expires: now + MaxTTL})
		entry(w, Entry{Key: "b", Value: make([]byte, testCluster.MaxValueBytes), Revision: 1})
		tomb(w, tombstone{key: "x", revision: 1, sequence: 2})
		tomb(w, tombstone{key: "y", revision: 1, sequence: 5})
		req(w, request{id: "r", time: 11, Result: of(1)})
		req(w, request{id: strings.Repeat("i", MaxRequestIDBytes), time: now, Result: Result{Revision: 9, Err: &ConflictError{Key: "k"}}})
		ended(w, 2, 2, 2)
	})
	if err := restore(newMachine(t, 4).FSM, sound); err != nil {
		t.Fatalf("Restore rejected a valid snapshot: %v", err)
	}

	cases := map[string]func(writer){
		"nothing":   func(writer) {},
		"no header": func(w writer) { trailer(w, 0, 0) },
		"floor above": func(w writer) {
			w.record(recordHeader, (&snapshot{revision: 9, floor: 10}).appendHeader)
			trailer(w, 0, 0)
		},
		"floor not needed": func(w writer) {
			w.record(recordHeader, func(dst []byte) []byte {
				return appendUint((&snapshot{revision: 9, floor: 9}).appendHeader(dst), headerFloor, 9)
			})
			trailer(w, 0, 0)
		},
		"two headers":     func(w writer) { header(w); header(w); trailer(w, 0, 0) },
		"no trailer":      header,
		"two trailers":    func(w writer) { header(w); trailer(w, 0, 0); trailer(w, 0, 0) },
		"unknown record":  func(w writer) { header(w); fields(w, 7); trailer(w, 0, 0) },
		"checksum early":  func(w writer) { header(w); fields(w, recordChecksum); trailer(w, 0, 0) },
		"wrong key count": func(w writer) { header(w); entry(w, Entry{Key: "a", Revision: 1}); trailer(w, 0, 0) },
		"wrong tombstone count": func(w writer) {
			header(w)
			trailer(w, 0, 1)
		},
		"entry after tombstone": func(w writer) {
			header(w)
			tomb(w, tombstone{key: "x", revision: 1, sequence: 2})
			entry(w, Entry{Key: "a", Revision: 1})
			trailer(w, 1, 1)
		},
		"keys out of order": func(w writer) {
			header(w)
			entry(w, Entry{Key: "b", Revision: 1})
			entry(w, Entry{Key: "a", Revision: 1})
			trailer(w, 2, 0)
		},
		"key twice": func(w writer) {
			header(w)
			entry(w, Entry{Key: "a", Revision: 1})
			entry(w, Entry{Key: "a", Revision: 1})
			trailer(w, 1, 0)
		},
		"empty key":      func(w writer) { header(w); entry(w, Entry{Revision: 1}); trailer(w, 1, 0) },
		"revision 0":     func(w writer) { header(w); entry(w, Entry{Key: "a"}); trailer(w, 1, 0) },
		"later revision": func(w writer) { header(w); entry(w, Entry{Key: "a", Revision: 10}); trailer(w, 1, 0) },
		"key too long": func(w writer) {
			header(w)
			entry(w, Entry{Key: strings.Repeat("k", fanout.MaxKeyBytes+1), Revision: 1})
			trailer(w, 1, 0)
		},
		"value too long": func(w writer) {
			header(w)
			entry(w, Entry{Key: "a", Value: make([]byte, testCluster.MaxValueBytes+1), Revision: 1})
			trailer(w, 1, 0)
		},
		"record too long": func(w writer) {
			header(w)
			entry(w, Entry{Key: "a", Value: make([]byte, 2000), Revision: 1})
			trailer(w, 1, 0)
		},
		"entry without value": func(w writer) {
			header(w)
			fields(w, recordEntry, appendBytes(nil, entryKey, "a"), number(entryRevision, 1))
			trailer(w, 1, 0)
		},
		"entry with unknown field": func(w writer) {
			header(w)
			w.record(recordEntry, func(dst []byte) []byte {
				return appendUint((&Entry{Key: "a", Revision: 1}).appendRecord(dst), 6, 1)
			})
			trailer(w, 1, 0)
		},
		"tombstone of a living key": func(w writer) {
			header(w)
			entry(w, Entry{Key: "a", Revision: 1})
			tomb(w, tombstone{key: "a", revision: 1, sequence: 2})
			trailer(w, 1, 1)
		},
		"tombstone twice": func(w writer) {
			header(w)
			tomb(w, tombstone{key: "x", revision: 1, sequence: 2})
			tomb(w, tombstone{key: "x", revision: 1, sequence: 3})
			trailer(w, 0, 2)
		},
		"tombstone that is forgotten": func(w writer) { header(w); tomb(w, tombstone{key: "x", revision: 1, sequence: 1}); trailer(w, 0, 1) },
		"tombstone of the future":     func(w writer) { header(w); tomb(w, tombstone{key: "x", revision: 1, sequence: 6}); trailer(w, 0, 1) },
		"tombstones out of order": func(w writer) {
			header(w)
			tomb(w, tombstone{key: "x", revision: 1, sequence: 3})
			tomb(w, tombstone{key: "y", revision: 1, sequence: 2})
			trailer(w, 0, 2)
		},
		"deletes that go back": func(w writer) {
			header(w)
			tomb(w, tombstone{key: "x", revision: 2, sequence: 2})
			tomb(w, tombstone{key: "y", revision: 1, sequence: 3})
			trailer(w, 0, 2)
		},
		"expires too late": func(w writer) {
			header(w)
			entry(w, Entry{Key: "a", Revision: 1, Expires: now + MaxTTL + 1})
			trailer(w, 1, 0)
		},
		"expires before all time": func(w writer) {
			header(w)
			entry(w, Entry{Key: "a", Revision: 1, Expires: -1})
			trailer(w, 1, 0)
		},
		"expires at 0": func(w writer) {
			header(w)
			w.record(recordEntry, func(dst []byte) []byte {
				return appendUint((&Entry{Key: "a", Revision: 1}).appendRecord(dst), entryExpires, 0)
			})
			trailer(w, 1, 0)
		},
		"wrong request count": func(w writer) { header(w); ended(w, 0, 0, 1) },
		"request twice": func(w writer) {
			header(w)
			req(w, request{id: "r", time: now, Result: of(1)})
			req(w, request{id: "r", time: now, Result: of(2)})
			ended(w, 0, 0, 2)
		},
		"requests out of order": func(w writer) {
			header(w)
			req(w, request{id: "r", time: now, Result: of(2)})
			req(w, request{id: "s", time: now, Result: of(1)})
			ended(w, 0, 0, 2)
		},
		"requests back in time": func(w writer) {
			header(w)
			req(w, request{id: "r", time: now, Result: of(1)})
			req(w, request{id: "s", time: now - 1, Result: of(2)})
			ended(w, 0, 0, 2)
		},
		"forgotten request":      func(w writer) { header(w); req(w, request{id: "r", time: 10, Result: of(1)}); ended(w, 0, 0, 1) },
		"request of the future":  func(w writer) { header(w); req(w, request{id: "r", time: now + 1, Result: of(1)}); ended(w, 0, 0, 1) },
		"request at revision 0":  func(w writer) { header(w); req(w, request{id: "r", time: now}); ended(w, 0, 0, 1) },
		"request later revision": func(w writer) { header(w); req(w, request{id: "r", time: now, Result: of(10)}); ended(w, 0, 0, 1) },
		"request after itself": func(w writer) {
			header(w)
			req(w, request{id: "r", time: now, Result: Result{Revision: 3, PrevRevision: 3}})
			ended(w, 0, 0, 1)
		},
		"request without id": func(w writer) { header(w); req(w, request{time: now, Result: of(1)}); ended(w, 0, 0, 1) },
		"request id too long": func(w writer) {
			header(w)
			req(w, request{id: strings.Repeat("i", MaxRequestIDBytes+1), time: now, Result: of(1)})
			ended(w, 0, 0, 1)
		},
		"request without key": func(w writer) {
			header(w)
			req(w, request{id: "r", time: now, Result: Result{Revision: 1, Err: &NotFoundError{}}})
			ended(w, 0, 0, 1)
		},
		"failed after a change": func(w writer) {
			header(w)
			req(w, request{id: "r", time: now, Result: Result{Revision: 2, PrevRevision: 1, Err: &NotFoundError{"k"}}})
			ended(w, 0, 0, 1)
		},
		"too many, counted as kept": func(w writer) {
			header(w)
			for i := range uint64(5) {
				req(w, request{id: string('a' + rune(i)), time: now, Result: of(i + 1)})
			}
			ended(w, 0, 0, 4)
		},
		"too many requests": func(w writer) {
			header(w)
			for i := range uint64(5) {
				req(w, request{id: string('a' + rune(i)), time: now, Result: of(i + 1)})
			}
			ended(w, 0, 0, 5)
		},
		"tombstone after request": func(w writer) {
			header(w)
			req(w, request{id: "r", time: now, Result: of(1)})
			tomb(w, tombstone{key: "x", revision: 1, sequence: 2})
			ended(w, 0, 1, 1)
		},
		"time beyond all time": func(w writer) {
			w.record(recordHeader, (&snapshot{revision: 9, time: maxTime + 1, cluster: testCluster}).appendHeader)
			trailer(w, 0, 0)
		},
		"time 0": func(w writer) {
			w.record(recordHeader, func(dst []byte) []byte {
				return appendUint((&snapshot{revision: 9, cluster: testCluster}).appendHeader(dst), headerTime, 0)
			})
			trailer(w, 0, 0)
		},
		"time without a cluster": func(w writer) {
			fields(w, recordHeader, number(headerRevision, 1), number(headerDeletes, 0), number(headerTime, 1))
			trailer(w, 0, 0)
		},
		"request without a cluster": func(w writer) {
			fields(w, recordHeader, number(headerRevision, 1), number(headerDeletes, 0))
			req(w, request{id: "r", Result: of(1)})
			ended(w, 0, 0, 1)
		},
		"half a cluster": func(w writer) {
			fields(w, recordHeader, number(headerRevision, 1), number(headerDeletes, 0), appendBytes(nil, headerClusterID, "x"))
			trailer(w, 0, 0)
		},
		"bad cluster": func(w writer) {
			fields(w, recordHeader, number(headerRevision, 1), number(headerDeletes, 0),
				appendBytes(nil, headerClusterID, "x"), number(headerMaxValue, MaxValueLimit+1))
			trailer(w, 0, 0)
		},
		"keys without a cluster": func(w writer) {
			fields(w, recordHeader, number(headerRevision, 1), number(headerDeletes, 0))
			entry(w, Entry{Key: "a", Revision: 1})
			trailer(w, 1, 0)
		},
		"deletes without a cluster": func(w writer) {
			fields(w, recordHeader, number(headerRevision, 1), number(headerDeletes, 1))
			trailer(w, 0, 0)
		},
	}
	m := smallMachine(t)
	for name, fill := range cases {
		t.Run(name, func(t *testing.T) { wantRejected(t, m, bytes.NewReader(forged(fill)), ErrCorruptSnapshot) })
	}
	t.Run("two requests of one revision, before renewals could share one", func(t *testing.T) {
		shared := func(w writer) {
			header(w)
			req(w, request{id: "r", time: now, Result: of(1)})
			req(w, request{id: "s", time: now, Result: of(1)})
			ended(w, 0, 0, 2)
		}
		wantRejected(t, m, bytes.NewReader(forgedIn(WindowFormat-1, shared)), ErrCorruptSnapshot)
		if err := smallMachine(t).Restore(io.NopCloser(bytes.NewReader(forged(shared)))); err != nil {
			t.Errorf("in format %d: %v", LatestFormat, err)
		}
	})
	t.Run("something after the end", func(t *testing.T) {
		wantRejected(t, m, bytes.NewReader(append(slices.Clone(sound), 0)), ErrCorruptSnapshot)
	})
}
