package flagprovider

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/open-feature/go-sdk/openfeature"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

const (
	// The pause after a failed start doubles from minRetry to maxRetry.
	minRetry = 250 * time.Millisecond
	maxRetry = 8 * time.Second

	// statusDelay holds back the status after Init. The SDK sets its own once Init has returned,
	// which would overwrite an earlier one, and gives no sign of having done so.
	statusDelay = 250 * time.Millisecond
)

// follower keeps the flags of a [Provider] up to date and emits its events, from the first Init
// until Shutdown.
type follower struct {
	provider   *Provider
	running    context.Context
	stop       context.CancelFunc
	goroutines sync.WaitGroup

	mirror  atomic.Pointer[nats.ReportingMirror] // nil until the flags are loaded
	attempt atomic.Pointer[attempt]              // the current or next one to load them, or the last if no other follows
	hurry   chan struct{}                        // ends the pause before the next attempt

	status      chan openfeature.Event     // the actual status
	initialized chan openfeature.EventType // the status that the SDK derives from the result of Init
}

// attempt is one attempt to load the flags.
type attempt struct {
	done chan struct{}
	err  error // set before done is closed
}

// follow starts a follower, whose first attempt to load the flags ends at deadline.
func follow(p *Provider, deadline time.Time) *follower {
	f := &follower{
		provider: p, hurry: make(chan struct{}),
		status: make(chan openfeature.Event), initialized: make(chan openfeature.EventType),
	}
	f.attempt.Store(&attempt{done: make(chan struct{})})
	f.running, f.stop = context.WithCancel(context.Background())
	f.goroutines.Go(func() { f.run(deadline) })
	f.goroutines.Go(f.announce)
	return f
}

// await returns the result of Init.
func (f *follower) await(ctx context.Context) error {
	err := f.nextResult(ctx)
	if f.mirror.Load() != nil {
		send(f.running, f.initialized, openfeature.ProviderReady)
		return nil
	}
	send(f.running, f.initialized, openfeature.ProviderError)
	prefix := strings.TrimSuffix(f.provider.prefix, ".")
	switch {
	case errors.Is(err, fanout.ErrBadOption):
		return fatal(err)
	case errors.Is(err, natsgo.ErrPermissionViolation):
		err = fmt.Errorf("%w; add %q to the prefixes that this user may read", err, prefix)
	case errors.Is(err, context.DeadlineExceeded):
		err = fmt.Errorf("%w; check the cluster, and set MirrorOptions.Cache to start without it", err)
	}
	return fmt.Errorf("cannot load the flags under %q: %w", prefix, err)
}

// nextResult waits for an attempt to end. Neither an earlier failure nor the deadline of an earlier
// Init is a result.
func (f *follower) nextResult(ctx context.Context) error {
	for a := f.attempt.Load(); ; {
		select {
		case f.hurry <- struct{}{}:
		case <-a.done:
			next := f.attempt.Load()
			if next == a || !errors.Is(a.err, context.DeadlineExceeded) {
				return a.err
			}
			a = next
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-f.running.Done():
			return f.running.Err()
		}
	}
}

// run loads the flags, retrying if that may help, and then follows them.
func (f *follower) run(deadline time.Time) {
	p := f.provider
	// The deadline makes the mirror use its cache file in time for Init.
	ctx, cancel := context.WithDeadline(f.running, deadline)
	defer cancel()
	for pause := minRetry; ; ctx, pause = f.running, min(2*pause, maxRetry) {
		m, err := nats.OpenMirror(ctx, p.source, fanout.SubjectForm(strings.TrimSuffix(p.prefix, "."))+".>", nil, p.options)
		a := f.attempt.Load()
		if a.err = err; err == nil {
			f.followChanges(m, a.done)
			m.Close()
			return
		}
		if errors.Is(err, fanout.ErrBadOption) || errors.Is(err, fanout.ErrClosed) || errors.Is(err, nats.ErrClientClosed) {
			close(a.done)
			return
		}
		f.attempt.Store(&attempt{done: make(chan struct{})})
		close(a.done)
		select {
		case <-time.After(pause):
		case <-f.hurry:
		case <-f.running.Done():
			return
		}
	}
}

// followChanges shows m to evaluations only once it is subscribed, so that every later change has
// its event.
func (f *follower) followChanges(m *nats.ReportingMirror, loaded chan<- struct{}) {
	for changes := range m.Changes(f.running) {
		if f.mirror.Load() == nil {
			f.mirror.Store(m)
			close(loaded)
			f.goroutines.Go(func() { f.followStatus(m) })
			continue
		}
		e := event(openfeature.ProviderConfigChange, nil)
		for _, change := range changes {
			e.FlagChanges = append(e.FlagChanges, strings.TrimPrefix(change.Key, f.provider.prefix))
		}
		send(f.running, f.provider.events, e)
	}
}

func (f *follower) followStatus(m *nats.ReportingMirror) {
	for why := range m.Staleness(f.running) {
		if why == nil {
			send(f.running, f.status, event(openfeature.ProviderReady, nil))
		} else if m.Err() == nil {
			send(f.running, f.status, event(openfeature.ProviderStale, why))
		}
	}
	if f.running.Err() == nil {
		// PROVIDER_FATAL would make the SDK replace the last values with the callers' defaults.
		e := event(openfeature.ProviderError, m.Err())
		e.ErrorCode = openfeature.GeneralCode
		send(f.running, f.status, e)
	}
}

// announce emits the actual status whenever the SDK has a different one.
func (f *follower) announce() {
	var actual openfeature.Event
	var known openfeature.EventType
	var delay <-chan time.Time
	for {
		var events chan<- openfeature.Event
		if known != "" && delay == nil && actual.EventType != "" && actual.EventType != known {
			events = f.provider.events
		}
		select {
		case events <- actual:
			known = actual.EventType
		case actual = <-f.status:
		case known = <-f.initialized:
			delay = time.After(statusDelay)
		case <-delay:
			delay = nil
		case <-f.running.Done():
			return
		}
	}
}

func event(kind openfeature.EventType, why error) openfeature.Event {
	e := openfeature.Event{ProviderName: name, EventType: kind}
	if why != nil {
		e.Message = why.Error()
	}
	return e
}

func send[T any](ctx context.Context, to chan<- T, value T) {
	select {
	case to <- value:
	case <-ctx.Done():
	}
}
