package follow_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/server/follow"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

const (
	maxPayload   = 1 << 20
	largestValue = maxPayload - 4096
)

// world is a real state machine, ring and dispatcher with the servers of a leader and of a replica. It
// runs in a synctest bubble, and stands in for Raft and NATS.
type world struct {
	t        *testing.T
	machine  *fsm.FSM
	ring     *fanout.Ring
	registry *fanout.Registry
	pace     *service.Pace
	hub      *follow.Hub

	leader, replica *follow.Server

	partitioned   atomic.Bool
	proofTime     atomic.Int64           // how long a proof takes
	listTime      atomic.Int64           // how long it takes to get a state
	beforeWatch   atomic.Pointer[func()] // runs once, just before a watcher is registered
	proofs, reads atomic.Int64
	searchTurns   func(after uint64) int // of a millisecond each, before a replay starts
}

func newWorld(t *testing.T, slots int, memory int64) *world {
	ring, ringErr := fanout.NewRing(fanout.RingOptions{Slots: slots})
	registry, registryErr := fanout.NewRegistry(fanout.RegistryOptions{})
	dispatcher, err := fanout.NewDispatcher(ring, registry, fanout.DispatcherOptions{Spin: -1})
	if err := errors.Join(ringErr, registryErr, err); err != nil {
		t.Fatal(err)
	}
	w := &world{t: t, machine: fsm.New(fsm.Options{Ring: ring}), ring: ring, registry: registry, pace: service.NewPace()}
	w.hub, w.searchTurns = follow.NewHub(w.pace), func(uint64) int { return 0 }
	o := follow.Options{
		Store: w, Memory: memory, Cluster: func() string { return "c1" }, MaxPayload: func() int64 { return maxPayload },
		ErrStopped: &protocol.Error{Code: protocol.CodeUnavailable, Description: "stopped"},
	}
	w.replica = w.hub.NewServer(o)
	o.Leader = true
	w.leader = w.hub.NewServer(o)
	var running sync.WaitGroup
	running.Go(func() { dispatcher.Run(t.Context()) })
	t.Cleanup(func() {
		w.leader.Stop()
		w.replica.Stop()
		running.Wait()
	})
	w.apply(fsm.Command{
		Op: fsm.CommandInit, Cluster: fsm.Cluster{ID: "c1", MaxValueBytes: largestValue},
		Format: fsm.LatestFormat, History: fsm.HistoryLimits{Versions: 4, MaxBytes: 64 << 20},
	})
	return w
}

func (w *world) apply(c fsm.Command) (revision uint64) {
	revision = w.machine.Revision() + 1
	entry := &raft.Log{Index: revision, Term: 1, Type: raft.LogCommand, Data: c.Append(nil), AppendedAt: time.Now()}
	if err := w.machine.Apply(entry).(fsm.Result).Err; err != nil {
		w.t.Errorf("revision %d: %v", revision, err)
	}
	return revision
}

func (w *world) put(key, value string) {
	w.apply(fsm.Command{Op: fsm.CommandPut, Key: key, Value: []byte(value)})
}

// The following methods implement [follow.Store].

func (w *world) Linearize(ctx context.Context) error {
	w.proofs.Add(1)
	if w.partitioned.Load() {
		return &protocol.Error{Code: protocol.CodeUnavailable, Description: "no quorum"}
	}
	select {
	case <-time.After(time.Duration(w.proofTime.Load())):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (w *world) Await(ctx context.Context, revision uint64) error {
	return w.machine.Await(ctx, revision)
}

func (w *world) Applied() uint64 { return w.machine.Revision() }

func (w *world) Revision() (uint64, error) {
	w.reads.Add(1)
	return w.Applied(), nil
}

func (w *world) State(filter fanout.Filter) (follow.State, error) {
	w.reads.Add(1)
	time.Sleep(time.Duration(w.listTime.Load()))
	all := w.machine.List(filter)
	return follow.State{Revision: all.Revision, After: func(key string) func() (protocol.Change, bool) {
		l := all
		if _, one := filter.Key(); !one {
			l = all.After(filter, key)
		}
		return func() (protocol.Change, bool) {
			e, ok := l.Next()
			return protocol.Change{Op: fanout.Put, Key: e.Key, Value: e.Value, Revision: e.Revision}, ok
		}
	}}, nil
}

func (w *world) Replay(filter fanout.Filter, after, through uint64, pause func() error, visit func(*fanout.Event) error) error {
	for range w.searchTurns(after) {
		time.Sleep(time.Millisecond)
		if err := pause(); err != nil {
			return err
		}
	}
	err := w.machine.Replay(filter, after, through, pause, visit)
	if errors.Is(err, fsm.ErrGone) {
		return &protocol.GoneError{Description: err.Error()}
	}
	return err
}

func (w *world) EventsAfter(revision uint64) int {
	return fanout.Internal(private.Key{}).EventsAfter(w.ring, revision)
}

func (w *world) Watch(ctx context.Context, pattern string, opts ...fanout.WatchOption) (*fanout.Watcher, error) {
	if f := w.beforeWatch.Swap(nil); f != nil {
		(*f)()
	}
	return w.registry.Watch(ctx, pattern, opts...)
}

// loop is a client. It sends a request when its test says so.
type loop struct {
	server  *follow.Server
	request follow.Request
	replies chan reply
	keys    map[string]string
}

func newLoop(s *follow.Server, patterns string) *loop {
	l := &loop{server: s, replies: make(chan reply, 2), keys: make(map[string]string)}
	l.request = follow.Request{Query: follow.Query{Patterns: patterns, MaxBytes: protocol.ChunkBytes}, Wait: 5 * time.Second, Caller: l}
	return l
}

// reply is an error, or the headers and entries of a message.
type reply struct {
	err         error
	position    string
	reset, last bool
	bytes       int
	entries     []entry
}

type entry struct {
	op, key, value string
	revision       uint64
}

func (l *loop) Send(h nats.Header, data []byte) error {
	if (&nats.Msg{Header: h, Data: data}).Size() > maxPayload {
		return nats.ErrMaxPayload
	}
	r := reply{position: h.Get("Watch-Position"), reset: h.Get("Watch-Reset") == "true", last: h.Get("Kv-Last") == "true", bytes: len(data)}
	for len(data) > 0 {
		line, rest, _ := bytes.Cut(data, []byte("\n"))
		fields := strings.Split(string(line), " ")
		revision, _ := strconv.ParseUint(fields[1], 10, 64)
		size, _ := strconv.Atoi(fields[4])
		r.entries, data = append(r.entries, entry{fields[0], fields[5], string(rest[:size]), revision}), rest[size+1:]
	}
	l.replies <- r
	return nil
}

func (l *loop) Fail(err error) { l.replies <- reply{err: err} }

func (l *loop) Bytes() int { return 0 }

func (l *loop) send() { l.server.Accept(l.request) }

// accept updates the keys and the next request.
func (l *loop) accept(r reply) reply {
	if r.err != nil {
		return r
	}
	if r.reset {
		clear(l.keys)
	}
	for _, e := range r.entries {
		switch e.op {
		case "put":
			l.keys[e.key] = e.value
		case "delete":
			delete(l.keys, e.key)
		}
	}
	l.request.Position = r.position
	return r
}

// step sends a request, and accepts its reply.
func (l *loop) step() reply {
	l.send()
	return l.accept(<-l.replies)
}

// clone returns another client at the same position.
func (l *loop) clone() *loop {
	other := newLoop(l.server, "")
	other.request.Query, other.keys = l.request.Query, maps.Clone(l.keys)
	return other
}

func (r reply) String() string {
	if r.err != nil {
		return r.err.Error()
	}
	text := "at " + r.position
	if r.reset {
		text += " reset"
	}
	if r.last {
		text += " last"
	}
	for _, e := range r.entries {
		if len(e.value) > 20 {
			e.value = fmt.Sprintf("%c*%d", e.value[0], len(e.value))
		}
		text += fmt.Sprintf("; %s %d %s=%s", e.op, e.revision, e.key, e.value)
	}
	return text
}
