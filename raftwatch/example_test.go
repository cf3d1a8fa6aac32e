package raftwatch_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"log"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/raftwatch"
)

// registry is the application's own state machine. The entry "db=10.0.0.1" registers a service.
type registry struct {
	mu       sync.Mutex
	services map[string]string
}

func (r *registry) Apply(l *raft.Log) any {
	r.mu.Lock()
	defer r.mu.Unlock()
	name, address, _ := strings.Cut(string(l.Data), "=")
	r.services[name] = address
	return nil
}

func (r *registry) Snapshot() (raft.FSMSnapshot, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return saved(maps.Clone(r.services)), nil
}

func (r *registry) Restore(in io.ReadCloser) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.services = nil
	return json.NewDecoder(in).Decode(&r.services)
}

type saved map[string]string

func (s saved) Persist(sink raft.SnapshotSink) error {
	if err := json.NewEncoder(sink).Encode(s); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func (saved) Release() {}

// All returns all keys with their values.
func (r *registry) All() iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		r.mu.Lock()
		services := maps.Clone(r.services)
		r.mu.Unlock()
		for name, address := range services {
			if !yield("service."+name, []byte(address)) {
				return
			}
		}
	}
}

// changes returns the key that an entry has changed.
func changes(entry *raft.Log, _ any) []fsm.Change {
	name, address, _ := strings.Cut(string(entry.Data), "=")
	return []fsm.Change{{Op: fanout.Put, Key: "service." + name, Value: []byte(address)}}
}

func Example() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	inner := &registry{services: make(map[string]string)}
	m, err := raftwatch.New(inner, raftwatch.Options{Changes: changes, State: inner.All})
	if err != nil {
		log.Fatal(err)
	}
	defer m.Close()
	r := startRaft(m.FSM(), raft.NewInmemStore())
	defer func() { r.Shutdown().Error() }()
	register(r, "db=10.0.0.1")

	w, err := m.Watch(ctx, "service.>", fanout.WithInitial())
	if err != nil {
		log.Fatal(err)
	}
	defer w.Stop()
	register(r, "web=10.0.0.2")
	register(r, "db=10.0.0.3")
	for e := range w.Events() {
		if e.Op == fanout.Progress {
			fmt.Println("that was the state, changes follow")
			continue
		}
		fmt.Printf("%s %s %s\n", e.Op, e.Key, e.Value)
		if string(e.Value) == "10.0.0.3" {
			break
		}
	}
	// Output:
	// put service.db 10.0.0.1
	// that was the state, changes follow
	// put service.web 10.0.0.2
	// put service.db 10.0.0.3
}

// After a restart, Raft replays the log. The watcher starts afterward, so it receives only new
// changes.
func ExampleMachine_AwaitReplay() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	logs := raft.NewInmemStore() // on disk in a real application
	start := func() (*raftwatch.Machine, *raft.Raft) {
		inner := &registry{services: make(map[string]string)}
		m, err := raftwatch.New(inner, raftwatch.Options{Changes: changes, State: inner.All})
		if err != nil {
			log.Fatal(err)
		}
		return m, startRaft(m.FSM(), logs)
	}
	m, r := start()
	register(r, "db=10.0.0.1")
	r.Shutdown().Error()
	m.Close()

	m, r = start()
	defer m.Close()
	defer func() { r.Shutdown().Error() }()
	if err := m.AwaitReplay(ctx, r, logs); err != nil {
		log.Fatal(err)
	}
	w, err := m.Watch(ctx, "service.>")
	if err != nil {
		log.Fatal(err)
	}
	defer w.Stop()
	register(r, "web=10.0.0.2")
	e, err := w.Next(ctx)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s %s %s\n", e.Op, e.Key, e.Value)
	// Output: put service.web 10.0.0.2
}

func register(r *raft.Raft, entry string) {
	if err := r.Apply([]byte(entry), 0).Error(); err != nil {
		log.Fatal(err)
	}
}

// startRaft returns a single-node cluster once it has elected itself.
func startRaft(machine raft.FSM, store *raft.InmemStore) *raft.Raft {
	conf := raft.DefaultConfig()
	conf.LocalID = "n1"
	conf.LogOutput = io.Discard
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = 50*time.Millisecond, 50*time.Millisecond, 50*time.Millisecond
	address, transport := raft.NewInmemTransport("n1")
	snapshots := raft.NewInmemSnapshotStore()
	members := raft.Configuration{Servers: []raft.Server{{ID: conf.LocalID, Address: address}}}
	if err := raft.BootstrapCluster(conf, store, store, snapshots, transport, members); err != nil && err != raft.ErrCantBootstrap {
		log.Fatal(err)
	}
	r, err := raft.NewRaft(conf, machine, store, store, snapshots, transport)
	if err != nil {
		log.Fatal(err)
	}
	<-r.LeaderCh() // true: this node is the only one
	return r
}
