package fsm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"reflect"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/documented"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestWithoutRing: a state machine without a ring applies and restores.
func TestWithoutRing(t *testing.T) {
	f := New(Options{})
	for i, c := range []Command{{Op: CommandInit, Cluster: testCluster}, put("k", "v")} {
		l := &raft.Log{Index: uint64(i + 1), Data: c.Append(nil)}
		if r := f.Apply(l).(Result); r.Err != nil {
			t.Errorf("Apply(%v) = %+v, want success", c.Op, r)
		}
	}
	if err := f.Restore(io.NopCloser(bytes.NewReader(snapshotOf(t, f)))); err != nil {
		t.Fatal(err)
	}
	if e, err := f.Get("k"); err != nil || string(e.Value) != "v" {
		t.Errorf("after a restore, Get(k) = %+v, %v; want the value v", e, err)
	}
}

func TestInitSetsTheClusterOnce(t *testing.T) {
	m := newMachine(t, 8)
	if c, ok := m.Cluster(); ok {
		t.Errorf("before init, Cluster() = %+v, want none", c)
	}
	if r := m.init(); r != (Result{Revision: 1}) {
		t.Errorf("the first init = %+v, want success at revision 1", r)
	}
	if r := m.do(Command{Op: CommandInit, Cluster: Cluster{ID: "other", MaxValueBytes: 1}}); r != (Result{Revision: 2}) {
		t.Errorf("the second init = %+v, want success at revision 2", r)
	}
	if c, ok := m.Cluster(); !ok || c != testCluster {
		t.Errorf("Cluster() = %+v, %v; want %+v", c, ok, testCluster)
	}
	if ev := m.events(); len(ev) != 0 {
		t.Errorf("init published the events %v, want none", ev)
	}
}

func TestNothingBeforeInit(t *testing.T) {
	m := newMachine(t, 8)
	for _, c := range []Command{put("k", "v"), del("k")} {
		if r := m.do(c); !errors.Is(r.Err, errNotInitialized) {
			t.Errorf("%v before init = %+v, want errNotInitialized", c.Op, r)
		}
	}
	if m.Len() != 0 || m.Revision() != 2 {
		t.Errorf("the store has %d keys at revision %d, want 0 at revision 2", m.Len(), m.Revision())
	}
}

// TestCommandsOneByOne follows one key through many commands. A command that fails produces no
// event and leaves the key unchanged.
func TestCommandsOneByOne(t *testing.T) {
	m := newMachine(t, 8)
	m.init()            // revision 1
	steps := []struct { // at revision 2, 3, …
		c    Command
		prev uint64
		err  error
		at   uint64 // revision in the ConflictError
	}{
		/* 2 */ {c: del("k"), err: ErrNotFound},
		/* 3 */ {c: put("k", "a").at(7), err: ErrConflict, at: 0},
		/* 4 */ {c: del("k").at(0), err: ErrNotFound},
		/* 5 */ {c: put("k", "a").at(0), prev: 0},
		/* 6 */ {c: put("k", "b").at(0), err: ErrConflict, at: 5},
		/* 7 */ {c: put("k", "b").at(4), err: ErrConflict, at: 5},
		/* 8 */ {c: put("k", "b").at(5), prev: 5},
		/* 9 */ {c: put("k", ""), prev: 8},
		/* 10 */ {c: put("k", strings.Repeat("x", 17)), err: ErrValueTooLarge},
		/* 11 */ {c: put("", "v"), err: fanout.ErrBadKey},
		/* 12 */ {c: put(strings.Repeat("k", fanout.MaxKeyBytes+1), "v"), err: fanout.ErrBadKey},
		/* 13 */ {c: del(""), err: fanout.ErrBadKey},
		/* 14 */ {c: Command{Op: 99}, err: ErrBadCommand},
		/* 15 */ {c: del("k").at(8), err: ErrConflict, at: 9},
		/* 16 */ {c: del("k").at(9), prev: 9},
		/* 17 */ {c: del("k").at(9), err: ErrNotFound},
		/* 18 */ {c: put("k", strings.Repeat("x", 16)), prev: 16},
		/* 19 */ {c: del("k"), prev: 18},
		/* 20 */ {c: put("k", "z").at(19), err: ErrConflict, at: 0},
	}
	for i, s := range steps {
		before, errBefore := m.Get("k")
		events := len(m.events())
		r := m.do(s.c)
		want := uint64(i + 2)
		if r.Revision != want || r.PrevRevision != s.prev || !errors.Is(r.Err, s.err) {
			t.Fatalf("command %d = %+v, want PrevRevision %d and error %v", want, r, s.prev, s.err)
		}
		if m.Revision() != want {
			t.Fatalf("Revision() = %d, want %d", m.Revision(), want)
		}
		var conflict *ConflictError
		if errors.As(r.Err, &conflict) != (s.err == ErrConflict) || conflict != nil && *conflict != (ConflictError{"k", s.at}) {
			t.Fatalf("revision %d: conflict %+v, want revision %d", want, conflict, s.at)
		}
		if s.err != nil {
			after, errAfter := m.Get("k")
			if !reflect.DeepEqual(before, after) || !reflect.DeepEqual(errBefore, errAfter) || len(m.events()) != events {
				t.Fatalf("command %d failed, but published an event or changed the entry: before %+v, after %+v", want, before, after)
			}
		}
	}
}

func TestEventsAreExactlyTheChanges(t *testing.T) {
	m := newMachine(t, 8)
	m.init()                    // 1
	m.do(put("a", "1"))         // 2
	m.do(put("b", ""))          // 3
	m.do(put("a", "2").at(999)) // 4: conflict
	m.do(put("a", "2"))         // 5
	m.do(put("b", "3"))         // 6
	m.do(del("a"))              // 7
	m.do(del("a"))              // 8: not found
	m.do(put("a", "4"))         // 9
	want := []*fanout.Event{
		{Op: fanout.Put, Key: "a", Value: []byte("1"), Revision: 2},
		{Op: fanout.Put, Key: "b", Value: []byte{}, Revision: 3},
		{Op: fanout.Put, Key: "a", Value: []byte("2"), PrevValue: []byte("1"), Revision: 5, PrevRevision: 2},
		{Op: fanout.Put, Key: "b", Value: []byte("3"), PrevValue: []byte{}, Revision: 6, PrevRevision: 3},
		{Op: fanout.Delete, Key: "a", PrevValue: []byte("2"), Revision: 7, PrevRevision: 5},
		{Op: fanout.Put, Key: "a", Value: []byte("4"), Revision: 9, PrevRevision: 7},
	}
	got := m.events()
	if len(got) != len(want) {
		t.Fatalf("%d events, want %d", len(got), len(want))
	}
	for i, w := range want {
		w.Time = timeAt(w.Revision)
		if g := sameEvent(got[i]); !reflect.DeepEqual(g, w) {
			t.Errorf("event %d:\n got %+v\nwant %+v", i, g, w)
		}
	}
	e, err := m.Get("a")
	if want := (Entry{Key: "a", Value: []byte("4"), Revision: 9, Time: timeAt(9)}); err != nil || !reflect.DeepEqual(e, want) {
		t.Errorf("Get: %+v, %v; want %+v", e, err, want)
	}
	if _, err := m.Get("missing"); !errors.Is(err, ErrNotFound) {
		t.Errorf("Get of a missing key = %v, want ErrNotFound", err)
	}
}

// sameEvent copies the exported fields of an event.
func sameEvent(e *fanout.Event) *fanout.Event {
	return &fanout.Event{
		Op: e.Op, Key: e.Key, Value: e.Value, PrevValue: e.PrevValue,
		Revision: e.Revision, PrevRevision: e.PrevRevision, Time: e.Time,
		Batch: e.Batch, BatchSize: e.BatchSize,
	}
}

func TestApplyBatchSkipsNonCommands(t *testing.T) {
	m := newMachine(t, 8)
	got := m.ApplyBatch([]*raft.Log{
		{Index: 1, Type: raft.LogConfiguration, Data: []byte("not a command")},
		logOf(2, Command{Op: CommandInit, Cluster: testCluster}),
		logOf(3, put("k", "v")),
		{Index: 4, Type: raft.LogConfiguration},
	})
	want := []any{nil, Result{Revision: 2}, Result{Revision: 3}, nil}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("responses %+v, want %+v", got, want)
	}
	if m.Revision() != 3 {
		t.Errorf("Revision() = %d, want 3: a configuration entry is not a command", m.Revision())
	}
	if got := m.ApplyBatch(nil); len(got) != 0 {
		t.Errorf("ApplyBatch(nil) = %v, want no responses", got)
	}
}

// TestApplyRetainsNoLogData: the state machine keeps no part of an entry's Data, which belongs to
// Raft's log store.
func TestApplyRetainsNoLogData(t *testing.T) {
	m := newMachine(t, 8)
	m.init()
	l := logOf(2, put("key", "value"))
	m.Apply(l)
	for i := range l.Data {
		l.Data[i] = '!'
	}
	e, err := m.Get("key")
	if err != nil || string(e.Value) != "value" || e.Key != "key" {
		t.Errorf("Get(key) = %+v, %v; want the original key and value", e, err)
	}
	if cap(e.Value) != len(e.Value) {
		t.Errorf("a value of %d bytes has capacity %d, so receivers that append would share memory", len(e.Value), cap(e.Value))
	}
}

func TestTimeIsTheSameOnEveryReplica(t *testing.T) {
	m := newMachine(t, 8)
	m.init()
	now := time.Now().In(time.FixedZone("leader", 3600))
	for i, at := range []time.Time{now, {}, time.Unix(0, 0), time.Unix(0, -1)} {
		l := logOf(uint64(i+2), put(fmt.Sprint(i), ""))
		l.AppendedAt = at
		m.Apply(l)
	}
	other := newMachine(t, 8)
	if err := restore(other.FSM, snapshotOf(t, m.FSM)); err != nil {
		t.Fatal(err)
	}
	for i, want := range []time.Time{time.Unix(0, now.UnixNano()).UTC(), {}, time.Unix(0, 0).UTC(), time.Unix(0, -1).UTC()} {
		for _, f := range []*FSM{m.FSM, other.FSM} {
			if e, err := f.Get(fmt.Sprint(i)); err != nil || e.Time != want {
				t.Errorf("time %d is %v, want %v (%v)", i, e.Time, want, err)
			}
		}
	}
}

func TestBadCommandsAreLoggedSparingly(t *testing.T) {
	var out bytes.Buffer
	m := newLoggingMachine(t, 8, slog.New(slog.NewTextHandler(&out, nil)))
	for i := range uint64(100) {
		m.Apply(logOfData(2*i+1, []byte("garbage")))
		m.Apply(logOf(2*i+2, del("missing"))) // is understood
	}
	if n := strings.Count(out.String(), "rejected a command"); n != 7 { // 1, 2, 4, … 64
		t.Errorf("logged %d lines for 100 rejected commands, want 7:\n%s", n, out.String())
	}
}

// TestAnEventComesAfterItsChange reads events while changes are made. When an event is received,
// its change must be in the store and Revision must include it. Events are published batch by
// batch.
func TestAnEventComesAfterItsChange(t *testing.T) {
	const batches, size = 100, 50
	m := newMachine(t, 8)
	m.init()
	c := m.ring.Cursor(0)
	defer c.Close()
	var done atomic.Bool
	go func() {
		defer done.Store(true)
		for range batches {
			logs := make([]*raft.Log, size)
			for i := range logs {
				m.last++
				logs[i] = logOf(m.last, put(fmt.Sprint("k", i%3), fmt.Sprint(m.last)))
			}
			m.ApplyBatch(logs)
		}
	}()

	for seen, last := 0, uint64(1); seen < batches*size; {
		ended := done.Load()
		events := c.Poll(make([]*fanout.Event, 0, 2048))
		if len(events) == 0 {
			if ended {
				t.Fatalf("received %d of %d events", seen, batches*size)
			}
			runtime.Gosched()
			continue
		}
		if end := events[len(events)-1].Revision; (end-1)%size != 0 {
			t.Fatalf("published up to revision %d, in the middle of a batch", end)
		}
		for _, e := range events {
			if e.Op == fanout.Lagged {
				seen += int(e.Revision - e.PrevRevision + 1)
				last = e.Revision
				continue
			}
			if e.Revision != last+1 {
				t.Fatalf("event at revision %d follows %d", e.Revision, last)
			}
			last = e.Revision
			seen++
			if r := m.Revision(); r < e.Revision {
				t.Fatalf("received the event of revision %d while the store is at revision %d", e.Revision, r)
			}
			if entry, err := m.Get(e.Key); err != nil || entry.Revision < e.Revision {
				t.Fatalf("received the event of revision %d while Get returns %+v, %v", e.Revision, entry, err)
			}
		}
	}
}

// TestAResetComesAfterItsState: while a reader still uses the old state, no watcher receives the
// Reset.
func TestAResetComesAfterItsState(t *testing.T) {
	m := newMachine(t, 8)
	m.init()
	snapshot := snapshotOf(t, m.FSM)
	c := m.ring.Cursor(0)
	defer c.Close()
	restored := make(chan error, 1)
	m.mu.RLock() // like a reader
	go func() { restored <- restore(m.FSM, snapshot) }()
	for range 10_000 {
		if events := c.Poll(make([]*fanout.Event, 0, 8)); len(events) > 0 {
			t.Errorf("received %+v while a reader still held the old state", events[0])
			break
		}
		runtime.Gosched()
	}
	m.mu.RUnlock()
	if err := wait.Receive(t, "the restore returns", restored); err != nil {
		t.Fatal(err)
	}
	if events := c.Poll(make([]*fanout.Event, 0, 8)); !t.Failed() && (len(events) != 1 || events[0].Op != fanout.Reset) {
		t.Errorf("received %+v, want a reset", events)
	}
}

// TestReadersSeeWholeBatches changes one key at the start and one at the end of each batch. A
// reader that sees the first at a revision must find the second at that revision or later.
func TestReadersSeeWholeBatches(t *testing.T) {
	t.Parallel()
	const batches, size = 3000, 50
	m := newMachine(t, 8)
	m.init()
	done := make(chan struct{})
	go func() {
		defer close(done)
		logs := make([]*raft.Log, size)
		for range batches {
			for i := range logs {
				key := "between"
				switch i {
				case 0:
					key = "a"
				case size - 1:
					key = "b"
				}
				m.last++
				logs[i] = logOf(m.last, put(key, ""))
			}
			m.ApplyBatch(logs)
		}
	}()
	for {
		select {
		case <-done:
			return
		default:
		}
		a, errA := m.Get("a")
		b, errB := m.Get("b")
		if errA == nil && (errB != nil || b.Revision <= a.Revision) {
			t.Fatalf("a is at revision %d and b at %d (%v), want b to be newer", a.Revision, b.Revision, errB)
		}
		if errB == nil && m.Revision() < b.Revision {
			t.Fatalf("b is at revision %d, ahead of the store at %d", b.Revision, m.Revision())
		}
	}
}

// TestProgressWithoutAnEvent: watchers learn that the state has advanced to a revision that changed
// nothing. Otherwise a mirror would wait for it forever.
func TestProgressWithoutAnEvent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newMachine(t, 16)
		registry, err := fanout.NewRegistry(fanout.RegistryOptions{})
		if err != nil {
			t.Fatal(err)
		}
		d, err := fanout.NewDispatcher(m.ring, registry, fanout.DispatcherOptions{})
		if err != nil {
			t.Fatal(err)
		}
		go d.Run(t.Context())
		w, err := registry.Watch(t.Context(), ">", fanout.WithProgress())
		if err != nil {
			t.Fatal(err)
		}
		m.init()
		m.do(put("k", ""))
		m.do(del("none"))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for reached := uint64(0); reached < m.last; {
			e, err := w.Next(ctx)
			if err != nil {
				t.Fatalf("Next failed after revision %d of %d: %v", reached, m.last, err)
			}
			reached = e.Revision
		}
	})
}

// TestAwait: Await returns with the batch that reaches the revision, not before, and also after a
// restored snapshot.
func TestAwait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMachine(t, 8)
		m.init() // 1
		await := func(ctx context.Context, revision uint64) chan error {
			done := make(chan error, 1)
			go func() { done <- m.Await(ctx, revision) }()
			return done
		}
		if err := m.Await(t.Context(), 1); err != nil {
			t.Fatal(err)
		}
		at2, at4, also4 := await(t.Context(), 2), await(t.Context(), 4), await(t.Context(), 4)
		m.do(put("a", "")) // 2
		synctest.Wait()
		if len(at2) != 1 || len(at4) != 0 {
			t.Fatal("at revision 2, want Await(2) to return and Await(4) to keep waiting")
		}
		m.do(del("missing")) // 3
		synctest.Wait()
		if len(at4) != 0 {
			t.Fatal("Await(4) returned at revision 3")
		}
		m.do(del("missing")) // 4: a command that failed counts
		if err := errors.Join(<-at2, <-at4, <-also4); err != nil {
			t.Fatal(err)
		}

		ctx, cancel := context.WithCancelCause(t.Context())
		hasty, patient := await(ctx, 6), await(t.Context(), 6)
		synctest.Wait()
		cause := errors.New("gone")
		cancel(cause)
		if err := <-hasty; !errors.Is(err, cause) {
			t.Fatalf("Await with a canceled context = %v, want its cause", err)
		}
		other := newMachine(t, 8)
		other.init()
		for range 5 {
			other.do(put("b", "")) // up to 6
		}
		if err := m.Restore(io.NopCloser(bytes.NewReader(snapshotOf(t, other.FSM)))); err != nil {
			t.Fatal(err)
		}
		if err := <-patient; err != nil {
			t.Fatal(err)
		}
	})
}

// TestAwaitHammer: Await never misses the batch that it waits for, even if no other batch follows.
func TestAwaitHammer(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	m := newMachine(t, 8)
	m.init()
	const rounds = 50_000
	through := make(chan error)
	go func() {
		for revision := uint64(2); revision <= rounds; revision++ {
			through <- m.Await(ctx, revision)
		}
	}()
	for m.last < rounds {
		for range m.last % 64 { // so that the two goroutines meet at different steps
			m.Revision()
		}
		m.do(put("a", ""))
		if err := wait.Receive(t, "the wait returns", through); err != nil {
			t.Fatalf("Await missed revision %d: %v", m.last, err)
		}
	}
}

// TestZeroFSM: a zero FSM is an empty state machine without a ring, whatever is called first.
func TestZeroFSM(t *testing.T) {
	all, errAll := fanout.PatternFilter(">")
	one, errOne := fanout.KeyFilter("a")
	if err := errors.Join(errAll, errOne); err != nil {
		t.Fatal(err)
	}
	for name, call := range map[string]func(*FSM){
		"Get": func(f *FSM) {
			if _, err := f.Get("a"); !errors.Is(err, ErrNotFound) {
				t.Errorf("Get: %v", err)
			}
		},
		"Len":      func(f *FSM) { f.Len() },
		"Revision": func(f *FSM) { f.Revision() },
		"Time":     func(f *FSM) { f.Time() },
		"expiry":   func(f *FSM) { f.NextExpiry() },
		"List":     func(f *FSM) { f.List(all) },
		"one":      func(f *FSM) { f.List(one) },
		"State":    func(f *FSM) { f.State(all) },
		"Since":    func(f *FSM) { f.Since(all, 0) },
		"since":    func(f *FSM) { f.Since(one, 0) },
		"Backup":   func(f *FSM) { f.Backup() },
		"Cluster":  func(f *FSM) { f.Cluster() },
		"Restore": func(f *FSM) {
			if err := restore(f, snapshotOf(t, smallMachine(t).FSM)); err != nil {
				t.Errorf("Restore: %v", err)
			}
		},
	} {
		f := new(FSM)
		call(f)
		init := Command{Op: CommandInit, Cluster: Cluster{ID: "x", MaxValueBytes: 100}}
		for i, c := range []Command{init, put("a", "1")} {
			f.Apply(&raft.Log{Index: uint64(100 + i), Data: c.Append(nil)})
		}
		if e, err := f.Get("a"); err != nil || string(e.Value) != "1" {
			t.Errorf("after %s, Get(a) = %q, %v; want 1", name, e.Value, err)
		}
	}
}

// TestZeroLists: the values returned with an error have no entries.
func TestZeroLists(t *testing.T) {
	for _, l := range []Listing{{}, Listing{}.Clone()} {
		for e := range l.Entries() {
			t.Errorf("Entries yielded %+v, want nothing", e)
		}
	}
	for _, all := range []Changes{{}, Changes{}.Clone()} {
		for c := range all.All() {
			t.Errorf("All yielded %+v, want nothing", c)
		}
	}
}

// TestReplicasAgree applies one log to two replicas: to one entry by entry, to the other in batches
// of any size. At any point the second one is replaced by a replica restored from its snapshot.
// Both must return the same results and write the same snapshot.
func TestReplicasAgree(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		keep := rapid.IntRange(1, 4).Draw(rt, "keep")
		log := drawLog(rt)
		one, two := newMachine(t, keep), newMachine(t, keep)
		for rest := log; len(rest) > 0; {
			n := rapid.IntRange(1, len(rest)).Draw(rt, "batch")
			got := two.ApplyBatch(rest[:n])
			for i, l := range rest[:n] {
				if want := one.Apply(l); !sameResponse(want, got[i]) {
					rt.Fatalf("entry %d: the response is %+v on one replica, but %+v on the other", l.Index, want, got[i])
				}
			}
			if rapid.Bool().Draw(rt, "restore") {
				fresh := newMachine(t, keep)
				if err := restore(fresh.FSM, snapshotOf(t, two.FSM)); err != nil {
					rt.Fatal(err)
				}
				two = fresh
			}
			rest = rest[n:]
		}
		if a, b := snapshotOf(t, one.FSM), snapshotOf(t, two.FSM); !bytes.Equal(a, b) {
			rt.Fatalf("snapshots differ:\n%x\n%x", a, b)
		}
	})
}

func drawLog(t *rapid.T) []*raft.Log {
	some := &model{time: time.Hour}
	entry := rapid.Custom(func(t *rapid.T) *raft.Log {
		switch rapid.IntRange(0, 9).Draw(t, "entry") {
		case 0:
			return &raft.Log{Type: raft.LogConfiguration}
		case 1:
			return &raft.Log{Data: rapid.SliceOf(rapid.Byte()).Draw(t, "garbage")}
		case 2:
			return &raft.Log{Data: commandGenerator().Draw(t, "any").Append(nil)}
		}
		return &raft.Log{Data: drawChange(t, some).Append(nil)}
	})
	log := rapid.SliceOfN(entry, 1, 60).Draw(t, "log")
	if rapid.IntRange(0, 9).Draw(t, "init") > 0 {
		first := []*raft.Log{{Data: Command{Op: CommandInit, Cluster: testCluster}.Append(nil)}}
		if rapid.IntRange(0, 4).Draw(t, "upgrade") > 0 {
			first = append(first, &raft.Log{Data: Command{Op: CommandUpgrade, Format: LatestFormat}.Append(nil)})
		}
		log = append(first, log...)
	}
	index := uint64(0)
	for _, l := range log {
		index += rapid.Uint64Range(1, 3).Draw(t, "step")
		l.Index, l.Term, l.AppendedAt = index, testTerm, timeAt(index)
	}
	return log
}

func sameResponse(a, b any) bool {
	x, ok := a.(Result)
	y, _ := b.(Result)
	if !ok {
		return a == nil && b == nil
	}
	same := (x.Err == nil) == (y.Err == nil) && (x.Err == nil || x.Err.Error() == y.Err.Error())
	return same && x.Revision == y.Revision && x.PrevRevision == y.PrevRevision
}

// node is a Raft server whose stores outlive it.
type node struct {
	*machine
	raft *raft.Raft
}

func startNode(t *testing.T, log *raft.InmemStore, files raft.SnapshotStore) *node {
	t.Helper()
	n := &node{machine: newMachine(t, keptTombstones)}
	n.raft = startRaft(t, n.FSM, log, files)
	return n
}

// startRaft starts a cluster of one node, and returns when its log has been applied. The cluster
// ends with the test at the latest.
func startRaft(t *testing.T, machine raft.FSM, log *raft.InmemStore, files raft.SnapshotStore) *raft.Raft {
	t.Helper()
	_, transport := raft.NewInmemTransport("")
	return startRaftOn(t, transport, machine, log, files)
}

func startRaftOn(t *testing.T, transport raft.Transport, machine raft.FSM, log *raft.InmemStore, files raft.SnapshotStore) *raft.Raft {
	t.Helper()
	servers := raft.Configuration{Servers: []raft.Server{{ID: "n1", Address: transport.LocalAddr()}}}
	err := raft.BootstrapCluster(testConfig("n1"), log, log, files, transport, servers)
	if err != nil && !errors.Is(err, raft.ErrCantBootstrap) {
		t.Fatal(err)
	}
	r := joinRaft(t, "n1", transport, machine, log, files)
	wait.Receive(t, "Raft elects a leader", r.LeaderCh())
	if err := r.Barrier(0).Error(); err != nil {
		t.Fatal(err)
	}
	return r
}

// joinRaft starts a server that knows only the other servers in its log. Use several servers only
// inside synctest.Test: in real time, a slow disk makes requests between them time out.
func joinRaft(t *testing.T, id raft.ServerID, transport raft.Transport, machine raft.FSM, log *raft.InmemStore, files raft.SnapshotStore) *raft.Raft {
	t.Helper()
	r, err := raft.NewRaft(testConfig(id), machine, log, log, files, transport)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Shutdown().Error() })
	return r
}

func testConfig(id raft.ServerID) *raft.Config {
	config := raft.DefaultConfig()
	config.LocalID = id
	config.LogOutput = io.Discard
	config.HeartbeatTimeout = 50 * time.Millisecond
	config.ElectionTimeout = 50 * time.Millisecond
	config.LeaderLeaseTimeout = 50 * time.Millisecond
	config.CommitTimeout = time.Millisecond
	config.TrailingLogs = 1
	return config
}

func (n *node) stop() { n.raft.Shutdown().Error() }

func (n *node) propose(t *testing.T, c Command) Result {
	t.Helper()
	future := n.raft.Apply(c.Append(nil), 0)
	if err := future.Error(); err != nil {
		t.Fatal(err)
	}
	r := future.Response().(Result)
	if r.Revision != future.Index() {
		t.Fatalf("the result has revision %d, want the entry's index, %d", r.Revision, future.Index())
	}
	return r
}

// TestUnderRaft runs the state machine under Raft, which also sends it entries of its own. The test
// restarts it from snapshot and log, and then restores a backup.
func TestUnderRaft(t *testing.T) {
	t.Parallel()
	log := raft.NewInmemStore()
	files, err := raft.NewFileSnapshotStoreWithLogger(t.TempDir(), 2, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	n := startNode(t, log, files)
	if r := n.Revision(); r != 0 {
		t.Errorf("a new cluster is at revision %d before any command, want 0", r)
	}
	n.propose(t, Command{Op: CommandInit, Cluster: testCluster})
	for i := range 100 {
		n.propose(t, put(fmt.Sprint(i%30), fmt.Sprint(i)))
	}
	n.propose(t, del("7"))
	backup := n.raft.Snapshot()
	if err := backup.Error(); err != nil {
		t.Fatal(err)
	}
	saved := snapshotOf(t, n.FSM)
	deleted := n.propose(t, del("8")).Revision
	if r := n.propose(t, put("9", "x").at(1)); !errors.Is(r.Err, ErrConflict) {
		t.Errorf("a conflicting put = %+v, want ErrConflict", r)
	}
	want := snapshotOf(t, n.FSM)
	n.stop()

	n = startNode(t, log, files)
	if !bytes.Equal(snapshotOf(t, n.FSM), want) {
		t.Error("the state changed across a restart")
	}
	if r := n.propose(t, put("8", "")); r.PrevRevision != deleted {
		t.Errorf("put after the restart = %+v, want PrevRevision %d", r, deleted)
	}

	meta, in, err := backup.Open()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	if err := n.raft.Restore(meta, in, 0); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(snapshotOf(t, n.FSM), saved) {
		t.Error("the state after the operator's restore differs from the saved one")
	}
}

func TestDocumentedNumbers(t *testing.T) {
	protocol := documented.Open(t, "../docs/reference/protocol.md")
	protocol.Says("Up to 128 keys that expire together", MaxBatch, 128)
	protocol.Says("five minutes", RequestLifetime, 5*time.Minute)
	protocol.Says("until 131,072 newer IDs", keptRequests, 131_072)
	limits := documented.Open(t, "../docs/reference/limits.md")
	limits.Says("remembers | The last 65,536", keptTombstones, 65_536)
	limits.Says("87600h", MaxTTL, 87_600*time.Hour)
}
