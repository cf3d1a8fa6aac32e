package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
)

// apply proposes entries at the same time, so that some share a batch, and returns their results.
func apply(t *testing.T, r *raft.Raft, words ...string) (results []any, last uint64) {
	t.Helper()
	var futures []raft.ApplyFuture
	for _, w := range words {
		futures = append(futures, r.Apply([]byte(w), 0))
	}
	for _, f := range futures {
		if err := f.Error(); err != nil {
			t.Fatal(err)
		}
		results = append(results, f.Response())
		last = f.Index()
	}
	return results, last
}

// TestWrapUnderRaft: for each kind of machine, Raft returns the same results with watches as
// without, and a watcher receives all changes, with batches whole.
func TestWrapUnderRaft(t *testing.T) {
	t.Parallel()
	var words []string
	for i := range 200 {
		words = append(words, fmt.Sprintf("a=%d b=%d", i, i), "nonsense", "", fmt.Sprintf("c=%d", i), "-c")
	}
	for name, kind := range map[string]func() raft.FSM{
		"plain":    func() raft.FSM { return newLedger() },
		"batching": func() raft.FSM { return &batches{ledger: newLedger()} },
		"storing":  func() raft.FSM { return &configurations{ledger: newLedger()} },
		"both":     func() raft.FSM { return newFullLedger() },
	} {
		t.Run(name, func(t *testing.T) {
			bare, _ := apply(t, startRaft(t, kind(), raft.NewInmemStore(), raft.NewInmemSnapshotStore()), words...)
			inner := kind()
			f, ring := wrapLedger(t, inner, postings)
			w := watchAll(t, ring, 0)
			r := startRaft(t, f, raft.NewInmemStore(), raft.NewInmemSnapshotStore())
			const events = 800
			results, _ := apply(t, r, words...)
			if !reflect.DeepEqual(results, bare) {
				t.Error("Raft returned different results with the wrapper than without it")
			}
			for i, e := range next(t, w, events) {
				want := [][2]string{
					{fmt.Sprintf("put a=%d ", i/4), "0 of 2"}, {fmt.Sprintf("put b=%d ", i/4), "1 of 2"},
					{fmt.Sprintf("put c=%d ", i/4)}, {"delete c= "},
				}[i%4]
				if !strings.Contains(e, want[0]) || !strings.HasSuffix(e, want[1]) {
					t.Fatalf("event %d is %s, want %v", i, e, want)
				}
			}
			wasCalled(t, inner, r)
		})
	}
}

// wasCalled checks that Raft has called the optional methods of inner.
func wasCalled(t *testing.T, inner raft.FSM, r *raft.Raft) {
	t.Helper()
	switch inner := inner.(type) {
	case *batches:
		if slices.Max(inner.sizes) < 2 {
			t.Error("no batch had several entries")
		}
	case *configurations:
		latest := r.GetConfiguration() // the first entry of the log
		if latest.Error() != nil || !slices.Equal(inner.indexes, []uint64{1}) || !reflect.DeepEqual(inner.latest, latest.Configuration()) {
			t.Errorf("the FSM stored the configuration %v from entries %v, want %v from entry 1", inner.latest, inner.indexes, latest.Configuration())
		}
	case *fullLedger: // for such a machine Raft sends configurations to ApplyBatch
		if slices.Max(inner.batches.sizes) < 2 || len(inner.indexes) > 0 {
			t.Errorf("the FSM received batches of %v entries and stored configurations at %v, want a batch of several and no configuration", inner.batches.sizes, inner.indexes)
		}
	}
}

// TestWrapRestoreUnderRaft: a watcher receives a Reset when an operator restores a snapshot. After
// a restart from snapshot and log, it receives no old events.
func TestWrapRestoreUnderRaft(t *testing.T) {
	t.Parallel()
	log, files := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
	inner := newLedger()
	f, ring := wrapLedger(t, inner, postings)
	w := watchAll(t, ring, 0)
	r := startRaft(t, f, log, files)
	_, first := apply(t, r, "a=1")
	backup := r.Snapshot()
	if err := backup.Error(); err != nil {
		t.Fatal(err)
	}
	_, second := apply(t, r, "a=2")
	wantLines(t, next(t, w, 2),
		fmt.Sprintf(`%d put a=1 was "" of 0`, first),
		fmt.Sprintf(`%d put a=2 was "1" of %d`, second, first))

	meta, in, err := backup.Open()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	if err := r.Restore(meta, in, 0); err != nil {
		t.Fatal(err)
	}
	if got, want := next(t, w, 1), fmt.Sprintf("%d reset", second+1); got[0] != want {
		t.Errorf("after the restore: %s, want %s", got[0], want)
	}
	if values := inner.state(); values["a"] != "1" {
		t.Errorf("a is %q when the reset is received, want 1", values["a"])
	}
	_, third := apply(t, r, "a=3")
	wantLines(t, next(t, w, 1), fmt.Sprintf(`%d put a=3 was "1" of 0`, third))
	if err := r.Shutdown().Error(); err != nil {
		t.Fatal(err)
	}

	f, ring = wrapLedger(t, newLedger(), postings)
	w = watchAll(t, ring, third) // the owner has stored that this was announced
	r = startRaft(t, f, log, files)
	_, fourth := apply(t, r, "a=4")
	wantLines(t, next(t, w, 1), fmt.Sprintf(`%d put a=4 was "3" of %d`, fourth, third))
}

// TestWrapSnapshotFromLeader: a follower that was away too long gets a snapshot instead of the log.
// Its watchers receive a Reset immediately, even if no event follows.
func TestWrapSnapshotFromLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, there := raft.NewInmemTransport("")
		here, transport := raft.NewInmemTransport("")
		there.Connect(here, transport)
		transport.Connect(there.LocalAddr(), there)
		leader := startRaftOn(t, there, newLedger(), raft.NewInmemStore(), raft.NewInmemSnapshotStore())

		inner := newLedger()
		f, ring := wrapLedger(t, inner, postings)
		w := watchAll(t, ring, 0)
		joinRaft(t, "n2", transport, f, raft.NewInmemStore(), raft.NewInmemSnapshotStore())
		if err := leader.AddNonvoter("n2", here, 0, 0).Error(); err != nil {
			t.Fatal(err)
		}
		_, seen := apply(t, leader, "a=1")
		wantLines(t, next(t, w, 1), fmt.Sprintf(`%d put a=1 was "" of 0`, seen))

		there.Disconnect(here)
		apply(t, leader, "a=2", "a=3", "a=4", "a=5")
		if err := leader.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		there.Connect(here, transport)
		wantLines(t, next(t, w, 1), fmt.Sprintf(`%d reset`, seen+1))
		if values := inner.state(); values["a"] != "5" {
			t.Errorf("a is %q when the reset is received, want 5", values["a"])
		}
		_, last := apply(t, leader, "a=6")
		wantLines(t, next(t, w, 1), fmt.Sprintf(`%d put a=6 was "5" of 0`, last))
	})
}

// lossyTransport loses the answer to the first snapshot that it sends.
type lossyTransport struct {
	*raft.InmemTransport
	lost atomic.Bool
}

func (f *lossyTransport) InstallSnapshot(
	id raft.ServerID, to raft.ServerAddress, request *raft.InstallSnapshotRequest, answer *raft.InstallSnapshotResponse, data io.Reader,
) error {
	err := f.InmemTransport.InstallSnapshot(id, to, request, answer, data)
	if err == nil && answer.Success && f.lost.CompareAndSwap(false, true) {
		return errors.New("the connection was lost")
	}
	return err
}

func snapshotFiles(t *testing.T) raft.SnapshotStore {
	t.Helper()
	files, err := raft.NewFileSnapshotStoreWithLogger(t.TempDir(), 2, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// TestWrapSnapshotTwice: Raft sends a snapshot again if the response was lost. Then the second
// Reset has the revision of the next entry, and watchers still learn of that entry.
func TestWrapSnapshotTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, there := raft.NewInmemTransport("")
		here, transport := raft.NewInmemTransport("")
		there.Connect(here, transport)
		transport.Connect(there.LocalAddr(), there)
		network := &lossyTransport{InmemTransport: there}
		leader := startRaftOn(t, network, newLedger(), raft.NewInmemStore(), snapshotFiles(t))

		inner := newLedger()
		f, ring := wrapLedger(t, inner, postings)
		w := watchAll(t, ring, 0)
		joinRaft(t, "n2", transport, f, raft.NewInmemStore(), snapshotFiles(t))
		if err := leader.AddNonvoter("n2", here, 0, 0).Error(); err != nil {
			t.Fatal(err)
		}
		_, seen := apply(t, leader, "a=1")
		wantLines(t, next(t, w, 1), fmt.Sprintf(`%d put a=1 was "" of 0`, seen))

		there.Disconnect(here)
		apply(t, leader, "a=2")
		if err := leader.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		there.Connect(here, transport)
		nextUntil(t, w, fmt.Sprintf(`%d reset`, seen+2))
		if !network.lost.Load() {
			t.Fatal("the transport dropped no response")
		}
		apply(t, leader, "a=3") // at the revision seen+2
		nextUntil(t, w, fmt.Sprintf(`%d reset`, seen+3))
		if values := inner.state(); values["a"] != "3" {
			t.Errorf("a is %q when the reset is received, want 3", values["a"])
		}
		// Entries that change nothing also take indexes, so the log catches up.
		_, last := apply(t, leader, "", "a=4")
		wantLines(t, next(t, w, 1), fmt.Sprintf(`%d put a=4 was "3" of 0`, last))
	})
}

// nextUntil receives Resets and Lagged events up to the given Reset.
func nextUntil(t *testing.T, w *fanout.Watcher, reset string) {
	t.Helper()
	for {
		switch e := next(t, w, 1)[0]; {
		case e == reset:
			return
		case !strings.Contains(e, " reset") && !strings.Contains(e, " lagged "):
			t.Fatalf("received %s before %s", e, reset)
		}
	}
}

// fakeLeader speaks Raft's protocol as the leader of n2, which is a non-voter.
type fakeLeader struct {
	t         *testing.T
	transport *raft.InmemTransport
	to        raft.ServerAddress
}

func (l fakeLeader) header() raft.RPCHeader {
	addr := []byte(l.transport.LocalAddr())
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("n1"), Addr: addr}
}

const leadsIn = 2 // the term of the fake leader

// install sends a snapshot with the given index.
func (l fakeLeader) install(index uint64, state string) {
	l.t.Helper()
	request := &raft.InstallSnapshotRequest{
		RPCHeader: l.header(), SnapshotVersion: raft.SnapshotVersionMax, Term: leadsIn,
		LastLogIndex: index, LastLogTerm: leadsIn, Size: int64(len(state)), ConfigurationIndex: 1,
		Configuration: raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{
			{ID: "n1", Address: l.transport.LocalAddr()}, {Suffrage: raft.Nonvoter, ID: "n2", Address: l.to},
		}}),
	}
	var answer raft.InstallSnapshotResponse
	if err := l.transport.InstallSnapshot("n2", l.to, request, &answer, strings.NewReader(state)); err != nil || !answer.Success {
		l.t.Fatalf("InstallSnapshot at index %d: error %v, success %v", index, err, answer.Success)
	}
}

// commit sends committed entries that follow an index.
func (l fakeLeader) commit(after uint64, words ...string) {
	l.t.Helper()
	request := &raft.AppendEntriesRequest{RPCHeader: l.header(), Term: leadsIn, PrevLogEntry: after, PrevLogTerm: leadsIn}
	for _, w := range words {
		after++
		request.Entries = append(request.Entries, &raft.Log{Index: after, Term: leadsIn, Data: []byte(w)})
	}
	request.LeaderCommitIndex = after
	var answer raft.AppendEntriesResponse
	if err := l.transport.AppendEntries("n2", l.to, request, &answer); err != nil || !answer.Success {
		l.t.Fatalf("AppendEntries through index %d: error %v, success %v", after, err, answer.Success)
	}
}

// TestWrapRollbackUnderRaft: a snapshot that was delayed in the network arrives after its node has
// applied later entries. Raft installs it and applies these entries again. Watchers receive a Reset
// for each change until the log is past what they have seen, and then the changes themselves.
func TestWrapRollbackUnderRaft(t *testing.T) {
	for name, c := range map[string]struct {
		inner raft.FSM
		again string // the last Reset
		ahead []string
	}{
		"plain":    {newLedger(), `10 reset`, []string{`11 put b=1 was "" of 0`, `12 put b=2 was "1" of 11`}},
		"batching": {&batches{ledger: newLedger()}, `8 reset`, []string{`11 reset`, `12 put b=2 was "1" of 0`}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, there := raft.NewInmemTransport("")
				here, transport := raft.NewInmemTransport("")
				there.Connect(here, transport)
				transport.Connect(there.LocalAddr(), there)
				var log bytes.Buffer
				ring := newRing(t)
				f, err := Wrap(c.inner, postings, WrapOptions{Ring: ring, Logger: slog.New(slog.NewTextHandler(&log, nil))})
				if err != nil {
					t.Fatal(err)
				}
				w := watchAll(t, ring, 0)
				r := joinRaft(t, "n2", transport, f, raft.NewInmemStore(), snapshotFiles(t))
				leader := fakeLeader{t, there, here}

				leader.install(2, `{"a":"2"}`)
				leader.commit(2, "a=3", "a=4", "a=5", "a=6")
				nextUntil(t, w, `1 reset`)
				wantLines(t, next(t, w, 4), `3 put a=3 was "2" of 0`,
					`4 put a=4 was "3" of 3`, `5 put a=5 was "4" of 4`, `6 put a=6 was "5" of 5`)
				leader.install(4, `{"a":"4"}`)
				nextUntil(t, w, `7 reset`)
				leader.commit(6, "a=7") // 5 and 6 are applied again
				nextUntil(t, w, c.again)
				if s := stateOf(t, f); s != `{"a":"7"}`+"\n" {
					t.Errorf("the state at the last reset is %s, want a=7", s)
				}
				leader.commit(7, "", "nonsense", "", "b=1") // 8 to 11
				wantLines(t, next(t, w, 1), c.ahead[0])
				leader.commit(11, "b=2")
				wantLines(t, next(t, w, 1), c.ahead[1])
				if err := r.Shutdown().Error(); err != nil {
					t.Fatal(err)
				}
				if n := strings.Count(log.String(), "\n"); n != 1 || !strings.Contains(log.String(), "an old snapshot was restored") {
					t.Errorf("want one log line about an old snapshot, got:\n%s", &log)
				}
			})
		})
	}
}

// TestWrapRestartAfterRollback: after a rollback the ring's revisions are above the log's. The
// lower one of Dispatcher.Revision and AppliedIndex is right for DispatcherOptions.After, and
// watchers miss no change after the restart.
func TestWrapRestartAfterRollback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, there := raft.NewInmemTransport("")
		here, transport := raft.NewInmemTransport("")
		there.Connect(here, transport)
		leader := fakeLeader{t, there, here}
		log, files := raft.NewInmemStore(), snapshotFiles(t)

		f, ring := wrapLedger(t, newLedger(), postings)
		w := watchAll(t, ring, 0)
		r := joinRaft(t, "n2", transport, f, log, files)
		leader.install(2, `{"a":"2"}`)
		nextUntil(t, w, `1 reset`)
		leader.commit(2, "a=3", "a=4")
		wantLines(t, next(t, w, 2), `3 put a=3 was "2" of 0`, `4 put a=4 was "3" of 3`)
		leader.install(4, `{"a":"4"}`)
		nextUntil(t, w, `5 reset`)
		if err := r.Shutdown().Error(); err != nil {
			t.Fatal(err)
		}
		after := min(ring.Revision(), r.AppliedIndex())

		f, ring = wrapLedger(t, newLedger(), postings)
		w = watchAll(t, ring, after)
		joinRaft(t, "n2", transport, f, log, files)
		leader.commit(4, "a=5")
		wantLines(t, next(t, w, 1), `5 put a=5 was "4" of 0`)
	})
}

// TestWrapRollback: after a rollback, watchers get one Reset for each batch that changes something,
// and none for the others.
func TestWrapRollback(t *testing.T) {
	ring := newRing(t)
	var log bytes.Buffer
	f, err := Wrap(&batches{ledger: newLedger()}, func(l *raft.Log, result any) []Change {
		if string(l.Data) == "x=1" {
			panic("bad")
		}
		return postings(l, result)
	}, WrapOptions{Ring: ring, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	reader := ring.Cursor(0)
	defer reader.Close()
	saw := func(want ...string) {
		t.Helper()
		wantLines(t, lines(reader.Poll(make([]*fanout.Event, 0, 16))), want...)
	}
	batch := func(index uint64, words ...string) {
		var logs []*raft.Log
		for i, w := range words {
			logs = append(logs, entry(index+uint64(i), w))
		}
		f.(raft.BatchingFSM).ApplyBatch(logs)
	}
	restore := func(state string) {
		f.Restore(io.NopCloser(strings.NewReader(state)))
	}
	batch(1, "a=1", "b=1", "a=2")
	saw(`1 put a=1 was "" of 0`, `2 put b=1 was "" of 0`, `3 put a=2 was "1" of 1`)
	restore(`{"a":"1"}`) // its index is 1
	saw(`4 reset`)
	batch(2, "b=1")
	saw(`5 reset`)
	batch(3, "nonsense", "")
	saw()
	restore(`{"a`)
	saw()
	batch(5, "") // the state of inner is unknown
	saw(`6 reset`)
	if !strings.Contains(log.String(), "could not be restored") {
		t.Errorf("want a log line about a failed restore, got:\n%s", &log)
	}
	batch(6, "x=1") // its changes are unknown
	saw(`7 reset`)
	batch(7, "", "c=1", "a=3", "")
	saw(`10 reset`)
	batch(11, "c=2", "b=2")
	saw(`11 put c=2 was "1" of 0`, `12 put b=2 was "1" of 0`)
	restore(`{}`) // its index is 12
	saw(`13 reset`)
	batch(13, "d=1")
	saw(`14 reset`)
	batch(16, "d=3") // the index in between was an entry of Raft's own
	saw(`16 put d=3 was "1" of 0`)
	restore(`{}`) // its index is 20
	saw(`17 reset`)
	batch(21, "d=2")
	saw(`20 reset`, `21 put d=2 was "" of 0`)
}
