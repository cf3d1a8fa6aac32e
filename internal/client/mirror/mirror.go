package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/kv/kverr"
	"github.com/watchcast/watchcast/internal/network/hint"
	"github.com/watchcast/watchcast/internal/network/natserr"
)

const (
	// StartTimeout is how long a process waits for the cluster before it starts from the file.
	StartTimeout = 3 * time.Second
	// StallTimeout is how long a node may pause while it sends the keys before the start fails.
	StallTimeout = 10 * time.Second
	// RetryPause separates attempts at the start and during an outage.
	RetryPause = 250 * time.Millisecond

	rejectedPause = 2 * time.Second // after the start, if a node rejects the client
	checkInterval = time.Second     // for conditions of which a mirror does not notify
	idleInterval  = time.Minute     // the same while the mirror is current
)

var hooks = fanout.Internal(private.Key{})

var (
	// ErrNoNode is the reason to use the saved keys during an outage.
	ErrNoNode = errors.New("no node responds")
	// ErrStalled ends a start whose Wait has expired in the middle of the keys.
	ErrStalled = errors.New("a node started to send the keys, but then stopped; check its log and the network")
)

// StartTimeoutFor returns [StartTimeout], or half of the time that ctx has left if that is less.
func StartTimeoutFor(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(StartTimeout, time.Until(deadline)/2)
	}
	return StartTimeout
}

type progressKey struct{}

// WithProgress returns a context for which [Progress] returns progress.
func WithProgress(ctx context.Context, progress func()) context.Context {
	return context.WithValue(ctx, progressKey{}, progress)
}

// Progress returns the function that a [fanout.Source] calls for each key that it loads under ctx,
// so that a large load is not taken for an outage. It travels in the context, like an HTTP trace,
// because the source may be wrapped.
func Progress(ctx context.Context) func() {
	if progress, ok := ctx.Value(progressKey{}).(func()); ok {
		return progress
	}
	return func() {}
}

// Source is where [Source.Mirror] gets the current keys. Open, Fallback, Timeout and Log are
// required.
type Source struct {
	// Open returns a mirror once its keys are loaded. At the start, only an error that matches
	// [kverr.ErrUnavailable] is retried, or [kverr.ErrRemoved] and [natserr.ErrCertificateDates] if
	// there are saved keys. Later every error is, unless it matches [fanout.ErrClosed] or Closed.
	Open   func(context.Context) (*fanout.Mirror, error)
	Closed func(error) bool
	// ClusterID is for a source whose states do not name their cluster.
	ClusterID func() string
	// Diagnose returns a better reason than that of a stale mirror, or nil.
	Diagnose func(context.Context) error

	// File and Saved are the results of [OpenFile]. The keys of another cluster do not replace
	// Saved, or later ones, if it lacks most of them. Check replaces that rule for a caller that has
	// other records of its keys. It gets the first keys of each mirror from Open, and those of each
	// new cluster.
	File  *File
	Saved *Snapshot
	Check func(*Snapshot) error

	// Fallback returns keys to start with, or nil. It is first called after Timeout, unless keys
	// are arriving, and then repeatedly until the start has succeeded.
	Fallback func(why error) *Snapshot
	Timeout  time.Duration
	// Wait limits the time until a node responds, but not the time to load a million keys. 0 means
	// no limit.
	Wait time.Duration
	Log  func(level slog.Level, text string)
	// Address returns where the source looks for a node, for the log.
	Address func() string
}

// Mirror is a mirror that can start without a node, outlives the errors of its source, and logs
// while it is stale.
type Mirror struct {
	*fanout.Mirror
	Changed chan struct{} // one slot: Keys has changed
	Done    chan struct{} // closed when the mirror has ended

	source      Source
	arrived     atomic.Pointer[time.Time] // the last key of a load in progress; nil if there is none
	starting    context.Context           // ends once the first keys are chosen, or the start has failed
	endStart    context.CancelFunc        // called with mu held
	ready       chan struct{}             // closed once unconfirmed is set
	fallback    *Snapshot                 // the first keys, if they are not the source's
	unconfirmed *fanout.State             // the mirror's copy of them

	// mu decides whether the source's keys or the fallback come first. It is held during calls of
	// Check and Fallback.
	mu    sync.Mutex
	why   error     // why the source's keys are not shown yet
	saved *Snapshot // nil if there are no such keys, or once the source's have replaced them
	shown bool      // the source's keys have been shown
}

// Mirror returns a mirror of the source, and its first keys. If those are the fallback, the mirror
// is stale until it has caught up with the source. The context limits only the wait.
func (s Source) Mirror(ctx context.Context) (*Mirror, *Snapshot, error) {
	if errors.Is(ctx.Err(), context.Canceled) {
		return nil, nil, context.Cause(ctx)
	}
	m := &Mirror{
		Changed: make(chan struct{}, 1), Done: make(chan struct{}),
		source: s, ready: make(chan struct{}), why: ErrNoNode, saved: s.Saved,
	}
	fallback := s.Fallback
	m.source.Saved, m.source.Fallback = nil, nil // so that old keys can be freed
	feedEnded := make(chan struct{})
	var err error
	m.Mirror, err = fanout.NewMirror(context.WithoutCancel(ctx), func(running context.Context, w *fanout.MirrorWriter) error {
		defer close(feedEnded)
		running, stop := context.WithCancelCause(running)
		m.starting, m.endStart = context.WithCancel(running)
		var wg sync.WaitGroup
		defer wg.Wait()
		defer stop(nil)
		wg.Go(func() { m.start(ctx, stop, w, fallback) })
		return m.follow(running, w)
	})
	if err != nil {
		if cause := context.Cause(ctx); cause != nil && !errors.Is(err, cause) {
			err = fmt.Errorf("%w: %w", err, cause)
		}
		return nil, nil, err
	}
	if m.fallback != nil {
		m.unconfirmed = m.State()
	}
	first, _ := m.TakeKeys()
	stale := m.Stale()
	close(m.ready)
	running, stop := context.WithCancel(context.Background())
	go m.monitor(running, first, stale) // Close does not wait for it, because the logger may block, or close the mirror
	timing.Wake(m.Changed)              // for the changes since first
	go func() {
		<-feedEnded
		for range m.Staleness(running) {
			// The loop ends once Err is set, which is a moment later.
		}
		stop()
		close(m.Done)
	}()
	return m, first, nil
}

// Keys returns the keys that the mirror shows.
func (m *Mirror) Keys() *Snapshot { return m.keysOf(m.State()) }

// TakeKeys is like Keys, for a single caller. It also returns a revision that none of the changes
// since the previous call, or since the first keys, precedes. That is 0 if there were none.
func (m *Mirror) TakeKeys() (keys *Snapshot, firstChange uint64) {
	s, firstChange := hooks.TakeState(m.Mirror)
	return m.keysOf(s), firstChange
}

func (m *Mirror) keysOf(s *fanout.State) *Snapshot {
	if s != m.unconfirmed {
		return m.snapshot(s)
	}
	return m.fallback
}

func (m *Mirror) snapshot(s *fanout.State) *Snapshot {
	if m.source.ClusterID != nil {
		return &Snapshot{State: s, Cluster: m.source.ClusterID(), Confirmed: true}
	}
	return &Snapshot{State: s, Cluster: s.ClusterID(), Confirmed: true}
}

// Close stops the mirror. It does not wait for a message that is being logged. It is idempotent.
func (m *Mirror) Close() {
	m.Mirror.Close()
	<-m.Done
}

// start shows the fallback if the source's keys are late. It calls stop if ctx ends or Wait expires
// without any keys.
func (m *Mirror) start(ctx context.Context, stop context.CancelCauseFunc, w *fanout.MirrorWriter, fallback func(error) *Snapshot) {
	var backoff timing.Backoff
	var logged string
	locked := false
	defer func() {
		if locked { // fallback did not return
			stop(errors.New("a callback ended its goroutine while it applied the cached keys"))
			m.mu.Unlock()
		}
	}()
	deadline := time.Now().Add(m.source.Wait)
	for pause := m.source.Timeout; ; {
		if left := time.Until(deadline); left > 0 {
			pause = min(pause, left)
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		case <-m.starting.Done():
			return
		}
		idle, expired := StallTimeout, context.DeadlineExceeded
		if arrived := m.arrived.Load(); arrived != nil {
			idle, expired = time.Since(*arrived), ErrStalled
		}
		if pause = StartTimeout - idle; pause > 0 && ctx.Err() == nil {
			continue
		}
		pause = backoff.Next(RetryPause, StartTimeout)
		m.mu.Lock()
		locked = true
		switch {
		case m.starting.Err() != nil:
		case !errors.Is(ctx.Err(), context.Canceled) && m.fallBack(w, fallback(m.why)):
		case ctx.Err() != nil:
			stop(context.Cause(ctx))
		case m.source.Wait > 0 && !time.Now().Before(deadline) && idle >= StallTimeout:
			stop(expired)
		case logged == m.why.Error():
		case m.why == ErrNoNode:
			text := "waiting for a node to respond"
			if m.source.Address != nil {
				text += " at " + m.source.Address()
			}
			m.source.Log(slog.LevelWarn, text)
		default:
			m.source.Log(slog.LevelWarn, m.why.Error())
		}
		logged, locked = m.why.Error(), false
		m.mu.Unlock()
	}
}

// fallBack shows keys, unless they are nil. The caller must hold m.mu, which keeps follow from
// using w.
func (m *Mirror) fallBack(w *fanout.MirrorWriter, keys *Snapshot) bool {
	if keys == nil {
		return false
	}
	m.fallback = keys
	m.endStart()
	hooks.Stage(w, keys.State)
	w.SetClusterID(keys.Cluster)
	w.Stale(m.why)
	w.Commit(keys.Revision())
	return true
}

// follow shows the keys of the source whenever it can, until ctx ends or an error is final.
func (m *Mirror) follow(ctx context.Context, w *fanout.MirrorWriter) error {
	for {
		live, err := m.open(ctx)
		if err == nil {
			err = hooks.TakeOver(ctx, w, live, m.Changed, func(shown, next *fanout.State, stale error) error {
				return m.admit(ctx, shown, next, stale)
			})
		}
		why, pause, final := err, rejectedPause, false
		m.mu.Lock()
		switch {
		case ctx.Err() != nil, errors.Is(err, fanout.ErrClosed), m.source.Closed != nil && m.source.Closed(err):
			final = true
		case errors.Is(err, kverr.ErrUnavailable):
			why, pause = ErrNoNode, RetryPause
		case errors.Is(err, kverr.ErrRemoved) && m.saved != nil: // an outage of this node, which the saved keys are for
		case errors.Is(err, natserr.ErrCertificateDates) && m.source.File.Usable(m.saved, ""): // an outage until it is renewed
		case m.starting.Err() == nil:
			final = true
			m.endStart()
		}
		m.why = why
		w.Stale(why)
		m.mu.Unlock()
		if final || !timing.Sleep(ctx, pause) {
			return err
		}
	}
}

func (m *Mirror) open(ctx context.Context) (*fanout.Mirror, error) {
	var opened atomic.Bool
	defer m.arrived.Store(nil)
	defer opened.Store(true)
	return m.source.Open(WithProgress(hint.Suppress(ctx), func() {
		if !opened.Load() {
			m.arrived.Store(new(time.Now()))
		}
	}))
}

// admit is the mirror's guard: it returns why next, a state of the source, must not replace the last
// keys. Those are the saved ones until the source's have been shown.
func (m *Mirror) admit(ctx context.Context, shown, next *fanout.State, stale error) (err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.fallback != nil {
		<-m.ready
	}
	keys := m.snapshot(next)
	if !m.source.File.Usable(m.saved, keys.Cluster) {
		m.saved = nil
	}
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case m.source.Check != nil:
		err = m.source.Check(keys)
	case m.shown:
		err = m.objection(m.snapshot(shown), keys, stale)
	case m.saved != nil:
		err = m.objection(m.saved, keys, stale)
	}
	m.source.File.dispute(errors.Is(err, clusterid.ErrLacksMost))
	if err != nil {
		m.why = err
		return err
	}
	m.saved, m.shown = nil, true
	m.endStart()
	return nil
}

// objection returns why next must not replace last, or nil. stale is why next may be out of date.
func (m *Mirror) objection(last, next *Snapshot, stale error) error {
	if err := hooks.CheckSuccessor(last.State, next.State, last.Cluster, next.Cluster); err != nil {
		adopt := "restart"
		if f := m.source.File; f != nil {
			adopt = "delete " + f.path + " and restart"
		}
		return fmt.Errorf("%w; check whether a node was started with the wrong data directory, or %s to adopt this cluster's keys", err, adopt)
	}
	if next.Newest() < last.Newest() && stale != nil {
		return errors.New("the node has older keys, which no leader has confirmed")
	}
	return nil
}

// monitor logs when the mirror is stale and when it has recovered. It also signals Changed if only
// the origin of the keys has changed. The caller has logged why the first keys are stale, if they
// are the fallback.
func (m *Mirror) monitor(ctx context.Context, keys *Snapshot, stale error) {
	var logged string
	var diagnosis error
	if !keys.Confirmed {
		logged = stale.Error()
	}
	for {
		interval := checkInterval
		if !keys.Confirmed {
			interval = RetryPause
		} else if stale == nil {
			m.awaitStale(ctx)
			interval /= 2 // a brief outage is not worth a warning
		}
		if !timing.Sleep(ctx, interval) {
			return
		}
		stale = m.Stale()
		before := keys
		if keys = m.Keys(); keys.Confirmed != before.Confirmed || keys.Cluster != before.Cluster {
			timing.Wake(m.Changed)
		}
		if stale != nil && m.source.Diagnose != nil {
			diagnosis = cmp.Or(m.source.Diagnose(ctx), diagnosis) // it comes and goes with the attempts to connect
			stale = cmp.Or(diagnosis, stale)
		}
		switch {
		case m.Err() != nil:
		case stale != nil && stale.Error() != logged:
			logged = stale.Error()
			m.source.Log(slog.LevelWarn, "may be out of date: "+logged)
		case stale == nil && logged != "":
			logged, diagnosis = "", nil
			m.source.Log(slog.LevelInfo, fmt.Sprintf("up to date again, at revision %d", keys.Newest()))
		}
	}
}

// awaitStale returns once the mirror is stale, or after idleInterval.
func (m *Mirror) awaitStale(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, idleInterval)
	defer cancel()
	for why := range m.Staleness(ctx) {
		if why != nil {
			return
		}
	}
}
