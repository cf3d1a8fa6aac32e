package storage_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/cluster/replicas"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// compare returns the IDs of the members by result, or nothing while the cluster is unavailable.
func compare(t *testing.T, through *node.Node) map[string][]string {
	t.Helper()
	got := clustertest.Do(t, "GET", through.HTTPURL()+"/v1/compare", "")
	var c replicas.Comparison
	if json.Unmarshal([]byte(got.Body), &c) != nil || got.Code != http.StatusOK && got.Code != http.StatusServiceUnavailable {
		t.Fatalf("the comparison returned %d %s", got.Code, got.Body)
	}
	ids := map[string][]string{}
	for _, m := range c.Members {
		ids[m.Result] = append(ids[m.Result], m.ID)
	}
	return ids
}

// TestCompareFindsTheNodeThatDiffers: every member reports it, even if it is the leader. Two
// members cannot tell which of them is right.
func TestCompareFindsTheNodeThatDiffers(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.WithHTTP)
	leader, others := clustertest.Split(t, nodes)
	revision := clustertest.Put(t, leader, "limit", "1000")
	flipped := fsm.Command{Op: fsm.CommandPut, Key: "limit", Value: []byte("9000")}
	clustertest.Inside(leader).Machine.Apply(&raft.Log{Index: revision, Data: flipped.Append(nil)}) // Raft is idle
	for _, n := range nodes {
		wait.Eventually(t, n.ID()+" reports that the leader differs", func() bool {
			return strings.Join(compare(t, n)[replicas.Differs], " ") == leader.ID()
		})
	}
	if s := leader.Status(); s.Revision != revision || s.Leader != leader.ID() {
		t.Errorf("the comparison changed the revision or the leader: %+v", s)
	}
	clustertest.Shutdown(t, others[0])
	wait.Eventually(t, "two members disagree, and the third is not compared", func() bool {
		ids := compare(t, leader)
		return len(ids[replicas.Disputed]) == 2 && strings.Join(ids[replicas.Unknown], " ") == others[0].ID()
	})
}

// TestCompareRaisesNoFalseAlarm compares during puts, deletes, expiries and restores. A comparison
// waits for a restore to end, so back-to-back restores would starve it. Each round therefore
// requests only one.
func TestCompareRaisesNoFalseAlarm(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.WithHTTP, clustertest.InMemory)
	leader, _ := clustertest.Split(t, nodes)
	clustertest.Put(t, leader, "k0", "saved")
	backup, _ := clustertest.BackupOf(t, leader)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	restore, restored := make(chan struct{}, 1), make(chan error, 1)
	wg.Go(func() {
		for i := 1; ctx.Err() == nil; i++ { // failed writes are as good a load as any
			leader.Put(ctx, fmt.Sprint("k", i%7), fmt.Append(nil, i))
			leader.Delete(ctx, fmt.Sprint("k", i%5))
			if _, err := leader.Put(ctx, fmt.Sprint("lease", i), nil, node.TTL(time.Second)); err == nil {
				inside := clustertest.Inside(leader)
				inside.SetTime(inside.Time() + time.Second/2)
			}
			select {
			case <-restore:
				_, err := leader.Restore(ctx, bytes.NewReader(backup))
				restored <- err
			default:
			}
		}
	})
	allAgree := func(through *node.Node) bool {
		ids := compare(t, through)
		if len(ids[replicas.Differs])+len(ids[replicas.Disputed]) > 0 {
			t.Fatalf("false alarm: %v", ids)
		}
		return len(ids[replicas.Same]) == len(nodes)
	}
	for round := range 10 {
		for _, n := range nodes {
			wait.Eventually(t, n.ID()+" compares all members", func() bool { return allAgree(n) })
		}
		restore <- struct{}{}
		wait.Eventually(t, "the restore ends", func() bool {
			allAgree(nodes[round%len(nodes)]) // the restore may overtake it
			return len(restored) > 0
		})
		if err := <-restored; err != nil {
			t.Fatal(err)
		}
	}
}
