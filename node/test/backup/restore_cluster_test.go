package backup_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestRestoreIntoCluster restores a backup on the leader of three nodes during writes. Writes that
// are acknowledged afterwards are on every node, and earlier ones are not. All in-process watchers
// and NATS subscribers are notified.
func TestRestoreIntoCluster(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	leader, others := clustertest.Split(t, nodes)
	clustertest.Put(t, leader, "in.backup", "v")
	backup, _ := clustertest.BackupOf(t, leader)
	clustertest.Put(t, leader, "not.in.backup", "v")
	var watchers []*fanout.Watcher
	var streams []*clustertest.Subscriber
	for _, n := range nodes {
		watchers = append(watchers, clustertest.Watch(t, n, ">", fanout.WithBuffer(fanout.MaxBuffer)))
		streams = append(streams, clustertest.Subscribe(t, clustertest.Connect(t, n.NATSURL()), ">"))
	}
	clustertest.AwaitSubscriptions(t, nodes, streams, nil)

	const writers, each = 8, 30 // acknowledged writes of each writer after the restore
	var (
		wg    sync.WaitGroup
		mu    sync.Mutex
		acked = make(map[string]uint64)
		warm  = make(chan struct{}, writers)
		done  = make(chan struct{})
	)
	for i := range writers {
		conn := clustertest.Connect(t, others[i%len(others)].NATSURL())
		wg.Go(func() {
			for j, left := 0, each; left > 0; j++ {
				select {
				case <-done:
					left--
				default:
				}
				key := fmt.Sprintf("w%d.%d", i, j)
				var revision uint64
				var err error
				if i < writers/2 {
					revision, err = leader.Put(wait.Bounded(t), key, []byte(key))
				} else {
					var reply *natsgo.Msg
					if reply, err = conn.Request("kv.put."+key, []byte(key), 3*time.Second); err == nil {
						revision, err = clustertest.RevisionOf(reply)
					}
				}
				switch {
				case err == nil:
					mu.Lock()
					acked[key] = revision
					mu.Unlock()
				case errors.Is(err, natsgo.ErrTimeout):
					// On a busy host a route may break, and messages in flight are lost.
				case !errors.Is(err, node.ErrRestoring) && !strings.Contains(err.Error(), "503"):
					t.Errorf("put %s: %v; want success, or a rejection because of the restore", key, err)
					return
				default: // rejections are immediate, so retries would take the restore's CPU time
					timing.Sleep(t.Context(), time.Millisecond)
				}
				if j == 20 {
					warm <- struct{}{}
				}
			}
		})
	}
	for range writers {
		wait.Within(t, "the first writes", func() struct{} { return <-warm })
	}
	r := clustertest.RestoreInto(t, leader, backup)
	close(done)
	wg.Wait()
	if t.Failed() {
		return
	}
	before, after := 0, 0
	for key, revision := range acked {
		if revision < r.Revision {
			before++
			if _, err := leader.Get(wait.Bounded(t), key); !errors.Is(err, fsm.ErrNotFound) {
				t.Errorf("%s, written at revision %d before the restore, still exists: %v", key, revision, err)
			}
			continue
		}
		after++
		clustertest.WantValue(t, leader, key, key, revision)
	}
	if before == 0 || after < writers*each/2 {
		t.Fatalf("%d writes were acknowledged before the restore and %d after; want some before and at least half after", before, after)
	}
	last := clustertest.Put(t, leader, "last", "")
	sameState(t, nodes)
	for i, n := range nodes {
		wantReset(t, watchers[i], r.Revision)
		for revision := r.Revision; revision != last; {
			e := clustertest.Next(t, watchers[i])
			if e.Control() || e.Revision <= revision {
				t.Fatalf("the watcher on %s received %+v after %d", n.ID(), e, revision)
			}
			revision = e.Revision
		}
		// Where a route broke, events before and after the restore are announced as lost.
		streams[i].Until("the last event, or its loss", func(s *clustertest.Subscriber) bool {
			return slices.ContainsFunc(s.Events, func(e *fanout.Event) bool { return e.Revision == last }) ||
				slices.ContainsFunc(s.Resets, func(r protocol.Reset) bool { return r.To >= last })
		})
		if lost := streams[i].Losses(); !slices.ContainsFunc(lost, func(l protocol.Reset) bool { return l.To == r.Revision }) {
			t.Errorf("resets at %s are %+v; want one up to %d", n.ID(), lost, r.Revision)
		}
		wait.Eventually(t, "the node records the restore as published", func() bool {
			a, _ := clustertest.Inside(n).Publishing.Record.Get()
			return a.Revision == last && clustertest.Inside(n).Unready() == ""
		})
	}
	if _, err := others[0].Restore(wait.Bounded(t), bytes.NewReader(backup)); !errors.Is(err, node.ErrNotLeader) || !strings.Contains(err.Error(), leader.ID()) {
		t.Errorf("restore on a follower: %v; want the leader's name", err)
	}
}

// TestRestoreKeepsTTLs: after a restore, a key has the same remaining TTL as in the backup, even if
// the cluster's time is far ahead of or behind the backup's.
func TestRestoreKeepsTTLs(t *testing.T) {
	t.Parallel()
	const ttl = 2 * time.Second
	for name, c := range map[string]struct{ from, into time.Duration }{
		"ahead": {0, time.Hour}, "behind": {time.Hour, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			at := func(now time.Duration, stopped bool) *node.Node {
				config := clustertest.Single(t)
				clustertest.Tuning(&config).StoppedClock = stopped
				clustertest.Tuning(&config).Tick = time.Hour // a tick would hide an error of the restore
				n := clustertest.StartReady(t, config)
				if now > 0 {
					if err := clustertest.Inside(n).SetTime(now); err != nil {
						t.Fatal(err)
					}
				}
				return n
			}
			from, into := at(c.from, true), at(c.into, false) // the key must not expire before the backup
			if _, err := from.Put(wait.Bounded(t), "k", nil, node.TTL(ttl)); err != nil {
				t.Fatal(err)
			}
			var b bytes.Buffer
			if _, err := from.Backup(wait.Bounded(t), &b); err != nil {
				t.Fatal(err)
			}
			w := clustertest.Watch(t, into, ">", fanout.WithOps(fanout.Expire))
			restored := time.Now()
			if _, err := into.Restore(wait.Bounded(t), &b); err != nil {
				t.Fatal(err)
			}
			if e := clustertest.Next(t, w); e.Op != fanout.Reset {
				t.Fatalf("received %v, want a reset", e.Op)
			}
			if e := clustertest.Next(t, w); e.Op != fanout.Expire || e.Key != "k" {
				t.Fatalf("received %v %s, want the expiry of k", e.Op, e.Key)
			}
			// The put is the last change in the backup, so its whole TTL is left.
			if lived := time.Since(restored); lived < ttl {
				t.Errorf("the key expired %v after the restore, want its full TTL", lived)
			}
		})
	}
}

// TestRestoreGateBlocksWrites: while a restore has closed the gate, all writes and linearizable
// reads are rejected and change nothing. Afterwards they succeed again.
func TestRestoreGateBlocksWrites(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	conn := clustertest.Connect(t, n.NATSURL())
	clustertest.Put(t, n, "k", "v")
	if err := clustertest.Inside(n).RestoreGate.Close(wait.Bounded(t)); err != nil {
		t.Fatal(err)
	}
	if _, err := n.Put(wait.Bounded(t), "k", nil); !errors.Is(err, node.ErrRestoring) {
		t.Errorf("put: %v", err)
	}
	if _, err := n.Batch(wait.Bounded(t), []node.Op{node.OpPut("k", nil)}); !errors.Is(err, node.ErrRestoring) {
		t.Errorf("batch: %v", err)
	}
	if _, err := n.Delete(wait.Bounded(t), "k"); !errors.Is(err, node.ErrRestoring) {
		t.Errorf("delete: %v", err)
	}
	if _, err := n.Get(wait.Bounded(t), "k"); !errors.Is(err, node.ErrRestoring) {
		t.Errorf("get: %v", err)
	}
	if e, err := n.Get(wait.Bounded(t), "k", node.Stale(0)); err != nil || string(e.Value) != "v" {
		t.Errorf("stale get = %+v, %v; want v", e, err)
	}
	for _, subject := range []string{"kv.put.k", "kv.delete.k", "kv.get.k"} {
		reply := clustertest.Request(t, conn, subject, []byte("w"))
		if code := reply.Header.Get("Nats-Service-Error-Code"); code != "503" {
			t.Errorf("%s: %v", subject, reply.Header)
		}
	}
	clustertest.Inside(n).RestoreGate.Open()
	if e, err := n.Get(wait.Bounded(t), "k"); err != nil || string(e.Value) != "v" {
		t.Errorf("get = %+v, %v; want v", e, err)
	}
	clustertest.Put(t, n, "k", "after")
}
