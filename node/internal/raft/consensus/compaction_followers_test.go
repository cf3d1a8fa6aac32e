package consensus

import (
	"context"
	"io"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// compact runs the leader's compaction with a limit for the log's size. The result stops it, and
// returns what it has logged.
func (r *replication) compact(limit int64) (stop func() string) {
	r.machine.mu.Lock()
	r.machine.minLimit, r.machine.dueAt = limit, limit
	r.machine.mu.Unlock()
	var log strings.Builder
	p := &Participant{Raft: r.leader, Store: r.store, Compaction: r.machine, Heartbeats: r.Acks, log: slog.New(slog.NewTextHandler(&log, nil))}
	p.pace.raft = r.leader
	r.write(300, 1)
	r.must(p.Compact(MinTrailing))
	ctx, cancel := context.WithCancel(r.t.Context())
	var running sync.WaitGroup
	running.Go(func() { p.RunCompaction(ctx) })
	return func() string { cancel(); running.Wait(); return log.String() }
}

// join adds a follower with an empty log, and returns how many snapshots it needs. during runs
// while the first is in transit.
func (r *replication) join(during func()) (snapshots int) {
	r.behind.Store(true)
	r.must(r.leader.AddNonvoter("follower", "follower", 0, 0).Error())
	var last uint64
	for last < r.leader.LastIndex() {
		rpc := <-r.received
		switch request := rpc.Command.(type) {
		case *raft.InstallSnapshotRequest:
			_, err := io.Copy(io.Discard, rpc.Reader)
			r.must(err)
			if snapshots++; snapshots == 1 {
				during()
			}
			last = request.LastLogIndex
			rpc.Respond(&raft.InstallSnapshotResponse{Term: request.Term, Success: true}, nil)
		case *raft.AppendEntriesRequest:
			accepted := request.PrevLogEntry <= last
			if accepted {
				last, _ = lastEntry(request)
			}
			rpc.Respond(&raft.AppendEntriesResponse{Term: request.Term, LastLog: last, Success: accepted, NoRetryBackoff: !accepted}, nil)
		}
	}
	r.behind.Store(false)
	r.follow(acceptRPC)
	return snapshots
}

// compactsInTime reports whether the leader takes a snapshot of its whole log within the longest
// period.
func (r *replication) compactsInTime() bool {
	time.Sleep(2*compactionPeriod + time.Second)
	snapshot, _ := lastOf(r.leader, "last_snapshot")
	return snapshot == r.leader.LastIndex()
}

// TestSlowSnapshotIsSentOnce: no timer removes the entries that a follower needs after its
// snapshot. Compaction resumes once it has caught up.
func TestSlowSnapshotIsSentOnce(t *testing.T) {
	withReplication(t, func(t *testing.T, r *replication) {
		stop := r.compact(1 << 30)
		snapshots := r.join(func() {
			r.write(compactionEntries, 1)
			time.Sleep(2*compactionPeriod + time.Second)
		})
		compacted := r.compactsInTime()
		if log := stop(); snapshots != 1 || !compacted || log != "" {
			t.Errorf("sent %d snapshots, compacted afterwards: %v, logged %q; want 1, true and nothing", snapshots, compacted, log)
		}
	})
}

// TestStuckFollowerDoesNotLiftTheLimit: the log's size is limited whatever a follower does, and the
// leader names the flag.
func TestStuckFollowerDoesNotLiftTheLimit(t *testing.T) {
	withReplication(t, func(t *testing.T, r *replication) {
		stop := r.compact(MinLogBytes)
		snapshots := r.join(func() { r.write(1100, 1024-entryOverhead) })
		log := stop()
		if snapshots != 2 || strings.Count(log, "raise --max-log-bytes") != 1 || !strings.Contains(log, "member=follower") {
			t.Errorf("sent %d snapshots, and logged %q; want 2, and one warning with the member and the flag", snapshots, log)
		}
	})
}

// TestStoppedFollowerDoesNotDelayCompaction: only a follower that responds holds the log back.
func TestStoppedFollowerDoesNotDelayCompaction(t *testing.T) {
	withReplication(t, func(t *testing.T, r *replication) {
		defer r.compact(1 << 30)()
		r.write(compactionEntries, 1)
		r.Acks.Note("leader", Heartbeat{Term: r.leader.CurrentTerm(), Heard: time.Now()}) // stands in for a follower's last response
		if !r.compactsInTime() {
			t.Error("the leader took no snapshot")
		}
	})
}
