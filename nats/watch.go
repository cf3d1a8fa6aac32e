package nats

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
)

// Defaults of [WatchOptions].
const (
	DefaultMaxKeys         = 1 << 20
	DefaultMaxPending      = 65_536
	DefaultMaxPendingBytes = 64 << 20
)

// keptDeleted is the number of deleted keys that a watch remembers, the same as in the store.
// With more it verifies at once, because it can forget them after that. If it cannot verify, it
// forgets all of them when there are twice as many and MaxKeys has no room for them either.
const keptDeleted = 65_536

// WatchOptions configures a [Watch]. The zero value is a watch that recovers from losses.
type WatchOptions struct {
	// Raw makes the watch return events as they arrive, without the initial state. It does not
	// recover from losses, but reports them as [Lost].
	Raw bool
	// MaxKeys limits how many existing keys may match the pattern. The watch remembers each of them, in about
	// 200 bytes. With more keys it ends with [ErrTooManyKeys], after the leader has confirmed their number;
	// until then it may remember a few times as many. A raw watch closes immediately.
	//
	// In addition, a watch remembers up to 131,072 deleted keys, or as many as MaxKeys leaves room for.
	// Default 1,048,576.
	MaxKeys int
	// MaxPending and MaxPendingBytes limit the consumer's backlog, by count and by size, keys and values
	// included. The client library may buffer the same number of bytes again. Default 65,536 updates and 64
	// MiB.
	MaxPending      int
	MaxPendingBytes int
	// KeepKeys is for a consumer that cannot undo what it does when keys disappear. If the cluster ID
	// changes, a node may have been started with the wrong data directory, so while the new cluster lacks
	// most of the keys, the watch withholds their deletion, and is [Stale]. Without KeepKeys it returns the
	// deletion of every key that the other cluster lacks. It has no effect on a raw watch.
	KeepKeys bool
}

// ErrTooManyKeys ends a watch with more existing keys than [WatchOptions] allows.
var ErrTooManyKeys = fmt.Errorf("nats: the watch has more keys than WatchOptions.MaxKeys, by default %d; raise it, or watch fewer keys", DefaultMaxKeys)

// Watch follows the keys that match a pattern. It returns their initial state, and then every change.
//
// If events are lost, for whatever reason, the watch detects that and returns the difference to the current
// state, so a consumer that applies all updates ends up with the same state as the store. Changes that were
// overwritten in the meantime may be missing. If a deletion can be inferred only from the absence of the key,
// its event has no time, and its revision is that of the state without the key.
//
// The consumer receives updates with [Watch.Next]. A slow consumer delays neither the NATS server nor other
// watches. If its backlog overflows, it gets the backlog, then [Stale], and then the difference to the
// current state, so it gets every key, however fast others change.
type Watch struct {
	client  *Client
	pattern string
	o       WatchOptions
	gate    *gate // nil unless the consumer is a mirror

	running context.Context // ends with the watch
	cancel  context.CancelFunc
	ended   chan struct{} // closed when the subscription has ended
	ready   chan struct{} // one slot, wakes the consumer: there is an update, or the watch has ended

	room chan struct{} // one slot, wakes the watch's own list: there is room in the queue

	mu      sync.Mutex
	err     error         // why the watch has ended; nil while it runs
	events  *feed         // nil while bundles replace it
	bundles *feed         // nil if there are none
	bundled bool          // changes come in bundles, and events are ignored
	skipped *fanout.Event // last event of the bundles that were ignored; nil if there is none
	deaf    bool          // no bundle has come, although there were changes
	keys    *keyTracker
	backlog backlog
	stats   WatchStats

	// What was reported to the consumer.
	synced         bool
	stale          bool
	reportedLost   Range // of a raw watch: the last loss that was reported for all keys
	lossUnreported bool  // of a raw watch: the queue had no room for a change or a loss

	// What the watch knows.
	listed         bool   // a list was completed, so changes since keys.floor are enough
	settled        bool   // all changes up to keys.floor are known
	newest         uint64 // highest revision of an event since the store was last replaced
	eventsAtResync uint64 // number of events until the last resync
	round          uint64 // grows when the store is replaced or deleted keys are forgotten; replies from earlier rounds are void
	overflowed     bool   // the queue had no room for an event; events are dropped until the consumer has emptied it and a resync begins
	silence        string // why no beacon comes; empty while beacons come
	refused        string // why the broker has ended the subscription to the events; empty while it has not
	cluster        string // id of the cluster whose revisions the watch knows; empty until an answer or a beacon tells
	former         string // with KeepKeys: id of an earlier cluster of which the consumer may have keys; otherwise empty
	kept           bool   // the cluster lacks many keys of the former one, and the consumer keeps them

	// When to resync: while wanted and done differ, and at verify.
	wanted     uint64    // number of reasons to resync so far
	done       uint64    // value of wanted that the last resync has satisfied
	resyncing  bool      // the watch is in the queue of resyncs, or a resync is running
	late       time.Time // when the consumer has to know that no resync has succeeded; zero if none is due
	failure    error     // why the last attempt has failed
	doubted    bool      // the next verification is necessary even if nothing was published meanwhile
	awaitsRoom bool      // the resync waits for room in the queue
	verify     time.Time // when to verify; zero for never
}

// WatchStats counts what a watch has done.
type WatchStats struct {
	Events   uint64 // published changes that arrived
	Repeats  uint64 // duplicates among them
	Losses   uint64 // how often changes were found to be missing, or probably missing
	Healed   uint64 // changes that did not arrive as events and were requested, without the initial state
	CatchUps uint64 // resyncs, including verifications
	Keys     int    // keys that the watch currently remembers, including deleted ones
	Pending  int    // updates in the consumer's backlog
}

// Watch starts a [Watch] for the keys that match pattern; see [fanout.CheckPattern]. It returns when the NATS
// server has the subscription. It does not wait for a leader: the watch returns the initial state when there
// is one. The watch ends with [Watch.Stop], with ctx, or with an error.
//
// The error wraps [fanout.ErrBadPattern], [fanout.ErrBadOption] or [ErrClientClosed], or comes from the
// connection. It is [nats.ErrPermissionViolation] if the user may not subscribe to the events or to beacons,
// and [nats.ErrMaxSubscriptionsExceeded] if the NATS server allows no more subscriptions on this connection.
// The latter is returned only once, because the NATS server does not identify the subscription, and the
// client library keeps its last error.
func (c *Client) Watch(ctx context.Context, pattern string, o WatchOptions) (*Watch, error) {
	return interruptible(ctx, func() (*Watch, error) { return c.watch(ctx, pattern, o, false) }, (*Watch).Stop)
}

func (c *Client) watch(ctx context.Context, pattern string, o WatchOptions, mirror bool) (*Watch, error) {
	if err := fanout.CheckPattern(pattern); err != nil {
		return nil, err
	}
	if err := o.check(); err != nil {
		return nil, err
	}
	if err := c.check(ctx); err != nil {
		return nil, err
	}
	if err := c.checkOpen(); err != nil {
		return nil, err
	}
	if err := c.cannotSend(ctx); err != nil {
		return nil, err
	}
	if c.o.Conn.IsDraining() {
		return nil, notSent(nats.ErrConnectionDraining)
	}
	running, cancel := context.WithCancel(context.WithoutCancel(ctx))
	w := &Watch{
		client: c, pattern: pattern, o: o, keys: newKeyTracker(o.Raw), running: running, cancel: cancel,
		backlog: backlog{maxItems: o.MaxPending, maxBytes: o.MaxPendingBytes},
		ended:   make(chan struct{}), room: make(chan struct{}, 1), ready: make(chan struct{}, 1),
	}
	if mirror {
		w.gate = &gate{held: w.backlog, oneKey: !strings.ContainsAny(pattern, "*>")}
	}
	before := c.o.Conn.LastError()
	err := c.listen()
	if err == nil {
		err = w.subscribe(ctx, before)
	}
	if err != nil {
		cancel()
		return nil, cmp.Or(c.checkOpen(), err) // Close may have closed the connection
	}
	if err := c.add(w); err != nil {
		w.unsubscribe()
		cancel()
		return nil, err
	}
	unhook := context.AfterFunc(ctx, func() { w.fail(context.Cause(ctx)) })
	context.AfterFunc(running, func() {
		unhook()
		w.unsubscribe()
		c.remove(w)
		close(w.ended)
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	w.scheduleResync() // for the initial state
	return w, nil
}

func (o *WatchOptions) check() error {
	for _, f := range []struct {
		name  string
		value *int
		def   int
	}{
		{"MaxKeys", &o.MaxKeys, DefaultMaxKeys},
		{"MaxPending", &o.MaxPending, DefaultMaxPending},
		{"MaxPendingBytes", &o.MaxPendingBytes, DefaultMaxPendingBytes},
	} {
		if *f.value < 0 {
			return fmt.Errorf("%w: WatchOptions.%s is %d; use 1 or more, or 0 for %d", fanout.ErrBadOption, f.name, *f.value, f.def)
		}
		if *f.value == 0 {
			*f.value = f.def
		}
	}
	return nil
}

// subscribe subscribes to the events and waits until the broker has the subscription. Before is
// the connection's last error before that.
func (w *Watch) subscribe(ctx context.Context, before error) (err error) {
	subject := w.client.o.Subjects.Events(w.pattern)
	if w.events, err = w.open(subject, w.receive); err != nil {
		return subscribeError(subject, err)
	}
	if err = w.client.flush(ctx); err != nil {
		err = subscribeError(subject, err)
	} else {
		err = w.client.checkSubscriptions(ctx, before, subject)
	}
	if err != nil {
		w.unsubscribe()
	}
	return err
}

// unsubscribe ends the subscriptions and waits until their last event was handled.
func (w *Watch) unsubscribe() {
	w.mu.Lock()
	events, bundles := w.events, w.bundles
	w.mu.Unlock()
	events.close()
	bundles.close()
}

// Next waits for the next update. Do not modify its event; see [Update]. After the end of the watch it first returns the updates that
// are still queued, and then the reason for the end: [ErrStopped], the cause of the context of
// [Client.Watch], [ErrTooManyKeys], [ErrClientClosed], an [*Error], or an error of the
// connection. If ctx ends first, Next returns the cause of ctx, and no update is lost. Only one
// goroutine at a time may call Next.
func (w *Watch) Next(ctx context.Context) (Update, error) {
	switch {
	case ctx == nil:
		return Update{}, fmt.Errorf("%w: the context is nil", fanout.ErrBadOption)
	case w.client == nil:
		return Update{}, errZeroWatch
	}
	for {
		if ctx.Err() != nil {
			return Update{}, context.Cause(ctx)
		}
		u, ok, err := w.take()
		if ok || err != nil {
			return u, err
		}
		select {
		case <-w.ready:
		case <-ctx.Done():
			return Update{}, context.Cause(ctx)
		}
	}
}

var errZeroWatch = fmt.Errorf("%w: the Watch is a zero value; get one from Client.Watch", fanout.ErrBadOption)

// take returns the next update, or false if there is none.
func (w *Watch) take() (u Update, ok bool, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	u, ok = w.backlog.pop()
	switch {
	case ok && w.backlog.roomy():
		w.roomFreed()
	case !ok && w.err != nil:
		return Update{}, false, w.err
	}
	if w.overflowed && w.backlog.len() == 0 {
		w.client.resyncs.add(w)
	}
	return u, ok, nil
}

// Updates yields updates, whose events must not be modified, until the watch ends, and then those that are
// still queued. After that [Watch.Err] returns the reason.
func (w *Watch) Updates() iter.Seq[Update] {
	return func(yield func(Update) bool) {
		for {
			u, err := w.Next(context.Background())
			if err != nil || !yield(u) {
				return
			}
		}
	}
}

// Err returns why the watch has ended, or nil while it runs.
func (w *Watch) Err() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err
}

// ErrStopped ends a watch on which [Watch.Stop] was called.
var ErrStopped = errors.New("nats: the watch was stopped")

// Stop ends the watch and its subscription. Any goroutine may call it, more than once.
func (w *Watch) Stop() { w.end(ErrStopped) }

func (w *Watch) end(err error) {
	if w.client == nil {
		return // the zero Watch
	}
	w.fail(err)
	<-w.ended
}

// fail ends the watch with err, unless it has ended before. It does not block.
func (w *Watch) fail(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.endWith(err)
}

// endWith is like fail, for callers that hold w.mu.
func (w *Watch) endWith(err error) {
	if w.err == nil {
		w.err = err
		w.cancel()
		wake(w.ready)
	}
}

// Stats returns the current counts.
func (w *Watch) Stats() WatchStats {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.stats
	s.Keys, s.Pending = w.keys.keys.len(), w.backlog.len()
	return s
}
