package keys_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestStaleReads: followers, and nodes without a leader, serve stale reads from their own state. A
// read with a minimum revision waits for it until its deadline.
func TestStaleReads(t *testing.T) {
	t.Parallel()
	ctx := wait.Bounded(t)
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3))
	follower := others[0]
	revision := clustertest.Put(t, leader, "k", "v")
	e, err := follower.Get(ctx, "k", node.Stale(revision))
	if err != nil || string(e.Value) != "v" || e.Revision != revision {
		t.Fatalf("a stale read with the write's revision: %+v, %v", e, err)
	}
	if _, err := follower.Get(ctx, "k"); !errors.Is(err, node.ErrNotLeader) {
		t.Errorf("a read of a follower: %v; want ErrNotLeader", err)
	}
	l, err := follower.List(ctx, ">", node.Stale(revision))
	if err != nil || l.Revision < revision {
		t.Errorf("a stale listing is of revision %d, %v; want %d at least", l.Revision, err, revision)
	}

	// Over NATS, any node may reply.
	conn := clustertest.Connect(t, follower.NATSURL())
	message := natsgo.NewMsg("kv.stale.get.k")
	message.Header.Set(protocol.HeaderMinRev, fmt.Sprint(revision))
	reply, err := conn.RequestMsgWithContext(ctx, message)
	if at, _ := clustertest.RevisionOf(reply); err != nil || at != revision || string(reply.Data) != "v" {
		t.Errorf("a stale read over NATS: %+v, %v", reply, err)
	}

	waiting := make(chan error, 1)
	go func() {
		_, err := follower.Get(ctx, "later", node.Stale(revision+1))
		waiting <- err
	}()
	clustertest.Put(t, leader, "later", "v")
	if err := <-waiting; err != nil {
		t.Errorf("a read that waits for the next revision: %v", err)
	}

	short, cancel := context.WithTimeout(ctx, 10*time.Millisecond)
	defer cancel()
	_, err = follower.Get(short, "k", node.Stale(1<<40))
	if !errors.Is(err, node.ErrBehind) || !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a revision that is never reached: %v; want ErrBehind", err)
	}

	clustertest.Stop(t, others[1])
	clustertest.Stop(t, leader)
	if e, err := follower.Get(ctx, "k", node.Stale(revision)); err != nil || string(e.Value) != "v" {
		t.Errorf("a stale read without quorum = %+v, %v; want v", e, err)
	}
	wait.Eventually(t, "the remaining node serves stale reads over NATS", func() bool {
		// The NATS server may send the request to a node that has just stopped.
		reply, err := conn.Request("kv.stale.get.k", nil, time.Second)
		return err == nil && string(reply.Data) == "v"
	})
	if _, err := follower.Get(ctx, "missing", node.Stale(0)); !errors.Is(err, fsm.ErrNotFound) {
		t.Errorf("a stale read of a missing key = %v, want ErrNotFound", err)
	}
	closing := make(chan error, 1)
	begun := make(chan struct{})
	go func() {
		close(begun)
		_, err := follower.Get(context.Background(), "k", node.Stale(1<<40))
		closing <- err
	}()
	<-begun
	clustertest.Stop(t, follower)
	if err := wait.Receive(t, "the read at the closed node returns", closing); !errors.Is(err, node.ErrClosed) {
		t.Errorf("a stale read on a closing node: %v; want ErrClosed", err)
	}
	if _, err := follower.Get(ctx, "k", node.Stale(0)); !errors.Is(err, node.ErrClosed) {
		t.Errorf("a stale read of a closed node: %v; want ErrClosed", err)
	}
}

// staleReads are the ways to read from a node. Each returns an error, or whether the key k exists.
var staleReads = map[string]func(context.Context, *node.Node) (bool, error){
	"get": func(ctx context.Context, n *node.Node) (bool, error) {
		_, err := n.Get(ctx, "k", node.Stale(0))
		if errors.Is(err, fsm.ErrNotFound) {
			return false, nil
		}
		return true, err
	},
	"list": func(ctx context.Context, n *node.Node) (found bool, err error) {
		l, err := n.List(ctx, ">", node.Stale(0))
		if err == nil {
			for e := range l.Entries() {
				found = found || e.Key == "k"
			}
		}
		return found, err
	},
	"since": func(ctx context.Context, n *node.Node) (found bool, err error) {
		c, err := n.Since(ctx, ">", 1, node.Stale(0))
		if err == nil {
			for e := range c.All() {
				found = found || e.Key == "k"
			}
		}
		return found, err
	},
	"backup": func(ctx context.Context, n *node.Node) (bool, error) {
		var b bytes.Buffer
		info, err := n.Backup(ctx, &b, node.Stale(0))
		return info.Keys > 0, err
	},
	"watch": func(ctx context.Context, n *node.Node) (bool, error) {
		w, err := n.Watch(ctx, ">", fanout.WithInitial())
		if err != nil {
			return false, err
		}
		defer w.Stop()
		e, err := w.Next(ctx)
		return err == nil && e.Key == "k", err
	},
}

// TestStaleReadsAfterStart: after a restart, a stale read waits until the node has reapplied what
// it had before, so that it finds existing keys.
func TestStaleReadsAfterStart(t *testing.T) {
	t.Parallel()
	for name, read := range staleReads {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := clustertest.Single(t)
			n := clustertest.StartReady(t, config)
			clustertest.Put(t, n, "k", "v")
			clustertest.Stop(t, n)
			n = clustertest.Start(t, config)
			if found, err := read(wait.Bounded(t), n); err != nil || !found {
				t.Errorf("found k = %v, %v; want true", found, err)
			}
		})
	}
}

// TestLeaderServesStaleReads: once a restarted node is the leader, it serves stale reads over NATS.
func TestLeaderServesStaleReads(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	n := clustertest.StartReady(t, config)
	clustertest.Put(t, n, "k", "v")
	clustertest.Stop(t, n)
	n = clustertest.Start(t, config)
	client := clustertest.Connect(t, n.NATSURL())
	clustertest.WaitReady(t, n)
	if reply, err := client.Request("kv.stale.get.k", nil, wait.Timeout); err != nil || string(reply.Data) != "v" {
		t.Errorf("stale get of k = %+v, %v; want v", reply, err)
	}
}

// TestStaleReadsWithoutQuorum: a restarted node without a leader cannot know which of its log
// entries are committed. All stale reads report that, and succeed once the other nodes are back. A
// mirror waits for them.
func TestStaleReadsWithoutQuorum(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	leader, _ := clustertest.Split(t, nodes)
	revision := clustertest.Put(t, leader, "k", "v")
	for _, n := range nodes {
		if err := clustertest.Inside(n).Await(wait.Bounded(t), revision); err != nil {
			t.Fatal(err)
		}
	}
	var configs []node.Config
	for _, n := range nodes {
		configs = append(configs, clustertest.ConfigOf(n))
		clustertest.Stop(t, n)
	}
	configs[0].ElectionTimeout = 250 * time.Millisecond // a read waits for two election timeouts
	n := clustertest.Start(t, configs[0])
	mirrored := make(chan error, 1)
	mirror := func(n *node.Node) {
		m, err := n.Mirror(t.Context(), ">")
		if err == nil {
			if _, found := m.Get("k"); !found {
				err = errors.New("it started without k")
			}
			m.Close()
		}
		mirrored <- err
	}
	go mirror(n)
	for name, read := range staleReads {
		wait.Eventually(t, name+" reports that the node is behind", func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
			defer cancel()
			found, err := read(ctx, n)
			// On a busy host, the deadline may pass before the read has looked at the node.
			if !errors.Is(err, node.ErrBehind) && !errors.Is(err, context.DeadlineExceeded) {
				t.Fatalf("%s: found k = %v, %v; want ErrBehind", name, found, err)
			}
			return errors.Is(err, node.ErrBehind)
		})
	}
	client := clustertest.Connect(t, n.NATSURL())
	for subject, payload := range map[string]string{"kv.stale.get.k": "", "kv.stale.list": ">", "kv.stale.since": ">"} {
		wait.Eventually(t, "the node answers "+subject, func() bool {
			m := natsgo.NewMsg(subject)
			m.Data = []byte(payload)
			if subject == "kv.stale.since" {
				m.Header.Set(protocol.HeaderSince, "1")
			}
			reply, err := client.RequestMsgWithContext(wait.Bounded(t), m)
			if errors.Is(err, natsgo.ErrNoResponders) {
				return false // the node leaves the request to other nodes first
			}
			if code := reply.Header.Get("Nats-Service-Error-Code"); err != nil || code != strconv.Itoa(int(nats.CodeUnavailable)) {
				t.Fatalf("%s: %v %q, %v; want CodeUnavailable", subject, reply.Header, reply.Data, err)
			}
			return true
		})
	}
	soon, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if _, err := n.Mirror(soon, ">"); !errors.Is(err, node.ErrBehind) || !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Mirror past its deadline = %v, want ErrBehind", err)
	}
	clustertest.Stop(t, n)
	if err := wait.Within(t, "the mirror gives up", func() error { return <-mirrored }); !errors.Is(err, node.ErrClosed) {
		t.Errorf("a mirror whose node has closed: %v; want ErrClosed", err)
	}
	n = clustertest.Start(t, configs[0])
	client = clustertest.Connect(t, n.NATSURL())
	go mirror(n)
	if _, err := n.Get(context.Background(), "k", node.Stale(0)); !errors.Is(err, node.ErrBehind) {
		t.Errorf("a read without a deadline: %v; want ErrBehind", err)
	}
	for _, c := range configs[1:] {
		clustertest.Start(t, c)
	}
	clustertest.WaitReady(t, n)
	if err := wait.Within(t, "the mirror starts", func() error { return <-mirrored }); err != nil {
		t.Errorf("a mirror that was requested without a leader: %v", err)
	}
	for name, read := range staleReads {
		if found, err := read(wait.Bounded(t), n); err != nil || !found {
			t.Errorf("%s with a leader: found k = %v, %v; want true", name, found, err)
		}
	}
	wait.Eventually(t, "k is readable over NATS", func() bool {
		reply, err := client.Request("kv.stale.get.k", nil, wait.Timeout)
		return err == nil && string(reply.Data) == "v"
	})
}

// TestRecoveryWithTruncatedLog: a leader has stored entries that were never committed, and the next
// leader's log is shorter. Recovery does not wait for the discarded entries.
func TestRecoveryWithTruncatedLog(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3))
	clustertest.Put(t, leader, "k", "v")
	for _, n := range others {
		clustertest.Stop(t, n)
	}
	const uncommitted = 10
	last := clustertest.Inside(leader).Consensus.Raft.LastIndex()
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	results := make(chan error, uncommitted)
	for range uncommitted {
		go func() { results <- second(leader.Put(ctx, "alone", nil)) }()
	}
	wait.Eventually(t, "the writes are in the log", func() bool { return clustertest.Inside(leader).Consensus.Raft.LastIndex() >= last+uncommitted })
	giveUp()
	for range uncommitted {
		if wait.Receive(t, "a canceled put returns", results) == nil {
			t.Fatal("a leader without followers committed a write")
		}
	}
	alone := clustertest.ConfigOf(leader)
	clustertest.Stop(t, leader)
	var back []*node.Node
	for _, n := range others {
		back = append(back, clustertest.Start(t, clustertest.ConfigOf(n)))
	}
	clustertest.AwaitLeader(t, back)
	n := clustertest.Start(t, alone)
	if clustertest.Inside(back[0]).Consensus.Raft.LastIndex() >= clustertest.Inside(n).Consensus.Store.Last {
		t.Fatalf("the other nodes' logs end at %d, but the test needs them shorter than this node's initial %d", clustertest.Inside(back[0]).Consensus.Raft.LastIndex(), clustertest.Inside(n).Consensus.Store.Last)
	}
	if _, err := n.Get(wait.Bounded(t), "k", node.Stale(0)); err != nil {
		t.Errorf("k: %v", err)
	}
}
