package main

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/sim/history"
)

// restores overlaps a few faults with backups and restores. One fault strikes during each restore.
func restores(int) {
	awaitBackup()
	time.Sleep(rand.N(5 * time.Second))
	kinds := possible(allFaults)
	var all sync.WaitGroup
	for range pick(1, 1, 2, 3) {
		for range rand.N(3) {
			all.Go(func() { pick(kinds...).last(rand.N(faultTime >> rand.N(4))) })
			time.Sleep(rand.N(2 * time.Second >> rand.N(5)))
		}
		all.Go(func() { takeBackup(pick(members...)) })
		all.Go(func() { restore(anyBackup()) })
		time.Sleep(rand.N(30*setup.sync + 6*setup.latency)) // about as long as a restore takes
		all.Go(func() { pick(pick(suddenFaults...), pick(kinds...)).last(rand.N(faultTime >> rand.N(4))) })
		time.Sleep(rand.N(6 * time.Second))
	}
	all.Wait()
	settleRestores()
}

// restoreAmidLateWrites lets attempts from before a restore arrive after it, when the table of
// request IDs is empty, and their conditions may hold again.
func restoreAmidLateWrites(int) {
	end := named("delay-writes").inject(leader())
	for range 10 {
		awaitBackup()
		time.Sleep(rand.N(2 * time.Second))
		restore(anyBackup())
		time.Sleep(rand.N(3 * time.Second))
	}
	end()
	settleRestores()
}

// duringRestore strikes at the leader while it stores a backup, whose revision is raised by ahead.
func duringRestore(ahead uint64, strike func(*member)) func(int) {
	return func(int) {
		awaitBackup()
		time.Sleep(about(5 * time.Second))
		m, b := leader(), anyBackup()
		if ahead > 0 {
			b = b.ahead(ahead)
		}
		var all sync.WaitGroup
		all.Go(func() { restore(b) })
		if !m.awaitSync(func(path []byte) bool { return bytes.HasSuffix(path, []byte("state.bin")) }) {
			check("the simulator", errors.New("the leader has not stored a snapshot; update duringRestore"))
		}
		strike(m)
		all.Wait()
		settleRestores()
	}
}

// abandon makes the next leader continue without the backup.
func abandon(m *member) {
	named("no-raft").lastAt(m, about(time.Second))
	named("slow-disk").lastAt(m, 3*time.Second) // it then needs seconds for the new leader's snapshot, as with a large store
}

// restartPeer abandons the restore, and leaves the former leader with one peer. That one has
// restarted, so it knows of no commit.
func restartPeer(m *member) {
	heal := named("no-raft").inject(m)
	time.Sleep(about(4 * time.Second))
	peers := m.peers()
	restart, restartLast := named("kill").inject(peers[0]), named("kill").inject(peers[1])
	if rand.N(2) == 0 {
		named("power-cut").lastAt(m, 0)
	}
	heal()
	restart()
	awaitBackup() // which needs a commit
	restartLast()
}

// leadAfterRollback abandons the restore of a backup with a much higher revision, and makes that
// node the leader again.
func leadAfterRollback(round int) {
	duringRestore(100_000, func(m *member) {
		named("no-raft").lastAt(m, 2*time.Second)
		time.Sleep(5 * time.Second)
		operatorLimit.await(func() error { return administer((*node.Node).Transfer, m) })
	})(round)
	named("stop").lastAt(pick(leader().peers()...), 0) // it must become ready again
	settle()
}

func failReads(m *member) {
	announce("%s cannot read for a moment", m.name)
	m.host.Disk.ReadErrors = 1
	time.Sleep(rand.N(50 * time.Millisecond))
	m.host.Disk.ReadErrors = 0
}

func awaitBackup() { operatorLimit.await(func() error { return takeBackup(leader()) }) }

// anyBackup returns any backup, but most often the newest.
func anyBackup() backup { return pick(backups[len(backups)-1], pick(backups...)) }

var restoring bool

// restore restores a backup at the leader, unless the operator is still waiting for another
// restore.
func restore(b backup) error {
	if restoring {
		return node.ErrRestoring
	}
	restoring = true
	defer func() { restoring = false }()
	var ends []func(history.Outcome, uint64) error
	for i, l := range ledgers {
		ends = append(ends, l.Restore(b.states[i]))
	}
	m := leader()
	announce("%s restores %v", m.name, b.states)
	var result node.Restored
	err := m.do(3*time.Minute, func(ctx context.Context, n *node.Node) (err error) {
		result, err = n.Restore(ctx, bytes.NewReader(b.file))
		return err
	})
	announce("  the restore: %s, revision %d, error %v", outcomeOf(err), result.Revision, err)
	for _, end := range ends {
		check("the restore", end(outcomeOf(err), result.Revision))
	}
	return err
}

// settleRestores follows "A restore is slow or fails with 504" in docs/guide/troubleshooting.md.
func settleRestores() {
	if busy.Unsettled() {
		time.Sleep(rand.N(20 * time.Second))
		operatorLimit.await(func() error {
			err := restore(anyBackup())
			if err != nil {
				time.Sleep(2 * time.Second)
			}
			return err
		})
	}
	settle()
	time.Sleep(pick(0, watchLimit.most+time.Second)) // sometimes long enough to reveal a watch that has missed the restore
}
