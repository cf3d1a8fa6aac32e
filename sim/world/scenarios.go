package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/sim/history"
)

// faultTime is long enough to show that the cluster has worked around a fault, and did not merely outlast it.
const faultTime = 12 * time.Second

// oneByOne takes each fault in turn, first to the leader and then to a follower.
func oneByOne(faults ...fault) func(int) {
	return func(round int) {
		idle(rand.N(45 * time.Second)) // clients are more patient for 30 s after the previous fault
		f, m := faults[round/2%len(faults)], leader()
		if round%2 == 1 {
			m = pick(m.peers()...)
		}
		promised = promisesUnder(f)
		end := f.inject(m)
		time.Sleep(faultTime)
		end()
		settle()
	}
}

// lostEvents also makes sure that its fault still recognizes events.
func lostEvents(round int) {
	oneByOne(named("lose-events"))(round)
	if round == setup.rounds-1 && lastLoss.IsZero() {
		check("the simulator", errors.New("no event was lost; update nextRouteMessage"))
	}
}

// pairOfFaults hits two of five nodes, or one node twice.
func pairOfFaults(int) {
	idle(rand.N(45 * time.Second))
	first, second := pick(nodeFaults...), pick(nodeFaults...)
	promised = promisesUnder(first, second)
	var both sync.WaitGroup
	for _, f := range []fault{first, second} {
		both.Go(func() { f.last(faultTime) })
	}
	both.Wait()
	settle()
}

// storm overlaps eight of the faults, with no regard for a quorum.
func storm(faults ...fault) func(int) {
	return func(int) {
		var all sync.WaitGroup
		for range 8 {
			all.Go(func() { pick(faults...).last(rand.N(faultTime >> rand.N(6))) })
			time.Sleep(rand.N(4 * time.Second >> rand.N(5)))
		}
		startJob()
		all.Wait()
		settle()
	}
}

// victim returns any member, but most often the leader.
func victim() *member { return pick(leader(), pick(members...)) }

// last injects the fault for the given time.
func (f fault) last(d time.Duration) {
	end := f.inject(victim())
	time.Sleep(d)
	end()
}

// outage takes the quorum away. Each round is a quarter as long as the last, because recovery depends on the phase of each backoff.
func outage(longest time.Duration) func(int) {
	return func(round int) {
		f := named("partition") // only with this one can a client be stranded at a node that responds
		if round > 0 {
			f = named(pick("partition", "isolate", "pause", "kill", "stop", "power-cut", "hung-disk"))
		}
		loseQuorum(f, about(longest>>(2*round)))
	}
}

// loseQuorum hits all nodes, or all but one. At first, only a quorum returns.
func loseQuorum(f fault, d time.Duration) {
	var ends []func()
	for _, i := range rand.Perm(len(members))[rand.N(2):] {
		ends = append(ends, f.inject(members[i]))
	}
	endure(d)
	minority := len(members) / 2
	for _, end := range ends[minority:] {
		end()
	}
	back := time.Now()
	quorumLimit(minority).await(func() error { return blockedWriter(back) })
	for _, end := range ends[:minority] {
		end()
	}
	settle()
}

// lasting takes each fault in turn, for long enough to show what it accumulates.
func lasting(d time.Duration, faults ...fault) func(int) {
	return func(round int) {
		f := faults[round%len(faults)]
		promised = promisesUnder(f)
		end := f.inject(victim())
		time.Sleep(faultTime)
		pick(apps...).burst() // with a small log, the node now needs a snapshot
		endure(d)
		end()
		settle()
	}
}

const (
	shift        = 3 * time.Hour
	shiftsPerDay = int(24 * time.Hour / shift)
)

// everyday is one shift of ordinary work, with jobs, deploys, backups and at most one incident. No node is killed, and n1 never
// restarts, so whatever leaks adds up.
func everyday(round int) {
	if round == 0 {
		// At this rate, a history of the default size would keep growing for a month.
		check("the operator", leader().node.EnableHistory(ctx, fsm.HistoryLimits{Versions: 10, MaxBytes: 1 << 20}))
		go work()
	}
	switch round % 4 {
	case 1:
		for _, m := range members[1:] {
			promised = promisesUnder(named("stop"))
			named("stop").inject(m)()
			settle()
		}
	case 2:
		lasting(time.Hour, pick(faultsWithout(stormOnly|instant|needsProcess)...))(0)
	case 3:
		loseQuorum(named(pick("partition", "isolate", "pause")), time.Hour)
	}
	idle(time.Until(began.Add(time.Duration(round+1) * shift)))
	settle()
	checkShift(round)
}

// settle waits until everything has recovered from the faults, which have ended. It then checks the round's history.
func settle() {
	start, revision := time.Now(), applied.Revision()
	recoveryLimit.await(func() error {
		for _, m := range members {
			if m.up() && m.node.Err() != nil {
				check(m.name, history.Recovers.Errorf("the node has shut down: %v", m.node.Err()))
			}
		}
		if err := blockedWriter(start); err != nil {
			return err
		}
		if err := laggingWatcher(revision); err != nil {
			return err
		}
		return unreadyNode()
	})
	time.Sleep(monitorPeriod)
	promised = promises{}
	checkRegister()
	checkReplicas()
	applied.Compact(start.Add(-time.Minute)) // calls in flight still look for their changes
	announce("settled after %.1f s", time.Since(start).Seconds())
}

func blockedWriter(since time.Time) error {
	for _, a := range apps {
		if a.wrote.Before(since) {
			return fmt.Errorf("%s cannot write", a.name)
		}
	}
	return nil
}
