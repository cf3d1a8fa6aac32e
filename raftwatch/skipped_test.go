package raftwatch

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// database is a state machine that outlives its Raft, as one on disk does. It skips the entries
// that it already holds.
type database struct {
	*services
	applied   uint64
	keepState bool // it ignores snapshots, because it is never older than its own
}

func newDatabase() *database {
	d := &database{services: newServices()}
	d.addresses["schema"] = "1"
	return d
}

func (d *database) Apply(l *raft.Log) any {
	if l.Type != raft.LogCommand || l.Index <= d.applied {
		return []string(nil)
	}
	d.applied = l.Index
	return d.services.Apply(l)
}

func (d *database) Restore(r io.ReadCloser) error {
	if d.keepState {
		return nil
	}
	d.applied = 0
	return d.services.Restore(r)
}

// batchingDatabase also receives Raft's configuration entries.
type batchingDatabase struct{ *database }

func (d batchingDatabase) ApplyBatch(logs []*raft.Log) (results []any) {
	for _, l := range logs {
		results = append(results, d.Apply(l))
	}
	return results
}

// restartable is an application with a single Raft node.
type restartable struct {
	inMemory, keepState, noRestore, batching, noAwait bool
	empty, noState                                    bool

	db        *database
	logs      *raft.InmemStore
	snapshots *raft.InmemSnapshotStore
	machine   *Machine
	raft      *raft.Raft
}

func (a *restartable) start(t *testing.T) {
	t.Helper()
	config := raft.DefaultConfig()
	config.LocalID, config.LogOutput, config.NoSnapshotRestoreOnStart = "n1", io.Discard, a.noRestore
	address, transport := raft.NewInmemTransport("n1")
	if a.db == nil {
		a.logs, a.snapshots = raft.NewInmemStore(), raft.NewInmemSnapshotStore()
		members := raft.Configuration{Servers: []raft.Server{{ID: config.LocalID, Address: address}}}
		if err := raft.BootstrapCluster(config, a.logs, a.logs, a.snapshots, transport, members); err != nil {
			t.Fatal(err)
		}
	}
	if a.db == nil || a.inMemory {
		a.db = newDatabase()
		a.db.keepState = a.keepState
		if a.empty {
			clear(a.db.addresses)
		}
	}
	var inner raft.FSM = a.db
	if a.batching {
		inner = batchingDatabase{a.db}
	}
	o := Options{Changes: changesOf, State: a.db.All}
	if a.noState {
		o.State = nil
	}
	var err error
	if a.machine, err = New(inner, o); err != nil {
		t.Fatal(err)
	}
	if a.raft, err = raft.NewRaft(config, a.machine.FSM(), a.logs, a.logs, a.snapshots, transport); err != nil {
		t.Fatal(err)
	}
	wait.Within(t, "the election", func() bool { return <-a.raft.LeaderCh() })
	if a.noAwait {
		return
	}
	if err := a.machine.AwaitReplay(wait.Bounded(t), a.raft, a.logs); err != nil {
		t.Fatal(err)
	}
}

func (a *restartable) stop() {
	a.raft.Shutdown().Error()
	a.machine.Close()
}

func (a *restartable) write(t *testing.T, words string) uint64 {
	t.Helper()
	f := a.raft.Apply([]byte(words), 0)
	if err := wait.Within(t, "Apply", f.Error); err != nil {
		t.Fatal(err)
	}
	return f.Index()
}

// TestResumeAfterRestart: however an application is restarted, a watcher that resumes receives every
// later change, or a Reset. One that has handled the last entry receives no Reset, unless that entry
// is only in a snapshot. With a machine in memory, the same holds from the first replayed change on.
func TestResumeAfterRestart(t *testing.T) {
	t.Parallel()
	for name, kind := range map[string]restartable{
		"in memory":                      {inMemory: true},
		"restores its snapshot":          {},
		"ignores its snapshot":           {keepState: true},
		"NoSnapshotRestoreOnStart":       {noRestore: true},
		"batches":                        {noRestore: true, batching: true},
		"without AwaitReplay":            {noRestore: true, noAwait: true},
		"batches, without AwaitReplay":   {keepState: true, batching: true, noAwait: true},
		"in memory, without AwaitReplay": {inMemory: true, noAwait: true},

		"empty, in memory":                        {empty: true, inMemory: true},
		"empty, restores its snapshot":            {empty: true},
		"empty, ignores its snapshot":             {empty: true, keepState: true},
		"empty, NoSnapshotRestoreOnStart":         {empty: true, noRestore: true},
		"empty, batches":                          {empty: true, noRestore: true, batching: true},
		"empty, without AwaitReplay":              {empty: true, keepState: true, noAwait: true},
		"without State, in memory":                {noState: true, inMemory: true},
		"without State, restores its snapshot":    {noState: true},
		"without State, ignores its snapshot":     {noState: true, keepState: true},
		"without State, NoSnapshotRestoreOnStart": {noState: true, noRestore: true},
	} {
		t.Run(name, func(t *testing.T) {
			const entries = 3
			for changing := range 1 << entries {
				words, exists := make([]string, entries), false
				for i := range words {
					if changing>>i&1 == 0 {
						continue
					}
					words[i] = fmt.Sprint("job=", i)
					if exists {
						words[i] = "-job"
					}
					exists = !exists
				}
				for inSnapshot := range entries + 1 {
					synctest.Test(t, func(t *testing.T) { resumeFromEachEntry(t, kind, words, inSnapshot) })
				}
			}
		})
	}
}

func resumeFromEachEntry(t *testing.T, a restartable, words []string, inSnapshot int) {
	a.start(t)
	defer a.stop()
	positions := []uint64{0}
	for i, word := range words {
		positions = append(positions, a.write(t, word))
		if i+1 == inSnapshot {
			if err := a.raft.Snapshot().Error(); err != nil {
				t.Fatal(err)
			}
		}
	}
	a.stop()
	a.start(t)
	watchers := make([]*fanout.Watcher, len(positions))
	for i, handled := range positions {
		watchers[i], _ = a.machine.Watch(t.Context(), "service.>", fanout.FromRevision(handled+1)) // an error reports a loss
	}
	a.write(t, "last=queued")
	for i, w := range watchers {
		what := fmt.Sprintf("after %d of the entries %q, with %d in a snapshot", i, words, inSnapshot)
		want := append(strings.Fields(strings.Join(words[i:], " ")), "last=queued")
		got, lost := wordsUntil(t, w, "last=queued")
		if !lost && !slices.Equal(got, want) {
			t.Errorf("%s: received %q; want %q or a Reset", what, got, want)
		}
		if lost && i == len(words) && inSnapshot < len(words) {
			t.Errorf("%s: a loss was reported to a watcher that had missed nothing", what)
		}
		// With initial keys or a snapshot, entries that precede the first replayed one also count.
		fromScratch := inSnapshot == 0 && (a.empty || a.noState)
		replayed := i > inSnapshot || fromScratch
		if lost && a.inMemory && replayed && i < len(words) && strings.Join(words[inSnapshot:i+1], "") != "" {
			t.Errorf("%s: a loss was reported, although every change was replayed", what)
		}
	}
}

// wordsUntil returns the changes up to last, unless a loss is reported first or w is nil.
func wordsUntil(t *testing.T, w *fanout.Watcher, last string) (words []string, lost bool) {
	t.Helper()
	for w != nil && !slices.Contains(words, last) {
		e, err := w.Next(wait.Bounded(t))
		if err != nil {
			t.Fatalf("after %q: %v", words, err)
		}
		if e.Control() {
			return words, true
		}
		words = append(words, wordOf(e))
	}
	return words, w == nil
}

// reopened returns a machine whose database holds db=1 and all entries up to 6. It has skipped the
// given ones.
func reopened(t *testing.T, skipped ...uint64) *Machine {
	t.Helper()
	db := newDatabase()
	db.Apply(command(6, "db=1"))
	m, err := New(batchingDatabase{db}, Options{Changes: changesOf, State: db.All})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Close)
	for _, index := range skipped {
		m.FSM().Apply(command(index, "db=0"))
	}
	return m
}

func applyConfiguration(m *Machine, index uint64) {
	m.FSM().(raft.BatchingFSM).ApplyBatch([]*raft.Log{{Index: index, Type: raft.LogConfiguration}})
}

// TestSkippedEntriesCountAsLost: only a watcher that resumes from before them receives a Reset, and
// only one. After the replay, entries without changes add no events.
func TestSkippedEntriesCountAsLost(t *testing.T) {
	for name, endReplay := range map[string]func(*Machine){
		"AwaitReplay":    func(m *Machine) { m.index.endReplay() },
		"end of the log": func(m *Machine) { m.index.noteLog(0, 7) },
		"Publish":        func(m *Machine) { m.index.lead(2, 7, m.index.restoreCount(), nil) },
	} {
		t.Run(name, func(t *testing.T) {
			m := reopened(t)
			behind, current, live := watch(t, m, fanout.FromRevision(5)), watch(t, m, fanout.FromRevision(7)), watch(t, m)
			for index := uint64(3); index <= 6; index++ {
				m.FSM().Apply(command(index, "db=0"))
			}
			endReplay(m)
			m.FSM().Apply(command(8, "db=1"))
			m.FSM().Apply(command(9, "db=2"))
			const change = "9 put service.db 2 was 1 of 6"
			wantEvents(t, behind, "5 reset   was  of 4", change)
			wantEvents(t, current, change)
			wantEvents(t, live, change)
		})
	}
}

// TestConfigurationAmongSkippedEntries: a change of the members neither hides a loss nor counts as
// one.
func TestConfigurationAmongSkippedEntries(t *testing.T) {
	m := reopened(t, 3, 4)
	applyConfiguration(m, 5)
	m.FSM().Apply(command(6, "db=1"))
	applyConfiguration(m, 7)
	m.FSM().Apply(command(9, "db=2"))
	const change = "9 put service.db 2 was 1 of 6"
	wantEvents(t, watch(t, m, fanout.FromRevision(5)), "6 reset   was  of 4", change)
	wantEvents(t, watch(t, m, fanout.FromRevision(7)), change)
}

// TestSnapshotThatRaftDoesNotRestore: its changes count as lost, and its keys as changed at its
// index.
func TestSnapshotThatRaftDoesNotRestore(t *testing.T) {
	m := reopened(t)
	m.index.noteLog(6, 6)
	wantCompacted(t, m, 6)
	current := watch(t, m, fanout.FromRevision(7))
	m.FSM().Apply(command(8, "db=2"))
	wantEvents(t, current, "8 put service.db 2 was 1 of 6")
}

// wantCompacted checks that a watcher cannot resume from revision, but from the next one.
func wantCompacted(t *testing.T, m *Machine, revision uint64) {
	t.Helper()
	_, err := m.WatchKey(t.Context(), "service.db", fanout.FromRevision(revision))
	if compacted, ok := errors.AsType[*fanout.CompactedError](err); !ok || compacted.Oldest != revision+1 {
		t.Errorf("FromRevision(%d) returns %v; want a CompactedError with the oldest revision %d", revision, err, revision+1)
	}
}

// TestEmptyDatabaseIncludesItsSnapshot: the snapshot's changes count as lost, in-process and over
// NATS, even if the next change is applied before the machine learns of the snapshot.
func TestEmptyDatabaseIncludesItsSnapshot(t *testing.T) {
	m, _ := newMachine(t)
	m.FSM().Apply(command(8, "db=2"))
	m.index.noteLog(6, 8)
	wantCompacted(t, m, 6)
	wantEvents(t, watch(t, m, fanout.FromRevision(7)), "8 put service.db 2 was  of 0")
	if start, _ := m.index.lead(2, 9, 0, new(uint64(4))); start.lost == nil || *start.lost != (protocol.Range{From: 5, To: 6}) {
		t.Errorf("a leader announces %v as lost; want revisions 5 to 6", start.lost)
	}
	if _, known := m.index.view(fanout.Filter{}).since(fanout.Filter{}, 4); known {
		t.Error("the changes since revision 4 count as known")
	}
}

// TestNewClusterSkipsNothing: entries without changes are no loss if they are newer than the start.
func TestNewClusterSkipsNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := restartable{empty: true, inMemory: true}
		a.start(t)
		defer a.stop()
		a.write(t, "")
		a.write(t, "db=1")
		if got, lost := wordsUntil(t, watch(t, a.machine, fanout.FromRevision(1)), "db=1"); lost {
			t.Errorf("a loss was reported after %q", got)
		}
	})
}

// TestSkippedEntriesAfterProgress: progress before the first skipped entry does not hide the loss.
func TestSkippedEntriesAfterProgress(t *testing.T) {
	m := reopened(t)
	w := watch(t, m, fanout.FromRevision(1))
	w.TryNext() // from now on, the dispatcher delivers to it
	mirror, err := m.Mirror(wait.Bounded(t), "service.>")
	if err != nil {
		t.Fatal(err)
	}
	defer mirror.Close()
	m.index.noteLog(0, 6)
	applyConfiguration(m, 2)
	if err := mirror.Wait(wait.Bounded(t), 2); err != nil {
		t.Fatal(err)
	}
	m.FSM().Apply(command(6, "db=1"))
	m.FSM().Apply(command(9, "db=2"))
	wantEvents(t, w, "6 reset   was  of 1", "9 put service.db 2 was 1 of 6")
}

// TestSkippedEntriesOfAnEmptyDatabase: watchers that do not resume receive no Reset.
func TestSkippedEntriesOfAnEmptyDatabase(t *testing.T) {
	m, _ := newMachine(t)
	first, behind, live := watch(t, m, fanout.FromRevision(1)), watch(t, m, fanout.FromRevision(5)), watch(t, m)
	for _, w := range []*fanout.Watcher{first, behind} {
		w.TryNext() // from now on, the dispatcher delivers to it
	}
	for index := uint64(3); index <= 6; index++ {
		m.FSM().Apply(command(index, ""))
	}
	m.FSM().Apply(command(9, "db=2"))
	const change = "9 put service.db 2 was  of 0"
	wantEvents(t, first, "3 reset   was  of 1", change)
	wantEvents(t, behind, "5 reset   was  of 4", change)
	wantEvents(t, live, change)
}

// TestInitialKeysOfANewCluster: they have revision 1, and no loss is reported.
func TestInitialKeysOfANewCluster(t *testing.T) {
	m := reopened(t)
	applyConfiguration(m, 1)
	m.index.noteLog(0, 1)
	wantEvents(t, watch(t, m, fanout.WithInitial()), "1 put service.db 1 was  of 0")
	m.FSM().Apply(command(8, "db=2"))
	wantEvents(t, watch(t, m, fanout.FromRevision(1)), "8 put service.db 2 was 1 of 1")
}

// TestEntriesWithoutChangesAfterRestore: a machine skips nothing once a snapshot has changed its
// state.
func TestEntriesWithoutChangesAfterRestore(t *testing.T) {
	empty, _ := newMachine(t)
	for _, m := range []*Machine{empty, reopened(t)} {
		restore(t, m, `{"db":"2"}`)
		for index := uint64(11); index < 20; index++ {
			m.FSM().Apply(command(index, "db=2"))
		}
		m.FSM().Apply(command(20, "db=3"))
		wantEvents(t, watch(t, m, fanout.FromRevision(11)), "20 put service.db 3 was 2 of 10")
	}
}
