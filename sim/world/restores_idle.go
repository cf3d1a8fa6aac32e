package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/sim/history"
	"github.com/watchcast/watchcast/sim/kernel"
)

// These scenarios restore a backup while nobody writes. The next leader's snapshot can then end at
// the backup's index, and no later entry repairs a node that has confused the two.

// interruptIdleRestore strikes at the leader at any moment of a restore.
func interruptIdleRestore(int) {
	b := outdatedBackup()
	m := leader()
	var all sync.WaitGroup
	all.Go(func() { restore(b) })
	time.Sleep(rand.N(20*kernel.SyncTime + 6*kernel.Latency)) // about as long as a restore takes
	end := named(pick("pause", "pause", "no-raft", "no-raft", "partition", "kill", "power-cut")).inject(m)
	time.Sleep(rand.N(12 * electionTimeout()))
	end()
	if rand.N(2) == 0 {
		m.crashWhileLoading()
	}
	all.Wait()
	checkIdleRecovery(m)
}

// returnAfterRestore lets a former leader miss a restore. Its uncommitted entries can reach beyond
// the backup's index.
func returnAfterRestore(int) {
	b := outdatedBackup()
	m := leader()
	heal := named("no-raft").inject(m)
	for range rand.N(12) {
		go m.do(time.Second, func(ctx context.Context, n *node.Node) error {
			_, err := n.Put(ctx, "uncommitted", nil)
			return err
		})
	}
	time.Sleep(rand.N(electionTimeout()))
	end := named(pick("kill", "power-cut", "pause")).inject(m)
	heal()
	atLeader(busy.readOnce)
	operatorLimit.await(func() error { return restore(b) })
	end()
	if rand.N(4) > 0 {
		m.crashWhileLoading()
	}
	checkIdleRecovery(m)
}

func anyIdleRestore(round int) {
	pick(interruptIdleRestore, interruptIdleRestore, returnAfterRestore)(round)
}

func electionTimeout() time.Duration { return cmp.Or(drawn.election, node.DefaultElectionTimeout) }

// outdatedBackup returns a backup that differs from the current state.
func outdatedBackup() backup {
	atLeader(busy.writeOnce)
	awaitBackup()
	atLeader(busy.writeOnce)
	b := anyBackup()
	if rand.N(4) == 0 {
		b = b.ahead(1 + rand.N[uint64](20))
	}
	return b
}

// checkIdleRecovery checks that a member has recovered without a write, and then that it gets the
// next one.
func checkIdleRecovery(m *member) {
	settle()
	if rand.N(2) == 0 { // of three nodes, the other two must then vote
		end := named("kill").inject(leader())
		atLeader(busy.readOnce)
		end()
	}
	atLeader(busy.writeOnce)
	settle()
	if rand.N(2) == 0 {
		m.startWithCorruptSnapshot()
		settle()
	}
}

// crashWhileLoading ends a member's process once it has stored a snapshot, and before Raft deletes
// the log. It does nothing if none arrives.
func (m *member) crashWhileLoading() {
	written := false // a start also syncs the directory
	if m.awaitSync(func(path []byte) bool {
		written = written || bytes.HasSuffix(path, []byte("state.bin"))
		return written && bytes.HasSuffix(path, []byte("/snapshots"))
	}) {
		announce("  %s has stored a snapshot", m.name)
		named(pick("kill", "kill", "power-cut")).lastAt(m, rand.N(time.Second))
	}
}

// startWithCorruptSnapshot restarts a member whose newest snapshot is corrupt for a while. It may
// refuse to start until that ends.
func (m *member) startWithCorruptSnapshot() {
	start := named("kill").inject(m)
	files := must(filepath.Glob(filepath.Join(m.name, "snapshots", "*[0-9]", "state.bin")))
	if len(files) == 0 {
		start()
		return
	}
	newest := slices.MaxFunc(files, func(a, b string) int { return slices.Compare(positionOf(a), positionOf(b)) })
	announce("  %s is corrupt", newest)
	flipFirstBit(newest)
	start()
	m.host.Disk.Errors++ // so that a refusal counts as the disk's fault
	time.Sleep(time.Second)
	flipFirstBit(newest)
}

// positionOf returns the term, index and time in the path of a snapshot's file, by which Raft
// orders snapshots.
func positionOf(file string) []uint64 {
	var term, index, created uint64
	must(fmt.Sscanf(filepath.Base(filepath.Dir(file)), "%d-%d-%d", &term, &index, &created))
	return []uint64{term, index, created}
}

// flipFirstBit does nothing if the node has removed the file.
func flipFirstBit(file string) {
	if content, err := os.ReadFile(file); err == nil {
		content[0] ^= 1
		check("the simulator", os.WriteFile(file, content, 0o600))
	}
}

// atLeader repeats a call in the leader's process until it succeeds.
func atLeader(call func(context.Context, *node.Node) error) {
	recoveryLimit.await(func() error { return leader().do(3*time.Second, call) })
}

var errNoRead = errors.New("no read succeeds")

func (l *ledger) readOnce(ctx context.Context, n *node.Node) error {
	if l.readAt(ctx, n) == nil {
		return errNoRead
	}
	return nil
}

// writeOnce is like one step of [ledger.write], but in-process.
func (l *ledger) writeOnce(ctx context.Context, n *node.Node) error {
	parent := l.readAt(ctx, n)
	if parent == nil {
		return errNoRead
	}
	w := l.anyWrite(parent)
	end := l.Send(w)
	revision, err := n.Batch(ctx, l.inProcessOperations(w))
	check(n.ID()+"'s write", end(outcomeOf(err), revision))
	return err
}

func (l *ledger) inProcessOperations(w *history.Write) (batch []node.Op) {
	for _, op := range l.operations(w) {
		switch {
		case op.Delete:
			batch = append(batch, node.OpDelete(op.Key))
		case op.IfRevision != nil:
			batch = append(batch, node.OpPut(op.Key, op.Value, node.IfRevision(*op.IfRevision)))
		default:
			batch = append(batch, node.OpPut(op.Key, op.Value))
		}
	}
	return batch
}
