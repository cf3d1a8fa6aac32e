package raftwatch

import (
	"errors"
	"iter"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// forgetful is like changesOf, but reports only changes of the keys a and b.
func forgetful(l *raft.Log, result any) []fsm.Change {
	return slices.DeleteFunc(changesOf(l, result), func(c fsm.Change) bool { return c.Key > "service.b" })
}

// TestForgottenChanges: changes that Options.Changes does not report are found by CheckChanges, and
// logged when Raft takes a snapshot.
func TestForgottenChanges(t *testing.T) {
	t.Parallel()
	var log natstest.LogBuffer
	forget := false
	c := newCluster(t, 1, "")
	n := c.nodes[0]
	n.machineOptions = func(o *Options) {
		o.Logger = slog.New(slog.NewTextHandler(&log, nil))
		o.Changes = func(l *raft.Log, result any) []fsm.Change {
			if forget {
				return forgetful(l, result)
			}
			return changesOf(l, result)
		}
	}
	n.startRaft()
	c.apply("a=1 b=1 c=1 d=1 e=1")
	long := strings.Repeat("x", fanout.MaxKeyBytes)
	c.apply(long + "=1")
	if err := n.machine.CheckChanges(); !errors.Is(err, fanout.ErrKeyTooLong) {
		t.Errorf("with a key that is too long, CheckChanges returns %v; want ErrKeyTooLong", err)
	}
	c.apply("-" + long)
	c.apply("-a -e")
	if err := n.machine.CheckChanges(); err != nil {
		t.Errorf("all changes were reported, but CheckChanges returns %v", err)
	}
	forget = true
	c.apply("a=2 -b -c d=2 e=2 f=2")
	err := n.machine.CheckChanges()
	for _, want := range []string{"4 keys", `"service.c" was deleted`, `"service.d" has a different value`, `"service.e" was created`, `"service.f" was created`} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("CheckChanges returns %v; want it to have %s", err, want)
		}
	}
	if err := n.raft.Load().Snapshot().Error(); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the log has an error that names the key", func() bool {
		return strings.Contains(log.String(), "level=ERROR") && strings.Contains(log.String(), "service.c")
	})
}

// TestSlowStateIsCheckedRarely: a state that is slow to read is checked rarely.
func TestSlowStateIsCheckedRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reads := 0
		m, _ := newMachine(t, func(o *Options) {
			state := o.State
			o.State = func() iter.Seq2[string, []byte] {
				reads++
				time.Sleep(time.Second)
				return state()
			}
		})
		reads = 0
		snapshots := func(want int) {
			t.Helper()
			for range 3 {
				if _, err := m.FSM().Snapshot(); err != nil {
					t.Fatal(err)
				}
				synctest.Wait()
			}
			if reads != want {
				t.Errorf("the state was read %d times, want %d", reads, want)
			}
		}
		snapshots(1)
		time.Sleep(checkShare*time.Second - time.Nanosecond)
		snapshots(1)
		time.Sleep(time.Nanosecond)
		snapshots(2)
	})
}

type batchingServices struct{ *services }

func (s batchingServices) ApplyBatch(logs []*raft.Log) (results []any) {
	for _, l := range logs {
		results = append(results, s.Apply(l))
	}
	return results
}

type storingServices struct{ *services }

func (storingServices) StoreConfiguration(uint64, raft.Configuration) {}

// TestOptionalMethods: Raft finds the optional methods of the application's state machine.
func TestOptionalMethods(t *testing.T) {
	s := newServices()
	both := struct {
		batchingServices
		storingServices
		raft.FSM
	}{batchingServices{s}, storingServices{s}, s}
	for _, inner := range []raft.FSM{s, batchingServices{s}, storingServices{s}, both} {
		m, err := New(inner, Options{Changes: changesOf, State: s.All})
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		_, batches := inner.(raft.BatchingFSM)
		_, stores := inner.(raft.ConfigurationStore)
		if _, does := m.FSM().(raft.BatchingFSM); does != batches {
			t.Errorf("%T: takes batches: %v, want %v", inner, does, batches)
		}
		if _, does := m.FSM().(raft.ConfigurationStore); does != stores {
			t.Errorf("%T: stores configurations: %v, want %v", inner, does, stores)
		}
	}
	m, _ := newMachine(t, func(o *Options) { o.State = nil })
	if err := m.CheckChanges(); !errors.Is(err, fanout.ErrBadOption) {
		t.Errorf("without State CheckChanges returns %v", err)
	}
}

// TestStateMayLendItsValues: like a database cursor, State overwrites each value after it has
// yielded it.
func TestStateMayLendItsValues(t *testing.T) {
	t.Parallel()
	s := newServices()
	s.addresses = map[string]string{"a": "one", "b": "two"}
	m, err := New(s, Options{Changes: changesOf, State: func() iter.Seq2[string, []byte] {
		return func(yield func(string, []byte) bool) {
			s.All()(func(key string, value []byte) bool {
				defer clear(value)
				return yield(key, value)
			})
		}
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	mirror, err := m.Mirror(t.Context(), ">")
	if err != nil {
		t.Fatal(err)
	}
	defer mirror.Close()
	for key, want := range s.All() {
		if got, _ := mirror.Get(key); string(got) != string(want) {
			t.Errorf("%s = %q, want %q", key, got, want)
		}
	}
	if err := m.CheckChanges(); err != nil {
		t.Error(err)
	}
}
