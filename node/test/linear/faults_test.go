package linear

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/cluster/health"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

// faults injects one fault at a time and repairs it.
type faults struct {
	t       *testing.T
	cluster cluster
	net     network
	rng     *rand.Rand
	burst   func() (stop func()) // see [load.burst]
}

// fault is one kind of fault. inject also repairs it, and returns an error if it did not produce
// the intended situation, as after an unplanned election. The history of such an attempt is still
// checked.
type fault struct {
	name   string
	inject func() error
}

func (f *faults) kinds() []fault {
	kinds := []fault{
		{"isolated", f.partition(f.net.isolate)},
		{"cannot send", f.partition(func(victim int) {
			for _, i := range others(victim) {
				f.net.cut(victim, i)
			}
		})},
		{"cannot receive", f.partition(func(victim int) {
			for _, i := range others(victim) {
				f.net.cut(i, victim)
			}
		})},
		{"one link cut", f.partition(func(victim int) {
			other := f.otherThan(victim)
			f.net.cut(victim, other)
			f.net.cut(other, victim)
		})},
		{"killed", f.kill},
		{"hung disk", f.hangDisk},
		{"slow sync", f.slowSync},
		{"leadership transfer", f.transferLeadership},
		{"demoted and promoted", f.demoteAndPromote},
		{"snapshot installed", f.forceSnapshot},
		{"log truncated", f.deposeWithUncommittedEntries},
		{"backlog", f.buildBacklog},
	}
	if p, ok := f.cluster.(pauser); ok {
		kinds = append(kinds, fault{"paused", func() error { return f.pause(p) }})
	}
	return kinds
}

// run injects faults for about d, in rounds that contain each kind once in random order, and
// returns their counts. If everyKind is set, it finishes the first round, however long that takes.
func (f *faults) run(d time.Duration, everyKind bool) map[string]int {
	counts, kinds, end := make(map[string]int), f.kinds(), time.Now().Add(d)
	for n := 0; time.Now().Before(end) || everyKind && n < len(kinds); n++ {
		if n%len(kinds) == 0 {
			f.rng.Shuffle(len(kinds), func(i, j int) { kinds[i], kinds[j] = kinds[j], kinds[i] })
		}
		kind := kinds[n%len(kinds)]
		f.sleep(0, electionTimeout/2)
		f.t.Logf("%s: %s", time.Now().Format(time.StampMilli), kind.name)
		wait.Retry(f.t, kind.inject)
		counts[kind.name]++
	}
	return counts
}

func (f *faults) partition(cut func(victim int)) func() error {
	return func() error {
		victim := f.victim()
		cut(victim)
		defer f.heal()
		f.hold(victim)
		return nil
	}
}

func (f *faults) kill() error {
	victim := f.victim()
	f.cluster.kill(victim)
	f.hold(victim)
	f.heal()
	f.cluster.restart(victim)
	return nil
}

func (f *faults) pause(p pauser) error {
	victim := f.victim()
	p.pause(victim)
	defer p.resume(victim)
	f.hold(victim)
	return nil
}

// hangDisk resumes the disk before, during or after the leader's resignation.
func (f *faults) hangDisk() error {
	victim := f.victim()
	f.must(victim, command{Verb: hangDisk})
	defer f.must(victim, command{Verb: resumeDisk})
	f.sleep(health.Tolerance(electionTimeout)-electionTimeout, health.Tolerance(electionTimeout))
	f.hold(victim)
	return nil
}

// slowSync usually lets the followers store entries well before their leader does.
func (f *faults) slowSync() error {
	victim := f.victim()
	f.must(victim, command{Verb: slowDisk, Delay: f.between(electionTimeout/40, electionTimeout/4)})
	defer f.must(victim, command{Verb: slowDisk})
	f.hold(victim)
	return nil
}

func (f *faults) transferLeadership() error {
	f.atLeader(transfer, f.otherThan(f.settle()))
	return nil
}

func (f *faults) demoteAndPromote() error {
	f.settle()
	victim := f.victim()
	f.changeVoters(demote, victim, size-1)
	f.hold(victim)
	f.changeVoters(promote, victim, size)
	return nil
}

// forceSnapshot isolates a node until the others have compacted the entries that it needs next.
func (f *faults) forceSnapshot() error {
	f.settle()
	victim := f.victim()
	f.net.isolate(victim)
	var next uint64
	for _, i := range others(victim) {
		wait.Eventually(f.t, id(i)+" has compacted the entry that "+id(victim)+" needs next", func() bool {
			next = f.status(victim).Last + 1
			if f.status(i).Committed <= next {
				return false
			}
			s, err := f.cluster.control(i, command{Verb: compact})
			return err == nil && s.First > next
		})
	}
	f.net.heal(false) // the blocked requests may contain those entries
	f.settle()
	if first := f.status(victim).First; first != 0 && first <= next {
		return fmt.Errorf("%s installed no snapshot: it needed entry %d, and its log starts at %d", id(victim), next, first)
	}
	f.atLeader(transfer, victim) // so that the clients read its state
	return nil
}

// deposeWithUncommittedEntries isolates the leader until its successor has committed another entry
// in place of its last one.
func (f *faults) deposeWithUncommittedEntries() error {
	victim := f.settle()
	f.net.isolate(victim)
	last := command{Verb: report, Index: f.must(victim, command{Verb: propose}).Last}
	before := f.must(victim, last).EntryTerm
	f.awaitCommit(f.otherThan(victim), last.Index)
	f.heal()
	f.settle()
	if after := f.must(victim, last).EntryTerm; after <= before {
		return fmt.Errorf("%s did not truncate its log: entry %d had term %d, and now has term %d", id(victim), last.Index, before, after)
	}
	f.atLeader(transfer, victim) // so that the clients read its state
	return nil
}

// buildBacklog lets a follower fall several full requests behind, and then catch up while many
// clients keep writing.
func (f *faults) buildBacklog() error {
	leader := f.settle()
	victim := f.otherThan(leader)
	stop := f.burst()
	defer stop()
	f.net.isolate(victim)
	next := f.status(leader).Last + 1
	for requests := range uint64(3) { // in steps, each with its own timeout
		f.awaitCommit(leader, next+(requests+1)*raftstore.MaxAppendEntries)
	}
	f.heal()
	f.settle()
	if first := f.status(victim).First; first == 0 || first > next {
		return fmt.Errorf("%s received a snapshot instead of the backlog from entry %d", id(victim), next)
	}
	f.atLeader(transfer, victim) // so that the clients read its state
	f.awaitCommit(victim, f.status(victim).Last+2*burstWriters)
	return nil
}

// hold lets a fault last, usually for longer than an election. Sometimes the other nodes then
// compact their logs, so that the victim needs a snapshot.
func (f *faults) hold(victim int) {
	f.sleep(electionTimeout/2, 4*electionTimeout)
	if f.rng.IntN(4) > 0 {
		return
	}
	for _, i := range others(victim) {
		if _, err := f.cluster.control(i, command{Verb: compact}); err != nil {
			f.t.Logf("%s took no snapshot: %v", id(i), err)
		}
	}
}

func (f *faults) heal() { f.net.heal(f.rng.IntN(2) == 0) }

// victim usually returns the leader.
func (f *faults) victim() int {
	random, preferLeader := f.rng.IntN(size), f.rng.IntN(4) > 0
	if leader, ok := f.leader(); ok && preferLeader {
		return leader
	}
	return random
}

func (f *faults) otherThan(i int) int { return others(i)[f.rng.IntN(size-1)] }

// leader returns a node that believes that it is the leader.
func (f *faults) leader() (int, bool) {
	for i := range size {
		if f.status(i).Leads {
			return i, true
		}
	}
	return 0, false
}

// settle waits until all nodes have committed a new entry, and returns the leader.
func (f *faults) settle() (leader int) {
	f.t.Helper()
	var last uint64
	for i := range size {
		last = max(last, f.status(i).Last)
	}
	for i := range size {
		f.awaitCommit(i, last+1)
	}
	wait.Eventually(f.t, "a leader is elected", func() (ok bool) {
		leader, ok = f.leader()
		return ok
	})
	return leader
}

// awaitCommit logs the status of all nodes if it fails.
func (f *faults) awaitCommit(i int, index uint64) {
	f.t.Helper()
	var reached bool
	defer func() {
		for j := 0; j < size && !reached; j++ {
			f.t.Logf("%s: %+v", id(j), f.status(j))
		}
	}()
	wait.Eventually(f.t, fmt.Sprintf("%s has committed entry %d", id(i), index), func() bool { return f.status(i).Committed >= index })
	reached = true
}

// changeVoters demotes or promotes a member. It checks the result, because a retry also succeeds if
// the first attempt is uncommitted, and an election can still undo that.
func (f *faults) changeVoters(v verb, member, voters int) {
	f.t.Helper()
	wait.Eventually(f.t, fmt.Sprintf("the cluster has %d voters", voters), func() bool {
		f.atLeader(v, member)
		return f.status(f.settle()).Voters == voters
	})
}

// atLeader sends a command about a member to the leader until it succeeds.
func (f *faults) atLeader(v verb, member int) {
	f.t.Helper()
	var logged string
	wait.Eventually(f.t, fmt.Sprintf("%q succeeds for %s", v, id(member)), func() bool {
		leader, ok := f.leader()
		if !ok {
			return false
		}
		_, err := f.cluster.control(leader, command{Verb: v, Member: id(member)})
		if err != nil && err.Error() != logged {
			logged = err.Error()
			f.t.Logf("%s %s: %v", v, id(member), err)
		}
		return err == nil
	})
}

func (f *faults) status(i int) status { return f.must(i, command{Verb: report}) }

func (f *faults) must(i int, c command) status {
	f.t.Helper()
	s, err := f.cluster.control(i, c)
	if err != nil {
		f.t.Fatalf("%q at %s: %v", c.Verb, id(i), err)
	}
	return s
}

func (f *faults) between(least, most time.Duration) time.Duration {
	return least + time.Duration(f.rng.Int64N(int64(most-least)))
}

func (f *faults) sleep(least, most time.Duration) { time.Sleep(f.between(least, most)) }
