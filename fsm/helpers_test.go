package fsm

import (
	"bytes"
	"io"
	"log/slog"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
)

// Helpers for the tests of this package.

const testTerm = 3

var testCluster = Cluster{ID: "test", MaxValueBytes: 16}

// tester is the part of [testing.TB] that the tests need and rapid's T has too.
type tester interface {
	Helper()
	Fatal(...any)
	Fatalf(string, ...any)
}

// machine is an FSM with its ring and the last index of its log.
type machine struct {
	*FSM
	ring *fanout.Ring
	last uint64
}

func newMachine(t tester, keep int) *machine {
	t.Helper()
	return newLoggingMachine(t, keep, nil)
}

func newLoggingMachine(t tester, keep int, logger *slog.Logger) *machine {
	t.Helper()
	ring, err := fanout.NewRing(fanout.RingOptions{Slots: 1024})
	if err != nil {
		t.Fatal(err)
	}
	return &machine{FSM: newFSM(Options{Ring: ring, Logger: logger}, limits{keep, keep}), ring: ring}
}

// do applies a command at the next index.
func (m *machine) do(c Command) Result {
	m.last++
	return m.Apply(logOf(m.last, c)).(Result)
}

func (m *machine) init() Result { return m.do(Command{Op: CommandInit, Cluster: testCluster}) }

// events returns all events in the ring.
func (m *machine) events() []*fanout.Event {
	c := m.ring.Cursor(0)
	defer c.Close()
	return c.Poll(make([]*fanout.Event, 0, 2048))
}

// timeAt returns the time at which the entry at index was appended.
func timeAt(index uint64) time.Time {
	return time.Unix(1_700_000_000, int64(index)).UTC()
}

func logOf(index uint64, c Command) *raft.Log {
	return logOfData(index, c.Append(nil))
}

func logOfData(index uint64, data []byte) *raft.Log {
	return &raft.Log{Index: index, Term: testTerm, Type: raft.LogCommand, Data: data, AppendedAt: timeAt(index)}
}

func put(key, value string) Command {
	return Command{Op: CommandPut, Key: key, Value: []byte(value)}
}

func batchOf(commands ...Command) Command { return Command{Op: CommandBatch, Batch: commands} }

func (c Command) encoded() []byte { return appendBatch(nil, c.Batch) }

func del(key string) Command { return Command{Op: CommandDelete, Key: key} }

func (c Command) at(revision uint64) Command {
	c.IfRevision = &revision
	return c
}

func expire() Command { return Command{Op: CommandExpire} }

// when sets the stamp of a command.
func (c Command) when(time time.Duration) Command {
	c.Stamp = Stamp{testTerm, time}
	return c
}

// ttl sets the TTL of a put, which then needs a stamp.
func (c Command) ttl(ttl time.Duration) Command {
	c.TTL = ttl
	return c
}

// id sets the request ID of a command, which then needs a stamp.
func (c Command) id(id string) Command {
	c.RequestID = id
	return c
}

// bufferSink is a raft.SnapshotSink in memory.
type bufferSink struct {
	bytes.Buffer
	closed, cancelled int
}

func (s *bufferSink) ID() string { return "buffer" }

func (s *bufferSink) Close() error { s.closed++; return nil }

func (s *bufferSink) Cancel() error { s.cancelled++; return nil }

func snapshotOf(t tester, f *FSM) []byte {
	t.Helper()
	s, err := f.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	return persisted(t, s)
}

func persisted(t tester, s raft.FSMSnapshot) []byte {
	t.Helper()
	defer s.Release()
	var sink bufferSink
	if err := s.Persist(&sink); err != nil {
		t.Fatal(err)
	}
	if sink.closed != 1 || sink.cancelled != 0 {
		t.Fatalf("the sink was closed %d times and canceled %d times, want 1 and 0", sink.closed, sink.cancelled)
	}
	return sink.Bytes()
}

func restore(f *FSM, snapshot []byte) error {
	return f.Restore(io.NopCloser(bytes.NewReader(snapshot)))
}

// Size returns the bytes of all keys and of their versions in the history.
func (f *FSM) Size() int64 {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.read().entries.bytes + f.read().history.bytes
}
