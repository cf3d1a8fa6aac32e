package failover_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
)

// TestCloseUnderWrites closes a node while many goroutines write. Each write returns, even without
// a deadline, and so does Close. After a restart all acknowledged writes are there.
func TestCloseUnderWrites(t *testing.T) {
	t.Parallel()
	for i := range 8 {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			t.Parallel()
			testCloseUnderWrites(t)
		})
	}
}

func testCloseUnderWrites(t *testing.T) {
	const writers = 32
	config := clustertest.Single(t)
	n := clustertest.StartReady(t, config)
	cancellable, cancel := context.WithCancel(context.Background())
	defer cancel()
	var (
		wg      sync.WaitGroup
		written [writers]atomic.Uint64
		busy    = make(chan struct{}, writers)
	)
	for i := range writers {
		ctx := context.Background()
		if i%2 == 0 {
			ctx = cancellable
		}
		wg.Go(func() {
			for {
				revision, err := n.Put(ctx, fmt.Sprintf("key.%d", i), []byte("x"))
				if err != nil {
					if !errors.Is(err, node.ErrClosed) && !errors.Is(err, node.ErrUnknownOutcome) && !errors.Is(err, node.ErrNotLeader) {
						t.Errorf("put while the node closes: %v", err)
					}
					return
				}
				if written[i].Swap(revision) == 0 {
					busy <- struct{}{}
				}
			}
		})
	}
	for range writers {
		select {
		case <-busy:
		case <-wait.Bounded(t).Done():
			t.Fatal("no write succeeded")
		}
	}
	clustertest.Stop(t, n)
	wait.Within(t, "a put in flight when the node closed", func() struct{} { wg.Wait(); return struct{}{} })

	n = clustertest.StartReady(t, config)
	for i := range writers {
		e, err := n.Get(wait.Bounded(t), fmt.Sprintf("key.%d", i))
		if err != nil || e.Revision < written[i].Load() {
			t.Errorf("key.%d is at revision %d, %v; want at least the acknowledged %d", i, e.Revision, err, written[i].Load())
		}
	}
}

func TestCloseTwice(t *testing.T) {
	n := clustertest.Start(t, clustertest.Single(t))
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() { clustertest.Stop(t, n) })
	}
	wg.Wait()
	clustertest.Stop(t, n)
}

func TestAfterClose(t *testing.T) {
	n := clustertest.StartReady(t, clustertest.Single(t))
	w := clustertest.Watch(t, n, ">")
	clustertest.Put(t, n, "k", "v")
	wait.Within(t, "the event", func() struct{} { return <-w.Ready() }) // an event that is not in the buffer yet may be lost
	clustertest.Stop(t, n)
	ctx := wait.Bounded(t)
	await := context.Background()
	for name, call := range map[string]func() error{
		"WaitReady":              func() error { return n.WaitReady(ctx) },
		"Put":                    func() error { _, err := n.Put(ctx, "k", nil); return err },
		"Put without a deadline": func() error { _, err := n.Put(await, "k", nil); return err },
		"Delete":                 func() error { _, err := n.Delete(ctx, "k"); return err },
		"CompareAndSet":          func() error { _, err := n.CompareAndSet(ctx, "k", 1, nil); return err },
		"Batch":                  func() error { _, err := n.Batch(ctx, []node.Op{node.OpDelete("k")}); return err },
		"Get":                    func() error { _, err := n.Get(ctx, "k"); return err },
		"stale Get":              func() error { _, err := n.Get(ctx, "k", node.Stale(0)); return err },
		"List":                   func() error { _, err := n.List(ctx, ">"); return err },
		"stale List":             func() error { _, err := n.List(ctx, ">", node.Stale(0)); return err },
		"Since":                  func() error { _, err := n.Since(ctx, ">", 0); return err },
		"stale Since":            func() error { _, err := n.Since(ctx, ">", 0, node.Stale(0)); return err },
		"Backup":                 func() error { _, err := n.Backup(ctx, io.Discard); return err },
		"stale Backup":           func() error { _, err := n.Backup(ctx, io.Discard, node.Stale(0)); return err },
		"Restore":                func() error { _, err := n.Restore(ctx, strings.NewReader("")); return err },
		"AddNonvoter":            func() error { return n.AddNonvoter(ctx, "b", "127.0.0.1:1") },
		"AddVoter":               func() error { return n.AddVoter(ctx, "b", "127.0.0.1:1") },
		"Promote":                func() error { return n.Promote(ctx, "b") },
		"Demote":                 func() error { return n.Demote(ctx, n.ID()) },
		"Remove":                 func() error { return n.Remove(ctx, n.ID()) },
		"Leave":                  func() error { return n.Leave(ctx) },
		"Watch":                  func() error { _, err := n.Watch(ctx, ">"); return err },
		"WatchKey":               func() error { _, err := n.WatchKey(ctx, "k"); return err },
		"Watch with the state":   func() error { _, err := n.Watch(ctx, ">", fanout.WithInitial()); return err },
		"Watch from a revision":  func() error { _, err := n.Watch(ctx, ">", fanout.FromRevision(1)); return err },
	} {
		err := call()
		if !errors.Is(err, node.ErrClosed) {
			t.Errorf("%s: %v; want %v", name, err, node.ErrClosed)
		}
		if strings.HasPrefix(name, "Watch") && !errors.Is(err, fanout.ErrClosed) {
			t.Errorf("%s: %v; want it to also match %v, which applications may check", name, err, fanout.ErrClosed)
		}
	}
	for m := range n.WatchMembers(ctx) {
		t.Errorf("WatchMembers of a closed node yielded %+v", m)
	}
	n.Members()
	n.Remaining(fsm.Entry{Expires: 1})
	// A watcher ends after the events in its buffer.
	if e := clustertest.Next(t, w); e.Key != "k" {
		t.Errorf("the watcher received %+v, want the key k", e)
	}
	if _, err := w.Next(ctx); !errors.Is(err, fanout.ErrClosed) {
		t.Errorf("the watcher ended with %v; want %v", err, fanout.ErrClosed)
	}
	if n.ID() == "" || n.NATSURL() == "" || n.Status().Revision == 0 {
		t.Errorf("a closed node lost its ID, URL or revision: %+v", n.Status())
	}
}

// TestCloseEarly closes a node right after it starts.
func TestCloseEarly(t *testing.T) {
	config := clustertest.Single(t)
	for range 5 {
		clustertest.Stop(t, clustertest.Start(t, config))
	}
	n := clustertest.StartReady(t, config)
	clustertest.Put(t, n, "k", "v")
}

// TestCloseTransfersLeadership: a closing leader transfers leadership, so that the others need not
// wait for an election timeout.
func TestCloseTransfersLeadership(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	leader, others := clustertest.Split(t, nodes)
	handedOver := make(chan raft.Observation, 16)
	for _, n := range others {
		observer := raft.NewObserver(handedOver, false, func(o *raft.Observation) bool {
			vote, ok := o.Data.(raft.RequestVoteRequest)
			return ok && vote.LeadershipTransfer
		})
		clustertest.Inside(n).Consensus.Raft.RegisterObserver(observer)
		t.Cleanup(func() { clustertest.Inside(n).Consensus.Raft.DeregisterObserver(observer) })
	}
	clustertest.Stop(t, leader)
	select {
	case <-handedOver:
	case <-time.After(wait.Timeout):
		t.Fatal("the leader did not ask another node to stand for election")
	}
	for _, n := range others {
		wait.Eventually(t, n.ID()+" knows another leader", func() bool {
			return n.Leader() != "" && n.Leader() != leader.ID()
		})
	}
}

// TestCloseWithHungFollowerDisk: the leader closes while the only running follower's disk hangs.
// The follower still responds to heartbeats, so the leader keeps its term. Close returns anyway,
// and the in-flight write gets an error.
func TestCloseWithHungFollowerDisk(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.QuickClose)
	leader, others := clustertest.Split(t, nodes)
	clustertest.Put(t, leader, "k", "v")
	clustertest.Stop(t, others[1])
	disk := clustertest.Inside(others[0]).Consensus.Store.Writing() // each write to the disk takes this lock
	disk.Lock()
	moves := sync.OnceFunc(disk.Unlock)
	t.Cleanup(moves) // cleanups run in reverse order, so this comes before the nodes close

	last := clustertest.Inside(leader).Consensus.Raft.LastIndex()
	answer := make(chan error, 1)
	go func() {
		_, err := leader.Put(context.Background(), "k", []byte("w"))
		answer <- err
	}()
	wait.Eventually(t, "the write is appended to the leader's log", func() bool { return clustertest.Inside(leader).Consensus.Raft.LastIndex() > last })
	clustertest.Stop(t, leader)
	if err := wait.Within(t, "the write", func() error { return <-answer }); !errors.Is(err, node.ErrUnknownOutcome) {
		t.Errorf("the write: %v; want %v", err, node.ErrUnknownOutcome)
	}
}

// TestCloseDuringSnapshotTransfer: nodes close quickly while one sends a snapshot to the other,
// which receives it slowly or not at all.
func TestCloseDuringSnapshotTransfer(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for name, closes := range map[string]func(leader, behind *node.Node) *node.Node{
		"the sender closes":   func(leader, _ *node.Node) *node.Node { return leader },
		"the receiver closes": func(_, behind *node.Node) *node.Node { return behind },
	} {
		cases.Run(t, name, func(t *testing.T) {
			// For a snapshot of 4 MB, Raft's timeout is half a minute. At this rate it takes 16
			// seconds, and the nodes close after half a second.
			const slow, sent = 256 << 10, 128 << 10
			// With these timeouts, a Close that waited for the snapshot would take longer than Stop
			// allows.
			nodes, links := clustertest.StartLinked(t, 3, func(c *node.Config) {
				clustertest.Tuning(c).SnapshotStall, clustertest.Tuning(c).CloseTimeout = 2*wait.Timeout, 2*wait.Timeout
			})
			leader, others := clustertest.Split(t, nodes)
			for i := range 4 {
				clustertest.Put(t, leader, fmt.Sprint("k.", i), string(make([]byte, 1<<20-clustertest.ValueHeadroom)))
			}
			backup, _ := clustertest.BackupOf(t, leader)
			behind := others[0]
			way := links[behind.ID()]
			way.Refuse()
			clustertest.RestoreInto(t, leader, backup)
			way.Slow(slow, slow)
			before := way.Sent()
			way.Allow()
			wait.Eventually(t, "part of the snapshot arrives", func() bool { return way.Sent() > before+sent })
			way.Hold(true, false)
			clustertest.Stop(t, closes(leader, behind))
			way.Heal()
		})
	}
}

// TestCleanShutdownLogsNoConnectionErrors: a follower that closes its connections logs nothing
// about them. If a connection breaks, it does.
func TestCleanShutdownLogsNoConnectionErrors(t *testing.T) {
	t.Parallel()
	logs := make(map[string]*clustertest.Log)
	_, others := clustertest.Split(t, clustertest.StartCluster(t, 3, func(c *node.Config) {
		logs[c.ID] = &clustertest.Log{}
		c.Logger = slog.New(slog.NewTextHandler(logs[c.ID], nil))
	}))
	clustertest.Stop(t, others[0])
	log := logs[others[0].ID()]
	if said := log.Lines(consensus.OrdinaryEnd); len(said) > 0 {
		t.Errorf("logged %q, want nothing during a shutdown", said)
	}
	consensus.RaftLogger(slog.New(slog.NewTextHandler(log, nil))).Named("transport").Error(consensus.OrdinaryEnd, "error", syscall.ECONNRESET)
	if said := log.Lines(consensus.OrdinaryEnd); len(said) != 1 || !strings.Contains(said[0], "level=WARN") {
		t.Errorf("for a broken connection the node logged %q, want one warning", said)
	}
	consensus.RaftLogger(slog.New(slog.NewTextHandler(log, nil))).Warn("members", "are", hclog.Fmt("%+v", []string{"n1", "n2"}))
	if said := log.Lines("members"); len(said) != 1 || !strings.Contains(said[0], `are="[n1 n2]"`) {
		t.Errorf("a list is logged as %q, want one line with [n1 n2]", said)
	}
}
