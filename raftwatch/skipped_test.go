package raftwatch

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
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
	}
	var inner raft.FSM = a.db
	if a.batching {
		inner = batchingDatabase{a.db}
	}
	var err error
	if a.machine, err = New(inner, Options{Changes: changesOf, State: a.db.All}); err != nil {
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

// TestResumeAfterRestart: however an application that starts with keys is restarted, a watcher that
// resumes receives every later change, or a Reset. One that has handled the last entry receives no
// Reset, unless that entry is only in a snapshot.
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
	} {
		t.Run(name, func(t *testing.T) {
			const entries = 3
			for changing := range 1 << entries {
				words := make([]string, entries)
				for i := range words {
					if changing>>i&1 == 1 {
						words[i] = fmt.Sprintf("job%d=queued", i)
					}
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
		"AwaitReplay": func(m *Machine) { m.index.endReplay(0) },
		"Publish":     func(m *Machine) { m.index.lead(2, 7, m.index.restoreCount(), nil) },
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
	m.index.endReplay(6)
	first, current := watch(t, m, fanout.FromRevision(1)), watch(t, m, fanout.FromRevision(7))
	m.FSM().Apply(command(8, "db=2"))
	const change = "8 put service.db 2 was 1 of 6"
	wantEvents(t, first, "6 reset   was  of 1", change)
	wantEvents(t, current, change)
}

// TestInitialKeysOfANewCluster: they have revision 1, and no loss is reported.
func TestInitialKeysOfANewCluster(t *testing.T) {
	m := reopened(t)
	applyConfiguration(m, 1)
	m.index.endReplay(0)
	wantEvents(t, watch(t, m, fanout.WithInitial()), "1 put service.db 1 was  of 0")
	m.FSM().Apply(command(8, "db=2"))
	wantEvents(t, watch(t, m, fanout.FromRevision(1)), "8 put service.db 2 was 1 of 1")
}

// TestEntriesWithoutChangesAfterRestore: a machine skips nothing if it started empty, or a snapshot
// has changed its state.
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
