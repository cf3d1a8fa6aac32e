package node

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/nats"
)

// TestTransferBesideStalledFollowers: a leader is asked repeatedly to hand leadership over, while the
// followers answer but cannot store anything. It reports that it cannot, and still accepts writes.
func TestTransferBesideStalledFollowers(t *testing.T) {
	t.Parallel()
	nodes := clusterOf(t, 3, impatient)
	leader, others := split(t, nodes)
	put(t, leader, "k", "v")
	var free []func()
	for _, n := range others {
		disk := n.consensus.Store.Writing() // each write to the disk takes this lock
		disk.Lock()
		f := sync.OnceFunc(disk.Unlock)
		t.Cleanup(f) // cleanups run in reverse order, so this comes before the nodes close
		free = append(free, f)
	}
	answers := make(chan error, 3)
	write := func(what string) {
		t.Helper()
		last := leader.consensus.Raft.LastIndex()
		go func() {
			_, err := leader.Put(bounded(t), "k", make([]byte, 1_000_000)) // followers have ten seconds to store it
			answers <- err
		}()
		eventually(t, what+" is in the leader's log", func() bool { return leader.consensus.Raft.LastIndex() > last })
	}
	write("a write")
	write("a second write") // Raft sends it, and then nothing more before the first one is answered
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if err := within(t, "leave", func() error { return leader.Leave(ctx) }); !errors.Is(err, ErrNoTransfer) {
		t.Errorf("leave: %v; want %v", err, ErrNoTransfer)
	}
	// Raft's own transfer gives its request to the goroutine that sends entries. That takes one request, a
	// second one waits in a channel, and a third one would block, so that the leader refuses all writes.
	for range 2 {
		if err := within(t, "a transfer", func() error { return leader.consensus.TransferLeadership(ctx, "") }); !errors.Is(err, ErrNoTransfer) {
			t.Errorf("a transfer: %v; want %v", err, ErrNoTransfer)
		}
	}
	write("a write after the transfers")
	for _, f := range free {
		f()
	}
	for range cap(answers) {
		if err := within(t, "a write", func() error { return <-answers }); err != nil {
			t.Errorf("a write: %v", err)
		}
	}
}

// TestTransfersTakeTurns: several callers ask a leader to hand leadership over during writes. One
// succeeds, and the others get the error that it no longer leads. No write has an unknown outcome.
func TestTransfersTakeTurns(t *testing.T) {
	t.Parallel()
	nodes := clusterOf(t, 3)
	leader, _ := split(t, nodes)
	term := leader.consensus.Raft.CurrentTerm()
	var writers, callers sync.WaitGroup
	begun := make(chan struct{}, 8)
	for range cap(begun) {
		writers.Go(func() {
			for first := true; ; first = false {
				_, err := leader.Put(bounded(t), "k", []byte("v"))
				if errors.Is(err, ErrNotLeader) {
					return
				}
				if err != nil {
					t.Errorf("put: %v", err)
					return
				}
				if first {
					begun <- struct{}{}
				}
			}
		})
	}
	for range cap(begun) {
		within(t, "a put", func() struct{} { return <-begun })
	}
	results := make(chan error, 4)
	for range cap(results) {
		callers.Go(func() { results <- leader.consensus.TransferLeadership(bounded(t), "") })
	}
	within(t, "the transfers", func() struct{} { callers.Wait(); return struct{}{} })
	within(t, "the writers", func() struct{} { writers.Wait(); return struct{}{} })
	done := 0
	for range cap(results) {
		if err := <-results; err == nil {
			done++
		} else if !errors.Is(err, ErrNotLeader) {
			t.Errorf("hand over: %v", err)
		}
	}
	if done != 1 {
		t.Errorf("%d transfers were made", done)
	}
	eventually(t, "another one leads in the next term", func() bool {
		return slices.ContainsFunc(nodes, func(n *Node) bool { return n != leader && n.consensus.LeadsIn(term+1) })
	})
}

// TestTransfer: each voter leads in turn, as asked, and a client's writes go on.
func TestTransfer(t *testing.T) {
	t.Parallel()
	nodes := clusterOf(t, 3, impatient)
	leader, others := split(t, nodes)
	c := clientOn(t, connect(t, leader.NATSURL(), nats.ClientConn()...))
	old := leader
	for _, next := range append(others, leader) {
		if err := old.Transfer(bounded(t), next.ID()); err != nil {
			t.Fatal(err)
		}
		if now := old.Leader(); now != next.ID() {
			t.Fatalf("%s leads, not %s", now, next.ID())
		}
		if _, err := c.Put(bounded(t), "k", []byte(next.ID())); err != nil {
			t.Error(err)
		}
		old = next
	}
	if err := leader.Transfer(bounded(t), ""); err != nil {
		t.Fatal(err)
	}
	if now := leader.Leader(); now == leader.ID() {
		t.Errorf("%s still leads", now)
	}
}

// TestTransferDuringLastWrites: a voter has the whole log when a transfer begins, and lacks the entries that come until
// writes are held back. The one that has them becomes the leader; the other would not be elected.
func TestTransferDuringLastWrites(t *testing.T) {
	t.Parallel()
	leader, others := split(t, clusterOf(t, 3, hasty))
	backup, _ := backupOf(t, leader)
	behind, next := others[0], others[1] // of two that have everything, the first would lead
	leave, ok := leader.consensus.Stay() // as a write that is under way
	if !ok {
		t.Fatal("the leader hands over already")
	}
	done := make(chan error, 1)
	go func() { done <- leader.consensus.TransferLeadership(bounded(t), "") }()
	eventually(t, "writes are held back", func() bool {
		leave, ok := leader.consensus.Stay()
		if ok {
			leave()
		}
		return !ok
	})
	if _, err := leader.Restore(bounded(t), bytes.NewReader(backup)); !errors.Is(err, ErrNotLeader) {
		t.Errorf("a backup is restored meanwhile: %v; want %v", err, ErrNotLeader)
	}
	disk := behind.consensus.Store.Writing() // each write to the disk takes this lock
	disk.Lock()
	works := sync.OnceFunc(disk.Unlock)
	t.Cleanup(works)                                   // cleanups run in reverse order, so this comes before the nodes close
	if err := leader.consensus.Barrier(); err != nil { // adds an entry
		t.Fatal(err)
	}
	leave()
	if err := within(t, "the transfer", func() error { return <-done }); err != nil {
		t.Error(err)
	}
	eventually(t, next.ID()+" leads", func() bool { return next.Leader() == next.ID() })
}

// TestTransferWithoutRoute: a node does not get leadership if its broker is cut off from that of the leader, because
// clients of the others would get no answers.
func TestTransferWithoutRoute(t *testing.T) {
	t.Parallel()
	w := newNetwork(t, impatient)
	leader, others := split(t, w.nodes)
	cut := w.routePath(leader, others[0])
	cut.each(func(k *link) { k.refuse(true); k.cut() })
	eventually(t, "the broker has lost the route", func() bool { return leader.broker.Routes()[others[0].ID()] == 0 })
	if err := leader.Transfer(bounded(t), others[0].ID()); !errors.Is(err, ErrNoTransfer) || leader.Leader() != leader.ID() {
		t.Errorf("%v, and %s leads; want %v", err, leader.Leader(), ErrNoTransfer)
	}
	if err := leader.Transfer(bounded(t), ""); err != nil || leader.Leader() != others[1].ID() {
		t.Errorf("%v, and %s leads; want %s", err, leader.Leader(), others[1].ID())
	}
	cut.heal()
	eventually(t, "the route is back", func() bool { return leader.broker.Routes()[others[0].ID()] != 0 })
	if err := others[1].Transfer(bounded(t), others[0].ID()); err != nil {
		t.Error(err)
	}
}

// TestTransferToSilentNode: a leader is asked to hand over to a voter that answers nothing. The error names that node.
func TestTransferToSilentNode(t *testing.T) {
	t.Parallel()
	nodes, links := linked(t, 3, impatient)
	leader, others := split(t, nodes)
	silent := others[0].ID()
	links[silent].hold(true, true)
	eventually(t, "the leader misses it", func() bool {
		return !leader.consensus.Answers(raft.ServerID(silent), leader.consensus.Raft.CurrentTerm())
	})
	soon, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	err := leader.Transfer(soon, silent)
	links[silent].heal()
	if !errors.Is(err, ErrUnreachable) || !strings.Contains(err.Error(), silent+" does not answer at ") {
		t.Errorf("transfer: %v; want %v, and the node", err, ErrUnreachable)
	}
}

// TestTransferThroughFollower: a follower has the leader try a transfer that fails. When the time is up, the follower
// still gives the leader's reason, and does not say that the leader has not answered.
func TestTransferThroughFollower(t *testing.T) {
	t.Parallel()
	w := &network{routes: make(map[string]*link)}
	soon := func(c *Config) { c.tuning.ChangeTimeout = 3 * time.Second }
	nodes := clusterOf(t, 3, linkRoutes(t, w.routes), impatient, withHTTP, soon)
	leader, others := split(t, nodes)
	to, asked := others[0].ID(), others[1]
	w.routePath(leader, others[0]).each(func(k *link) { k.refuse(true); k.cut() })
	eventually(t, "the broker has lost the route", func() bool { return leader.broker.Routes()[to] == 0 })
	resp, body := fetch(t, http.MethodPost, asked.HTTPURL()+"/v1/members/"+to+"/lead")
	if want := "the broker of " + to + " has no route"; resp.StatusCode != 503 || !strings.Contains(body, want) {
		t.Errorf("%s %s; want 503 and %q", resp.Status, body, want)
	}
}
