package storage_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/replicas"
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

// TestCompareRaisesNoFalseAlarm compares during puts, deletes, expiries and restores.
func TestCompareRaisesNoFalseAlarm(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.WithHTTP, clustertest.InMemory)
	leader, _ := clustertest.Split(t, nodes)
	clustertest.Put(t, leader, "k0", "saved")
	var backup bytes.Buffer
	if _, err := leader.Backup(wait.Bounded(t), &backup); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	var restores atomic.Int32
	wg.Go(func() {
		for i := 1; ctx.Err() == nil; i++ { // failed writes are as good a load as any
			leader.Put(ctx, fmt.Sprint("k", i%7), fmt.Append(nil, i))
			leader.Delete(ctx, fmt.Sprint("k", i%5))
			if _, err := leader.Put(ctx, fmt.Sprint("lease", i), nil, node.TTL(time.Second)); err == nil {
				inside := clustertest.Inside(leader)
				inside.SetTime(inside.Time() + time.Second/2)
			}
			if i%20 == 0 {
				if _, err := leader.Restore(ctx, bytes.NewReader(backup.Bytes())); err == nil {
					restores.Add(1)
				}
			}
		}
	})
	complete := 0
	wait.Eventually(t, "30 comparisons and 3 restores are complete", func() bool {
		ids := compare(t, nodes[complete%len(nodes)])
		if len(ids[replicas.Differs])+len(ids[replicas.Disputed]) > 0 {
			t.Fatalf("false alarm: %v", ids)
		}
		if len(ids[replicas.Same]) == len(nodes) {
			complete++
		}
		return complete >= 30 && restores.Load() >= 3
	})
}
