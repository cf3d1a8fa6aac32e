package main

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/watchcast/watchcast/sim/kernel"
)

// hostFaults hit power supplies, disks and clocks. They need a run with disks.
var hostFaults = []fault{
	// Power.
	{"cut-in-sync", stormOnly | needsProcess, inSync(find(faults, "power-cut"))},
	{"kill-in-sync", stormOnly | needsProcess, inSync(find(faults, "kill"))},
	{"blackout", stormOnly, blackout},
	{"lose-records", stormOnly, func(m *member) func() { // by ADR 2, a node must also work without this file
		end := blackout(m)
		for _, m := range members {
			if m.isOff() {
				os.Remove(filepath.Join(m.name, "announced"))
			}
		}
		return end
	}},
	{"other-quorum", stormOnly | needsProcess, otherQuorum},

	// Disks.
	{"disk-full", 0, func(m *member) func() {
		m.host.Disk.Full = true
		return func() { m.host.Disk.Full = false }
	}},
	{"write-errors", 0, func(m *member) func() { return failSome(&m.host.Disk.WriteErrors) }},
	{"read-errors", 0, func(m *member) func() { return failSome(&m.host.Disk.ReadErrors) }},

	// Clocks.
	{"clock-step", instant | lossless, func(m *member) func() {
		step(m.host.Clock)
		return nothing
	}},
	{"app-clock-step", instant | lossless, func(*member) func() {
		step(&appClock)
		return nothing
	}},
}

// cutPower loses unsynced data only in a run with disks.
func (m *member) cutPower() (end func()) {
	reconnect := isolate(m.host)
	m.process.Forget(0)
	m.kill()
	m.loseUnsynced()
	return func() {
		reconnect()
		m.start()
	}
}

func (m *member) loseUnsynced() {
	if setup.disks {
		announce("  %s has lost %s", m.name, m.host.Disk.Cut())
	}
}

// cutTogether cuts the power of several members simultaneously, except for those that are paused or
// closing.
func cutTogether(victims []*member) (ends []func()) {
	ends = slices.Repeat([]func(){nothing}, len(victims))
	var all sync.WaitGroup
	for i, m := range victims {
		all.Go(func() {
			if m.running() {
				ends[i] = m.cutPower()
			} else if m.isOff() {
				m.loseUnsynced()
			}
		})
	}
	all.Wait()
	return ends
}

// blackout hits all nodes, which then return in any order.
func blackout(*member) func() {
	ends := cutTogether(members)
	return func() {
		var all sync.WaitGroup
		for _, end := range ends {
			all.Go(func() {
				time.Sleep(rand.N(4 * time.Second >> rand.N(8)))
				end()
			})
		}
		all.Wait()
	}
}

// otherQuorum tests that a write is on every disk that has counted towards its quorum. A bare
// quorum commits while one member's disk is slow, and then loses power. That member returns first,
// and forms a quorum with those that were left behind.
func otherQuorum(m *member) func() {
	peers := m.peers()
	rand.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
	behind, ahead := peers[:len(peers)/2], peers[len(peers)/2:]
	for _, peer := range behind {
		defer find(faults, "no-raft").inject(peer)()
	}
	defer find(faults, "slow-disk").inject(m)()
	time.Sleep(rand.N(time.Second))
	ends := cutTogether(append([]*member{m}, ahead...))
	return func() {
		ends[0]()
		time.Sleep(2*time.Second + 3*drawn.election)
		for _, end := range ends[1:] {
			end()
		}
	}
}

// inSync delays a fault until one of the next syncs. Most often it waits for a rare one, as of a
// vote, a snapshot or a directory.
func inSync(f fault) func(*member) func() {
	return func(m *member) func() {
		left, anyFile := 1+rand.N(12), rand.N(4) == 0
		if m.awaitSync(func(path []byte) bool {
			if anyFile || !bytes.HasSuffix(path, []byte(".wal")) {
				left--
			}
			return left == 0
		}) {
			announce("  %s is in a sync", m.name)
		}
		return f.inject(m)
	}
}

// awaitSync returns true during the first sync that matches, or false after faultTime.
func (m *member) awaitSync(matches func(path []byte) bool) bool {
	reached := make(chan struct{}, 1)
	defer m.host.Disk.OnSync(func(path []byte) {
		if matches(path) && len(reached) == 0 {
			reached <- struct{}{}
		}
	})()
	select {
	case <-reached:
		return true
	case <-time.After(faultTime):
		return false
	}
}

func failSome(share *float64) (end func()) {
	*share = pick(0.01, 0.05, 0.3, 1)
	announce("  %v%% of the calls", 100**share)
	return func() { *share = 0 }
}

// appClock is the wall clock of all clients, and of the goroutines that call their mirrors. They
// cannot differ, because package nats keeps one record of that clock per program.
var appClock kernel.Clock

// step sets a clock right, or wrong by any amount. A host without a battery starts in 1970.
func step(clock *kernel.Clock) {
	const year = 365 * 24 * time.Hour
	wrong := about(pick(time.Second, 10*time.Second, time.Hour, 20*year))
	clock.Ahead = pick(0, pick(wrong, -wrong), -57*year)
	announce("  the clock is ahead by %v", clock.Ahead)
}
