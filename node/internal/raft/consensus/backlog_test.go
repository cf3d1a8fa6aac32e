package consensus

import (
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

// pipeLayer connects two of Raft's network transports without sockets.
type pipeLayer struct{ in, out chan net.Conn }

func (l pipeLayer) Addr() net.Addr { return &net.UnixAddr{Name: "leader"} }
func (l pipeLayer) Close() error   { close(l.in); return nil }

func (l pipeLayer) Accept() (net.Conn, error) {
	if conn, ok := <-l.in; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (l pipeLayer) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) {
	near, far := net.Pipe()
	l.out <- far
	return near, nil
}

// replication is a real Raft leader without a commit timer, and a follower whose responses the test
// decides.
type replication struct {
	Transport
	t        *testing.T
	leader   *raft.Raft
	machine  *compaction
	received chan raft.RPC // requests with entries or a snapshot
	behind   atomic.Bool   // received also gets the empty requests that probe the follower's log
}

func withReplication(t *testing.T, test func(*testing.T, *replication)) {
	synctest.Test(t, func(t *testing.T) {
		r := &replication{t: t, received: make(chan raft.RPC, 1)}
		store, err := raftstore.Open(nil, nil, nil)
		r.must(err)
		conns := make(chan net.Conn)
		near := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Stream: pipeLayer{make(chan net.Conn), conns}, MaxRPCsInFlight: pipelineBuffer, Logger: hclog.NewNullLogger(),
		})
		far := raft.NewNetworkTransportWithLogger(pipeLayer{in: conns}, 0, 0, hclog.NewNullLogger())
		defer far.Close()
		r.Transport = Transport{
			NetworkTransport: near, Acks: NewHeartbeats(), notices: newCommitNotices(), filter: new(rpcFilter), store: store,
			resigned: new(resignation), rejectedLog: new(rejectedLog), address: near.LocalAddr, quick: 100 * time.Millisecond,
			members: func() []raft.Server { return []raft.Server{{ID: "follower"}} },
			leads:   func(uint64) bool { return r.leader.State() == raft.Leader },
		}
		r.filter.staged = func() (uint64, bool) { return 0, false }
		go func() {
			for {
				select {
				case rpc := <-far.Consumer():
					if request, ok := rpc.Command.(*raft.AppendEntriesRequest); ok && len(request.Entries) == 0 &&
						(request.PrevLogEntry == 0 || !r.behind.Load()) {
						rpc.Respond(&raft.AppendEntriesResponse{Term: request.Term, Success: true, LastLog: math.MaxInt64}, nil) // as with uncommitted entries
					} else {
						r.received <- rpc
					}
				case <-t.Context().Done():
					return
				}
			}
		}()
		ring, err := fanout.NewRing(fanout.RingOptions{})
		r.must(err)
		state := fsm.New(fsm.Options{Ring: ring})
		r.machine = newCompaction(state, 1<<40, state.Revision, func() error { return nil },
			func(uint64, <-chan struct{}) error { return nil }, store.BeginRestore)
		conf, stable := raft.DefaultConfig(), raft.NewInmemStore()
		conf.LocalID, conf.Logger, conf.MaxAppendEntries = "leader", hclog.NewNullLogger(), raftstore.MaxAppendEntries
		conf.CommitTimeout = time.Hour
		r.leader, err = raft.NewRaft(conf, r.machine, store.Lean, stable, store.Snapshots(), r.Transport)
		r.must(err)
		defer func() { r.must(r.leader.Shutdown().Error()) }()
		r.filter.raft.Store(r.leader)
		r.must(r.leader.BootstrapCluster(raft.Configuration{Servers: []raft.Server{{ID: "leader", Address: "leader"}}}).Error())
		<-r.leader.LeaderCh()
		synctest.Wait()
		test(t, r)
	})
}

func (r *replication) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *replication) write(count, size int) {
	for range count {
		r.must(r.leader.Apply(make([]byte, size), 0).Error())
		synctest.Wait()
	}
}

// full returns the request that Raft would send to a follower with an empty log.
func (r *replication) full() *raft.AppendEntriesRequest {
	request := &raft.AppendEntriesRequest{Term: r.leader.CurrentTerm()}
	for index := range uint64(raftstore.MaxAppendEntries) {
		request.Entries = append(request.Entries, new(raft.Log))
		r.must(r.store.Lean.GetLog(index+1, request.Entries[index]))
	}
	return request
}

// follow responds to requests until the leader stops sending, and returns them.
func (r *replication) follow(respond func(raft.RPC)) (all []*raft.AppendEntriesRequest) {
	for synctest.Wait(); len(r.received) > 0; synctest.Wait() {
		rpc := <-r.received
		all = append(all, rpc.Command.(*raft.AppendEntriesRequest))
		respond(rpc)
	}
	return all
}

func acceptRPC(rpc raft.RPC) {
	rpc.Respond(&raft.AppendEntriesResponse{Term: rpc.Command.(*raft.AppendEntriesRequest).Term, Success: true}, nil)
}

func rejectRPC(rpc raft.RPC) { rpc.Respond(new(raft.AppendEntriesResponse), nil) }

func lengths(requests []*raft.AppendEntriesRequest) (all []int) {
	for _, r := range requests {
		all = append(all, len(r.Entries))
	}
	return all
}

// TestBacklogDrainsWithoutTimer: after the last write, a follower gets each entry once and in
// order, in bounded requests. That also shows that Raft continues after the last entry left in its
// request, and ignores the others.
func TestBacklogDrainsWithoutTimer(t *testing.T) {
	for name, c := range map[string]struct {
		count, size       int
		response          time.Duration
		requests, longest int
	}{
		"fast follower":               {5000, 1, 0, 9, 2048},
		"slow follower":               {5000, 1, time.Second, 24, 512},
		"medium values":               {1500, 10 << 10, 0, 9, 410},
		"large values, slow follower": {20, 1 << 20, time.Second, 10, 3},
	} {
		t.Run(name, func(t *testing.T) {
			withReplication(t, func(t *testing.T, r *replication) {
				r.must(r.leader.AddNonvoter("follower", "follower", 0, 0).Error())
				r.follow(acceptRPC) // Raft now uses its pipeline
				index := r.leader.LastIndex()
				r.write(c.count, c.size)
				sent := r.follow(func(rpc raft.RPC) { time.Sleep(c.response); acceptRPC(rpc) })
				r.write(1, 1)
				sent = append(sent, r.follow(acceptRPC)...)
				for _, request := range sent {
					if request.PrevLogEntry != index || request.PrevLogTerm != request.Term || request.Entries[0].Index != index+1 {
						t.Fatalf("a request follows entry %d of term %d, want entry %d", request.PrevLogEntry, request.PrevLogTerm, index)
					}
					index += uint64(len(request.Entries))
				}
				got := lengths(sent)
				if index != r.leader.LastIndex() || got[len(got)-1] != 1 {
					t.Errorf("requests had %v entries; want all %d before the next write", got, c.count)
				}
				if len(got) > c.requests || slices.Max(got) > c.longest {
					t.Errorf("requests had %v entries; want at most %d requests of %d", got, c.requests, c.longest)
				}
			})
		})
	}
}

// TestBacklogEndsAtAFailure: a rejected request is no longer than Raft's. After a later failure,
// Raft counts only what the follower has stored, or learns of a newer term.
func TestBacklogEndsAtAFailure(t *testing.T) {
	for name, c := range map[string]struct {
		fail         func(raft.RPC)
		sent         []int // the last one fails
		stored, term uint64
	}{
		"first rejected": {rejectRPC, []int{256}, 0, 0},
		"third rejected": {rejectRPC, []int{256, 512, 1024}, 768, 2},
		"third broken":   {func(rpc raft.RPC) { rpc.Respond(nil, errors.New("broken")) }, []int{256, 512, 1024}, 768, 2},
		"newer term":     {func(rpc raft.RPC) { rpc.Respond(&raft.AppendEntriesResponse{Term: 9}, nil) }, []int{256, 512}, 0, 9},
	} {
		t.Run(name, func(t *testing.T) {
			withReplication(t, func(t *testing.T, r *replication) {
				r.write(3000, 1)
				args, resp, done, left := r.full(), new(raft.AppendEntriesResponse), make(chan error), len(c.sent)
				go func() { done <- r.AppendEntries("follower", "follower", args, resp) }()
				sent := lengths(r.follow(func(rpc raft.RPC) {
					if left--; left == 0 {
						c.fail(rpc)
					} else {
						acceptRPC(rpc)
					}
				}))
				r.must(<-done)
				var stored uint64
				if resp.Success {
					stored, _ = lastEntry(args)
				}
				if !slices.Equal(sent, c.sent) || stored != c.stored || resp.Term != c.term {
					t.Errorf("sent %v, and reported %d entries in term %d; want %v, %d and %d", sent, stored, resp.Term, c.sent, c.stored, c.term)
				}
			})
		})
	}
}

// TestBacklogEndsAtASnapshot: if a restore or compaction removes the next entry, the follower needs
// the snapshot. It must get neither the entry that the log synthesizes at the snapshot's index, nor
// those after a gap.
func TestBacklogEndsAtASnapshot(t *testing.T) {
	for _, index := range []uint64{raftstore.MaxAppendEntries + 1, 300} {
		t.Run(fmt.Sprint("at entry ", index), func(t *testing.T) {
			withReplication(t, func(t *testing.T, r *replication) {
				r.write(int(index-r.leader.LastIndex()), 1)
				r.must(r.leader.Snapshot().Error())
				r.write(100, 1)
				args := r.full()
				r.must(r.store.Lean.DeleteRange(1, index))
				r.must(r.store.Lean.GetLog(index, new(raft.Log))) // synthesized
				for request, err := range r.requests("follower", args, true) {
					if r.must(err); request.PrevLogEntry > 0 {
						t.Errorf("the leader continued with entry %+v", request.Entries[0])
					}
				}
			})
		})
	}
}

// TestCompactedEntryIsNotSentEmpty: a large entry that Raft has read may become the last of a
// snapshot before its content is read.
func TestCompactedEntryIsNotSentEmpty(t *testing.T) {
	withReplication(t, func(t *testing.T, r *replication) {
		r.write(1, 1<<20)
		var large raft.Log
		r.must(r.store.Lean.GetLog(r.leader.LastIndex(), &large))
		r.must(r.leader.Snapshot().Error())
		r.write(1, 1)
		r.must(r.store.Lean.DeleteRange(1, large.Index))
		for request, err := range r.requests("follower", &raft.AppendEntriesRequest{Entries: []*raft.Log{&large}}, true) {
			if !errors.Is(err, raft.ErrLogNotFound) {
				t.Errorf("request = %+v, %v; want ErrLogNotFound", request, err)
			}
		}
	})
}

// TestBacklogHasNothingOfTheNextLeader: leadership may end right after it was checked.
func TestBacklogHasNothingOfTheNextLeader(t *testing.T) {
	withReplication(t, func(t *testing.T, r *replication) {
		r.write(2000, 1)
		args, deposed := r.full(), false
		r.leads = func(uint64) bool {
			for index := uint64(300); index < 2000; index++ {
				r.must(r.store.Lean.StoreLog(&raft.Log{Index: index, Term: args.Term + 1, Data: []byte("replaced")}))
			}
			defer func() { deposed = true }()
			return !deposed
		}
		for request, err := range r.requests("follower", args, true) {
			r.must(err)
			if index, term := lastEntry(request); term != args.Term {
				t.Errorf("the leader of term %d sent entry %d of term %d", args.Term, index, term)
			}
		}
		if !deposed {
			t.Error("leadership was never checked")
		}
	})
}

// TestBacklogReturnsToRaft: steady writes do not keep Raft from noticing that the follower was
// removed, or from counting its entries.
func TestBacklogReturnsToRaft(t *testing.T) {
	withReplication(t, func(t *testing.T, r *replication) {
		r.write(300, 1)
		for i, want := range []int{2, 6} {
			sent := 0
			for range r.requests("follower", r.full(), i == 1) {
				if sent++; sent > want {
					t.Fatalf("pipelined = %v: more than %d requests", i == 1, want)
				}
				r.write(1, 1)
				time.Sleep(raftstore.ChunksTimeLimit / 5)
			}
		}
	})
}

// TestBacklogLeavesRoomForHeartbeats: on a narrow link, all heartbeats wait behind a request, so it
// grows only while it is quick.
func TestBacklogLeavesRoomForHeartbeats(t *testing.T) {
	for perEntry, longest := range map[time.Duration]int{500 * time.Microsecond: 256, 300 * time.Microsecond: 512, 0: 2048} {
		withReplication(t, func(t *testing.T, r *replication) {
			r.write(4000, 1)
			r.behind.Store(true)
			r.must(r.leader.AddNonvoter("follower", "follower", 0, 0).Error())
			var last uint64
			sent := lengths(r.follow(func(rpc raft.RPC) {
				request := rpc.Command.(*raft.AppendEntriesRequest)
				if request.PrevLogEntry > last {
					rpc.Respond(&raft.AppendEntriesResponse{NoRetryBackoff: true}, nil)
					return
				}
				time.Sleep(time.Duration(len(request.Entries)) * perEntry)
				last, _ = lastEntry(request)
				acceptRPC(rpc)
			}))
			if slices.Max(sent) != longest || last != r.leader.LastIndex() {
				t.Errorf("at %v per entry, requests had %v entries; want all of them, and at most %d at a time", perEntry, sent, longest)
			}
		})
	}
}

// TestBacklogEndsAtARemoval: a follower that is behind when it is removed gets no entry that was
// written after that.
func TestBacklogEndsAtARemoval(t *testing.T) {
	withReplication(t, func(t *testing.T, r *replication) {
		r.write(3000, 1)
		args := r.full()
		r.must(r.leader.AddNonvoter("removed", "follower", 0, 0).Error())
		r.members = func() []raft.Server { return r.leader.GetConfiguration().Configuration().Servers }
		var removal raft.IndexFuture
		for request, err := range r.requests("removed", args, true) {
			r.must(err)
			if removal == nil {
				removal = r.leader.RemoveServer("removed", 0, 0)
				r.must(removal.Error())
				r.write(10, 1)
			}
			if last, _ := lastEntry(request); last > removal.Index() {
				t.Errorf("the follower was removed at entry %d, and was sent entry %d", removal.Index(), last)
			}
		}
		r.follow(acceptRPC)
	})
}

// TestSearchSendsNoEntries: until a follower has accepted a request, a full one is preceded by an
// empty one.
func TestSearchSendsNoEntries(t *testing.T) {
	withReplication(t, func(t *testing.T, r *replication) {
		r.write(300, 1)
		r.behind.Store(true)
		for _, c := range []struct {
			respond func(raft.RPC)
			want    []int
		}{{rejectRPC, []int{0}}, {acceptRPC, []int{0, 256}}, {rejectRPC, []int{256}}} {
			args, done := r.full(), make(chan error)
			args.PrevLogEntry = 1
			for _, entry := range args.Entries {
				entry.Index += r.leader.LastIndex() - raftstore.MaxAppendEntries // so that no backlog follows
			}
			go func() { done <- r.AppendEntries("follower", "follower", args, new(raft.AppendEntriesResponse)) }()
			if sent := lengths(r.follow(c.respond)); !slices.Equal(sent, c.want) {
				t.Errorf("requests had %v entries, want %v", sent, c.want)
			}
			r.must(<-done)
		}
	})
}
