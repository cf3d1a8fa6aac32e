package nats

import (
	"cmp"
	"time"

	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/nats/internal/catchup"
)

// This file names the kinds of a [Watch] and the states that it moves through, each with its
// invariant. Watch.mu guards the states.

// watchKind is what a watch guarantees to its consumer. It never changes.
type watchKind uint8

const (
	// healingWatch, that of [Client.Watch], returns every change while it can, and otherwise the
	// difference to the current state. Watch.keys holds the keys that its queued updates lead to.
	healingWatch watchKind = iota
	// mirrorWatch is a healingWatch whose consumer needs only states. It prefers a difference to a
	// replay, reports its progress, and queues a large batch as one update.
	mirrorWatch
	// replayWatch, that of [Client.WatchFrom], never skips a change, and ends if it would have to. It
	// has no Watch.keys, and keeps Watch.start.
	replayWatch
	// rawWatch returns events as they arrive, and reports what it has lost. It holds no event back,
	// and requests no change. It is the only kind with Watch.losses, and has no Watch.keys.
	rawWatch
)

// heals reports whether the watch remembers its keys, and so can recover from any loss.
func (k watchKind) heals() bool { return k == healingWatch || k == mirrorWatch }

// watchSpec is what a watch's constructor decides, in addition to the caller's options.
type watchSpec struct {
	kind     watchKind           // [WatchOptions.Raw] overrides it
	start    *clusterid.Position // the changes after it replace the initial state; a replayWatch must have one
	progress time.Duration       // see progress.period; a rawWatch has none
}

// phase is how far a watch has got with its start. It only moves forward, even if the store is
// replaced.
type phase uint8

const (
	// awaitingReply: no reply was accepted yet, so Watch.start may belong to another store.
	awaitingReply phase = iota
	// loading: the initial state, or the changes since Watch.start, are arriving. That position
	// belongs to the store, so a watch that still depends on it ends if the store is replaced.
	loading
	// synced: [Synced] was queued. From here on, a change that waits too long makes the watch stale.
	synced
)

// flow is what happens to a revision that arrives as events.
type flow uint8

const (
	// delivering: the queued updates lead to the state at the position, and nothing casts doubt on
	// it. Only then may a beacon move the consumer's position, or the watch report [Fresh].
	delivering flow = iota
	// holding: a resync is pending, or the key guard has yet to accept the cluster. Revisions wait in
	// position.held, so that a reply alone leads to a state, even if events keep getting lost.
	holding
	// dropping: the backlog had no room for an event, or for the rest of a reply. A resync is pending,
	// and starts only once the consumer has emptied the backlog. The watch is stale.
	dropping
)

func (w *Watch) flow() flow {
	switch {
	case w.overflowed:
		return dropping
	case w.resync.Pending() || w.guard.withholds():
		return holding
	}
	return delivering
}

// outage holds the reasons outside a watch for which events may not reach it in time. They are
// independent, and the watch is stale while any is set.
type outage struct {
	silence string // why beacons have stopped; empty while they arrive
	revoked string // why the NATS server revoked the event subscription; otherwise empty
	late    bool   // beacons arrive, but show that events are delayed
}

// staleCause returns why the watch may be out of date even if its resyncs succeed, or "".
func (w *Watch) staleCause() string {
	switch {
	case w.silence != "":
		return w.silence
	case w.revoked != "":
		return w.revoked
	case w.late:
		return "changes arrive late, because the network, the NATS server or the leader is overloaded"
	case w.guard.state == guardRejecting:
		return "the nodes belong to another cluster that lacks many of the keys; keeping the keys"
	case w.flow() == dropping:
		return catchup.BacklogFull.String()
	}
	return ""
}

// keyGuard implements [WatchOptions.KeepKeys].
type keyGuard struct {
	state  guardState
	former string // ID of the cluster whose keys the consumer has; set only while the guard withholds
}

type guardState uint8

const (
	// guardOff: the watch adopts any cluster. It never leaves this state.
	guardOff guardState = iota
	// guardTrusting: the consumer has the keys of the watch's cluster.
	guardTrusting
	// guardProbing: the cluster has changed. The watch only inspects lists, and queues no change,
	// until one has enough of its keys, or the former cluster is back.
	guardProbing
	// guardRejecting is guardProbing after a list that lacked most keys. The watch is stale.
	guardRejecting
)

// withholds reports whether the consumer must get no changes from the watch's cluster.
func (g *keyGuard) withholds() bool { return g.state == guardProbing || g.state == guardRejecting }

func (g *keyGuard) trust() { *g = keyGuard{state: guardTrusting} }

func (g *keyGuard) clusterChanged(from, to string) {
	if g.state == guardOff {
		return
	}
	g.former = cmp.Or(g.former, from)
	if !clusterid.Differ(g.former, to) {
		g.trust()
	} else if g.state == guardTrusting {
		g.state = guardProbing
	}
}
