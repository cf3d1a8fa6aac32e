package nats

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/observe"
)

// maxMirrorKeys is the maximum number of keys of a mirror.
const maxMirrorKeys = 1 << 24

// Mirror returns a copy of the keys that match pattern, kept up to date by a [Watch]. It returns when the
// copy is complete, and waits for a node if necessary. The context limits only that wait.
//
// The mirror survives what a Watch survives. During an outage, [fanout.Mirror.Stale] reports why it may be
// out of date. If the nodes belong to another cluster, the mirror adopts its keys. If that cluster lacks most
// of them, however, the mirror also keeps its own, because a node may have been started with the wrong data
// directory.
//
// The initial values share memory, about 64 KiB at a time, which is freed when all of them have been replaced.
//
// A change appears about a millisecond after its write is acknowledged. If the pattern matches only part of a
// batch, the mirror cannot tell whether the rest was lost, so it queries a node first. That takes up to 100 ms.
//
// The mirror never shows part of a batch, and it moves from one state of the store to a later one. Whenever
// events may be missing, it keeps its state until it has caught up: after a reconnect, while no beacon
// arrives, after a missed beacon or a reset, and when an event does not follow the previous change of its
// key.
//
// One kind of loss cannot be detected immediately: all matching events of a revision are lost while the
// client stays connected, as when a route between NATS servers breaks. The mirror then shows later revisions
// that change only other keys, without the lost one. This lasts until one of the lost keys changes again or a
// beacon announces the loss, usually within a second, and at most until the next verification; see
// [ClientOptions.Verify]. Likewise, writes that directly follow a restore can appear on top of the old state
// until the beacon that announces the restore arrives.
func (c *Client) Mirror(ctx context.Context, pattern string) (*fanout.Mirror, error) {
	return c.observedMirror(ctx, pattern, observe.Hooks{})
}

func init() {
	observe.Mirror = func(ctx context.Context, client any, pattern string, hooks observe.Hooks) (*fanout.Mirror, error) {
		return client.(*Client).observedMirror(ctx, pattern, hooks)
	}
}

// observedMirror is [Client.Mirror] with hooks.
func (c *Client) observedMirror(ctx context.Context, pattern string, hooks observe.Hooks) (*fanout.Mirror, error) {
	return newMirror(ctx, func(ctx context.Context, m *fanout.MirrorWriter) error {
		w, err := c.watchWhenConnected(ctx, m, pattern)
		if err != nil {
			return err
		}
		defer w.Stop()
		m.Stale(nil)
		m.OnWait(w.requestResync)
		return (&mirrorFeed{MirrorWriter: m, watch: w, hooks: hooks}).run(ctx)
	})
}

// newMirror is [fanout.NewMirror], except that it does not wait for a feed that is blocked on the connection when ctx ends.
func newMirror(ctx context.Context, feed func(context.Context, *fanout.MirrorWriter) error) (*fanout.Mirror, error) {
	return interruptible(ctx, func() (*fanout.Mirror, error) { return fanout.NewMirror(ctx, feed) }, (*fanout.Mirror).Close)
}

// watchWhenConnected starts a mirror's watch. It waits for a NATS server as long as ctx allows.
func (c *Client) watchWhenConnected(ctx context.Context, m *fanout.MirrorWriter, pattern string) (*Watch, error) {
	for {
		if c.o.Conn != nil && !c.o.Conn.IsConnected() {
			m.Stale(errors.New("nats: not connected to a NATS server"))
		}
		w, err := c.watch(ctx, pattern, WatchOptions{MaxKeys: maxMirrorKeys, KeepKeys: true}, true, nil)
		if late := errors.Is(err, nats.ErrConnectionReconnecting) || errors.Is(err, context.DeadlineExceeded); !late || ctx.Err() != nil {
			return w, err
		}
		m.Stale(err)
	}
}

// commitEvery is how many changes a mirror applies before it commits them, if more are waiting.
const commitEvery = 256

// mirrorFeed applies the updates of a watch to a mirror, and commits them where the watch marks a complete state; see
// [gate].
type mirrorFeed struct {
	*fanout.MirrorWriter
	watch       *Watch
	hooks       observe.Hooks
	complete    bool   // the applied changes add up to the store's state at revision
	revision    uint64 // valid while complete
	uncommitted int    // number of updates since the last commit
}

func (f *mirrorFeed) run(ctx context.Context) error {
	for {
		u, ok, err := f.watch.take()
		if !ok {
			f.commit()
		}
		if !ok && err == nil {
			u, err = f.watch.Next(ctx)
		}
		if err != nil {
			return err
		}
		switch u.Kind {
		case Changed:
			if u.Asked {
				if f.hooks.Progress != nil {
					f.hooks.Progress()
				}
				f.commit() // the rest of the reply may take a long time
			}
			f.Apply(u.Event)
			f.complete, f.revision = u.Revision != 0, u.Revision
			f.uncommitted++
		case replyApplied:
			if f.hooks.Cluster != nil {
				f.hooks.Cluster(f.watch.clusterID())
			}
			f.complete, f.revision = true, u.Revision
			f.uncommitted++
		case Stale:
			f.commit()
			f.Stale(errors.New(u.Cause))
		case Fresh:
			f.commit()
			f.Stale(nil)
		}
		if f.uncommitted >= commitEvery {
			f.commit()
		}
	}
}

// commit commits the applied changes if they add up to a complete state.
func (f *mirrorFeed) commit() {
	if f.uncommitted > 0 && f.complete {
		f.Commit(f.revision)
		f.uncommitted = 0
	}
}

// batchTimeout is how long a gate waits for the next event of a batch before the watch catches up instead.
const batchTimeout = 20 * time.Millisecond

// gate holds back the events of a mirror's watch until they are known to lead from one state of the store to the next.
// It is guarded by Watch.mu.
//
// The gate admits one complete revision at a time, and only if nothing suggests a gap before it. Otherwise the watch
// catches up. The gate is closed while a catch-up is due or a reply is being applied, so the reply alone brings the
// watch to the state at its revision. A mirror therefore advances with every reply, even if events keep getting lost.
// Held events above that revision are admitted afterwards.
//
// The revisions that match a pattern are not consecutive, so one loss is invisible here; see [Client.Mirror].
type gate struct {
	held     backlog
	oneKey   bool        // the pattern has no wildcard, so every event is a complete revision
	admitted uint64      // last revision that was admitted
	replying bool        // a reply has been applied in part
	timer    *time.Timer // limits the wait for the rest of a batch; nil until it is needed

	// The first event on a connection may follow a gap, even after a catch-up: the subscription takes a moment to
	// reach the other NATS servers. It therefore causes another catch-up, unless a verification has come first.
	trusted   uint64 // number of the connection whose events need no such catch-up; 0 for none
	repliedOn uint64 // number of the connection on which the last reply was requested
}

// lockForEvents locks w.mu to handle a message. For a mirror it first looks for gaps before the message that only the
// client library knows about. The leaderMonitor finds these too, but later than the message arrives.
func (w *Watch) lockForEvents() {
	if w.gate == nil {
		w.mu.Lock()
		return
	}
	connection := w.client.connection() // may block, so w.mu must not be held yet
	w.mu.Lock()
	w.checkDropped()
	if w.gate.trusted != connection {
		w.gate.trusted = connection
		w.scheduleResync()
	}
}

// verified notes that the subscription has been in place for long enough to reach every server. g may be nil.
func (g *gate) verified() {
	if g != nil {
		g.trusted = max(g.trusted, g.repliedOn)
	}
}

// resubscribed notes that the watch gets a new subscription on the same connection. g may be nil.
func (g *gate) resubscribed() {
	if g != nil {
		g.trusted, g.repliedOn = 0, 0
	}
}

// restart discards the events of a store that was replaced. g may be nil.
func (g *gate) restart() {
	if g != nil {
		g.held.clear()
		g.admitted = 0
	}
}

// hold passes an event to the gate. The caller must hold w.mu, as for all functions below.
func (w *Watch) hold(e *fanout.Event) {
	if w.gate.held.full() {
		w.gate.held.clear()
		w.scheduleResync()
	}
	w.gate.held.push(Update{Kind: Changed, Event: e})
	w.admit()
}

// gateOpen reports whether held events may be admitted.
func (w *Watch) gateOpen() bool { return w.err == nil && !w.resync.pending() && !w.gate.replying }

// admit queues held revisions for the mirror until one is incomplete or may follow a gap.
func (w *Watch) admit() {
	g := w.gate
	for g.held.len() > 0 && w.gateOpen() {
		held := g.held.len()
		first, size := g.held.oldest().Event, 1
		if !g.oneKey {
			size = max(1, int(first.BatchSize))
		}
		switch {
		case w.keys.knows(first):
			w.stats.Repeats++
			g.held.pop()
		case w.backlog.full():
			w.overflow()
		case held < size && inBatch(g.held.newest().Event, first.Revision, held-1):
			w.awaitBatch()
			return
		case held < size || !w.continues(size):
			w.scheduleResync()
		default:
			w.admitRevision(size)
		}
	}
}

// inBatch reports whether e has the given position in the batch at a revision.
func inBatch(e *fanout.Event, revision uint64, position int) bool {
	return e.Revision == revision && int(e.Batch) == position
}

// continues reports whether the first n held events are one complete revision, with no sign of a gap before it.
func (w *Watch) continues(n int) bool {
	revision := w.gate.held.oldest().Event.Revision
	if w.silence != "" || revision < w.gate.admitted { // without beacons, nothing would announce a loss
		return false
	}
	for i, u := range w.gate.held.all() {
		if i == n {
			break
		}
		if n > 1 && !inBatch(u.Event, revision, i) {
			return false
		}
		if !w.keys.follows(u.Event) {
			w.stats.Losses++
			return false
		}
	}
	return true
}

// admitRevision queues the first n held events. The last update carries their revision, which tells the mirror that
// the state is complete.
func (w *Watch) admitRevision(n int) {
	for i := range n {
		u, _ := w.gate.held.pop()
		w.keys.applyEvent(u.Event)
		if i == n-1 {
			u.Revision, w.gate.admitted = u.Event.Revision, u.Event.Revision
		}
		w.push(u)
	}
	w.keysChanged()
}

// awaitBatch catches up unless the rest of a batch arrives soon. It may be lost, or the pattern may not match it.
func (w *Watch) awaitBatch() {
	if w.gate.timer != nil {
		w.gate.timer.Reset(batchTimeout)
		return
	}
	w.gate.timer = time.AfterFunc(batchTimeout, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.gate.held.len() > 0 && w.gateOpen() {
			w.scheduleResync()
		}
	})
}

// replied notes that a reply at a revision has been applied, and tells the mirror if the state is complete.
func (w *Watch) replied(t resyncTask, revision uint64) {
	g := w.gate
	g.replying, g.repliedOn = false, t.connection
	if t.verification {
		g.verified()
	}
	if w.keys.mustReach <= revision { // otherwise a resumed list has mixed two states, and a catch-up follows
		w.push(Update{Kind: replyApplied, Revision: max(revision, g.admitted)})
	}
}
