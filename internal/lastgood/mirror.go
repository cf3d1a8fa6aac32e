package lastgood

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kverr"
	"github.com/watchcast/watchcast/internal/private"
	"github.com/watchcast/watchcast/internal/timing"
)

const (
	// CheckInterval is how often a condition is checked of which a mirror does not notify, such as whether it is stale.
	CheckInterval = 250 * time.Millisecond

	reopenPause = 2 * time.Second // after a source has returned an error
)

// ErrNoNode is the reason to use the saved keys during an outage.
var ErrNoNode = errors.New("no node responds")

// ClusterOf returns the ID of the cluster of an embedded node, or "" for another source. Package node sets it.
var ClusterOf = func(fanout.Source) string { return "" }

// StartTimeoutFor returns [StartTimeout], or half of the time that ctx has left if that is less.
func StartTimeoutFor(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(StartTimeout, time.Until(deadline)/2)
	}
	return StartTimeout
}

// Source is where [Source.Mirror] gets the current keys.
type Source struct {
	// Open returns a mirror once its keys are loaded, and calls progress whenever some arrive. An error that matches
	// [fanout.ErrClosed] is final.
	Open func(ctx context.Context, progress func()) (*fanout.Mirror, error)
	// Cluster returns the ID of the cluster that the last opened mirror follows, or "" if it is unknown.
	Cluster func() string
	// LookElsewhere is called repeatedly while the keys of the source must not replace the saved ones. It may be nil.
	LookElsewhere func()
	// Timeout is how long to wait for the first keys.
	Timeout time.Duration
	Log     *slog.Logger
}

// opened is the result of Source.Open.
type opened struct {
	*fanout.Mirror
	cluster string // of its first keys
	err     error
}

func (s Source) open(ctx context.Context, progress func()) opened {
	m, err := s.Open(ctx, progress)
	return opened{m, s.Cluster(), err}
}

// Mirror returns a mirror of the source. If no keys arrive in time, or they must not replace the saved ones, it calls use.
// If that accepts the saved keys, the mirror shows them and is stale, until it can catch up with the source. In that case
// Mirror also returns the mirror's first state, which no node has confirmed.
//
// The context limits only the wait. An error of the source is returned unless it means that there is no leader.
func (s Source) Mirror(
	ctx context.Context, saved *Snapshot, use func(why error) bool,
) (m *fanout.Mirror, unconfirmed *fanout.State, err error) {
	if errors.Is(ctx.Err(), context.Canceled) {
		return nil, nil, context.Cause(ctx)
	}
	opening, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	var arriving atomic.Bool
	result := make(chan opened, 1)
	go func() { result <- s.open(opening, func() { arriving.Store(true) }) }()
	// fallBack passes the result on to a mirror of the saved keys.
	fallBack := func(why error) (*fanout.Mirror, *fanout.State, error) {
		m, first := s.mirrorOf(saved, why, result, cancel)
		return m, first, nil
	}
	for timeout := time.After(s.Timeout); ; {
		select {
		case <-timeout:
			timeout = nil
			if arriving.Swap(false) {
				timeout = time.After(StartTimeout)
			} else if use(ErrNoNode) {
				return fallBack(ErrNoNode)
			}
		case <-ctx.Done():
			if timeout != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) && use(ErrNoNode) {
				return fallBack(ErrNoNode)
			}
			cancel(context.Cause(ctx))
			r := <-result
			r.Close() // keys that arrive only now have not been compared with the saved ones
			return nil, nil, cmp.Or(r.err, context.Cause(ctx))
		case r := <-result:
			var why error
			if r.err == nil {
				why = objection(saved, r)
			} else if errors.Is(r.err, kverr.ErrUnavailable) {
				why = ErrNoNode
			}
			if why != nil && timeout != nil && use(why) {
				result <- r
				return fallBack(why)
			}
			cancel(nil)
			return r.Mirror, nil, r.err
		}
	}
}

// objection returns why the keys of live must not replace the saved ones yet, or nil.
func objection(saved *Snapshot, live opened) error {
	if saved == nil {
		return nil
	}
	stale := live.Stale() // before the state, which may be older than the mirror's recovery otherwise
	next := &Snapshot{State: live.State(), Cluster: live.cluster}
	if stale != nil && next.Revision() < saved.Revision() {
		return fmt.Errorf("the node has older keys, which may be out of date: %w", stale)
	}
	if err := saved.CheckSuccessor(next); err != nil {
		return fmt.Errorf("%w (if that is intended, delete the cache file and restart)", err)
	}
	return nil
}

// mirrorOf returns a mirror of the saved keys and its first state. It owns the call of Open whose result is pending.
func (s Source) mirrorOf(
	saved *Snapshot, why error, pending <-chan opened, cancel context.CancelCauseFunc,
) (*fanout.Mirror, *fanout.State) {
	started := make(chan struct{})
	defer close(started)
	m, _ := fanout.NewMirror(context.Background(), func(ctx context.Context, w *fanout.MirrorWriter) error {
		context.AfterFunc(ctx, func() { cancel(context.Cause(ctx)) })
		for e := range saved.All() {
			w.Apply(e)
		}
		w.Stale(Explain(saved, why))
		w.Commit(saved.Revision())
		<-started
		return s.catchUp(ctx, w, saved, why, <-pending)
	}) // fails only if the feed or the context ends before the commit
	return m, m.State()
}

// catchUp waits until the keys of the source can replace the saved ones, and then relays them.
func (s Source) catchUp(ctx context.Context, w *fanout.MirrorWriter, saved *Snapshot, why error, live opened) error {
	defer func() { live.Close() }()
	for logged := kindOf(why); ; {
		pause := reopenPause
		why = live.err
		if why == nil {
			if err := live.Err(); err != nil {
				return err
			}
			why, pause = objection(saved, live), CheckInterval
		}
		switch {
		case ctx.Err() != nil, errors.Is(why, fanout.ErrClosed):
			return why
		case why == nil:
			s.Log.Info("switching from the cached keys to the store's", "revision", live.State().Revision())
			return private.Relay(ctx, w, live.Mirror)
		case kindOf(why) != logged:
			logged = kindOf(why)
			s.Log.Warn("keeping the cached keys", "reason", why)
		}
		w.Stale(Explain(saved, why))
		if live.err == nil && s.LookElsewhere != nil {
			s.LookElsewhere()
		}
		if !timing.Sleep(ctx, pause) {
			return context.Cause(ctx)
		}
		if live.err != nil || s.Cluster() != live.cluster { // the old mirror may still show the former cluster's keys
			live.Close()
			live = s.open(ctx, func() {})
		}
	}
}

// kindOf returns the start of an error's text, without details that change from one check to the next.
func kindOf(err error) string { return fmt.Sprintf("%.30s", err) }

// Explain returns why a process that runs from the saved keys is stale.
func Explain(saved *Snapshot, why error) error {
	return fmt.Errorf("using the cached keys of revision %d: %w", saved.Revision(), why)
}
