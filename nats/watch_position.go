package nats

import (
	"slices"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/keysummary"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats/internal/catchup"
)

// This file holds the rule of all watches and mirrors:
//
//	A watch has a position: a cluster, and the revision through which it has every change. It
//	delivers what a message proves to follow that position. In any doubt it asks a node, and if the
//	proof is late, it is stale.
//
// Three kinds of messages are proof:
//
//   - The events of a revision, once all have arrived, if they name the cluster and link to a
//     revision that the position covers; see [Watch.admit].
//   - A beacon whose summary shows that no key of the pattern has changed; see [Watch.skipQuiet].
//   - A node's reply; see [Watch.finishResync].
//
// In this example for app.>, the event of revision 13 is lost, and 11 changes another key:
//
//	arrives               through  held       delivered
//	the list at 10        10                  a@10, Synced
//	b@12, linked to 10    12                  b@12
//	c@14, linked to 13    12       c@14
//	d@15, linked to 14    12       c@14 d@15
//	the reply at 14       15                  a@13 c@14 from the reply, and then d@15
//
// The caller of each function here must hold Watch.mu, unless its comment says that it locks it.
// None may block, because they run on the goroutines of nats.go and the [leaderMonitor].

// position is how far a watch has got. All its revisions are those of one store.
type position struct {
	cluster string // ID; empty until a reply arrives
	epoch   string // how events name that cluster; see [protocol.Epoch]
	through uint64 // every change up to this revision was queued for the consumer
	newest  uint64 // highest revision in any event or reply; a later reply below it comes from another store
	skipped uint64 // the updates up to this revision may be a difference, which hides some changes
	quiet   quietRange
	held    heldRevisions

	previous previousValues // only with [WatchOptions.Prev]
}

// isForeign reports whether a message with this epoch comes from another cluster. Only beacons and
// replies can show that it has replaced the known one. A missing epoch matches any.
func (p *position) isForeign(epoch string) bool {
	return epoch != p.epoch && epoch != "" && p.epoch != ""
}

// revision is all the events of one revision that match a watch's pattern.
type revision struct {
	events []*fanout.Event
	after  uint64 // no matching key has changed between this revision and the events
	epoch  string
}

// offer delivers a revision, or holds it until the watch has caught up. It does not keep r.events.
func (w *Watch) offer(r revision) {
	if f := w.flow(); f == dropping || f == delivering && w.held.empty() && w.admit(r) {
		return
	}
	r.events = slices.Clone(r.events)
	w.held.push(r, &w.o)
}

// admitHeld delivers the held revisions, up to the first gap.
func (w *Watch) admitHeld() {
	for w.flow() == delivering && !w.held.empty() && w.admit(w.held.revisions[0]) {
		w.held.pop()
	}
}

// admit delivers a revision if it follows the position, and otherwise asks a node. It returns false
// if the revision has to wait for that.
func (w *Watch) admit(r revision) bool {
	switch {
	case w.err != nil || w.isForeign(r.epoch):
	case r.events[0].Revision <= w.through:
		w.stats.Repeats += uint64(len(r.events))
	case w.backlog.full():
		w.overflow()
	case w.o.Prev && !w.previous.knows(r.events):
		w.scheduleResync(catchup.PreviousUnknown)
		return false
	case r.after <= w.through || r.after <= w.skipQuiet():
		w.deliver(r.events, false)
	case w.sub.broad:
		w.scheduleResync(catchup.OtherKeysChanged)
		return false
	default:
		if !w.checkDropped() {
			w.stats.Losses++
			w.scheduleResync(catchup.EventMissing)
		}
		return false
	}
	return true
}

// deliver queues the events of the revision that follows the position, even if they exceed the
// backlog. The last update carries the revision, which marks a complete state.
func (w *Watch) deliver(events []*fanout.Event, asked bool) {
	if w.kind.heals() {
		w.keys.ApplyEvents(events)
	}
	if w.o.Prev {
		if !asked {
			events = w.previous.complete(events)
		}
		w.previous.record(events)
	}
	w.pushRevision(events, asked)
	w.through = events[0].Revision
	w.backlog.newest().Revision = w.through
	w.markPosition()
	w.limitKeys(w.keys.Len())
}

// skipQuiet moves the position over the revisions in which no key has changed, and returns it.
// After a change of leader, that waits until a reply has shown that the store is the same.
func (w *Watch) skipQuiet() (through uint64) {
	if q := &w.quiet; q.after <= w.through && w.through < q.until && !w.resync.NeedsLeader() {
		w.advance(q.until)
	}
	return w.through
}

// advance moves the position to a revision before which no key has changed.
func (w *Watch) advance(revision uint64) {
	w.through = max(w.through, revision)
	if w.flow() == delivering {
		w.markPosition()
		w.progress.unreported = true
	}
}

// check compares the watch with the last beacon. It runs after each one, and at the times that it
// returns, unless those are zero. It locks w.mu.
func (w *Watch) check() (verifyAt, staleAt time.Time) {
	leader, now := w.client.monitor.news(), time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil {
		return verifyAt, staleAt
	}
	w.consumer.tick(now)
	w.checkDropped()
	if w.late = leader.late; leader.heard {
		w.silence = ""
	}

	// Only a reply can prove that a change which the leader has published was not the last one of
	// this watch, and lost. The next event usually makes that unnecessary.
	s := &w.resync
	if through := w.skipQuiet(); leader.heard {
		s.DropDoubt(through)
	}
	switch {
	case w.kind == rawWatch:
	case !leader.heard:
		s.Doubt(0, now.Add(w.client.o.Verify))
	case leader.published > w.through:
		s.Doubt(leader.published, leader.verifyAt)
	}
	// If the next beacon is overdue, a burst probably delays it, and a reply would only queue a second
	// copy behind that. The watch soon becomes stale instead.
	var grace time.Duration
	if now.After(leader.nextBeacon) {
		grace = w.client.o.Verify
	}
	if s.VerificationDue(now, grace) {
		s.Verify()
		w.queueResync()
	}

	if w.flow() != dropping && s.CheckOverdue(now) {
		w.reportOverdue()
	}
	w.notifyState()
	w.notifyProgress(now)
	return s.Deadlines()
}

// restart gives up the position, because another store has replaced the known one: another
// cluster, or the same one after its data directory was rolled back.
func (w *Watch) restart(cluster string) {
	w.guard.clusterChanged(w.cluster, cluster)
	w.position = position{cluster: cluster, epoch: protocol.Epoch(cluster), quiet: quietRange{pattern: w.quiet.pattern}}
	switch {
	case w.kind == rawWatch:
		w.losses.restart()
	case w.start != nil && w.phase != awaitingReply:
		w.endWith(&Error{Code: CodeGone, Description: catchup.StoreChanged.String() + "; list the keys instead"})
	case w.kind == replayWatch: // the position that it started from may be one of the new store
		w.through = w.start.Revision
	default:
		w.keys.Restart()
	}
	w.scheduleResync(catchup.StoreChanged)
}

// storeReplaced restarts the watch because a beacon came from a different store, in the same
// cluster or another one. The watch may already know the other cluster. It locks w.mu.
func (w *Watch) storeReplaced(before, cluster string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.silence = ""
	if cluster != w.cluster || cluster == before {
		w.restart(cluster)
	}
}

// checkCluster resyncs if the client's first beacon is from another cluster than the watch's state.
// No earlier beacon can show that the store was replaced. It locks w.mu.
func (w *Watch) checkCluster(cluster string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.isForeign(protocol.Epoch(cluster)) {
		w.scheduleResync(catchup.LeaderChanged)
	}
}

// quietRange is the latest range of revisions in which, according to the summaries in beacons, no
// key of a watch has changed. A summary states its own range, so a missed beacon or a reset only
// leaves a gap, after which the range starts again.
type quietRange struct {
	pattern      keysummary.Pattern
	after, until uint64 // the range excludes after, and includes until
}

// observeSummary processes a beacon that has a summary. It locks w.mu.
func (w *Watch) observeSummary(b protocol.Beacon) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch q, s := &w.quiet, b.Changed; {
	case w.cluster != "" && w.cluster != b.Cluster:
	case q.pattern.MayMatch(s.Bits):
		q.after, q.until = b.Published, b.Published
	case s.After > q.until || s.After < q.after:
		q.after, q.until = s.After, b.Published
	default:
		q.until = b.Published
	}
}

// forget empties the range, because the store may have been rolled back. Its revisions would then
// be used again, and a position that rose past them would hide their changes permanently.
func (q *quietRange) forget() { q.after, q.until = 0, 0 }

// heldRevisions is the queue of revisions that wait for a reply.
type heldRevisions struct {
	revisions []revision
	bytes     int
}

func (h *heldRevisions) empty() bool { return len(h.revisions) == 0 }

// push adds a revision. Beyond the limits of a backlog it drops the oldest ones, which the reply
// probably covers. If it does not, the link of the next one shows that.
func (h *heldRevisions) push(r revision, o *WatchOptions) {
	for !h.empty() && (len(h.revisions) >= o.MaxPending || h.bytes >= o.MaxPendingBytes) {
		h.pop()
	}
	h.revisions = append(h.revisions, r)
	h.bytes += r.bytes()
}

func (h *heldRevisions) pop() {
	h.bytes -= h.revisions[0].bytes()
	h.revisions[0] = revision{}
	if h.revisions = h.revisions[1:]; h.empty() {
		h.revisions = nil
	}
}

func (r *revision) bytes() (n int) {
	for _, e := range r.events {
		n += eventBytes(e)
	}
	return n
}
