package nats

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/lastgood"
	"github.com/watchcast/watchcast/internal/observe"
	"github.com/watchcast/watchcast/internal/timing"
	"github.com/watchcast/watchcast/nats/protocol"
)

// The pause before a failed apply is retried doubles from minApplyBackoff to maxApplyBackoff.
const (
	minApplyBackoff = 250 * time.Millisecond
	maxApplyBackoff = 30 * time.Second
)

// MirrorOptions configures [OpenSettings] and [OpenMirror]. Every field is optional.
type MirrorOptions struct {
	// Cache is the path of a file that holds the last accepted state, unencrypted and with mode 0600. The process starts
	// from it if no keys arrive within 3 s, or half the time that the context has left, or if it rejects the store's state.
	// It is then stale until it has caught up. Pass [AllowOffline] to [Dial], which otherwise fails while all nodes are down.
	//
	// Processes with the same pattern may share the file. If it cannot be read or written, that is only logged.
	Cache string
	// Report specifies where to report the accepted or rejected state, for watchcast rollout. Only a [Client] can report.
	// With a [fanout.Bus] this is ignored, and with any other source it causes a warning.
	Report ReportOptions
	// Logger receives warnings about rejected states and the cache file. Default: the client's logger, or [slog.Default].
	Logger *slog.Logger
}

// ReportingMirror is a mirror that passes each state to a function of the application, and records the result in a report or
// a cache file. Get one from [OpenMirror].
type ReportingMirror struct {
	*fanout.Mirror
	applier *applier
}

// applier passes the states of a mirror to the application.
type applier struct {
	mirror *fanout.Mirror
	behind atomic.Pointer[error] // why the application does not use the mirror's state; nil if it does
	done   chan struct{}         // closed when apply has returned for the last time

	pattern  string
	apply    func(*fanout.State) error // may be nil
	lenient  bool                      // a rejected state is neither an error at the start nor stale; see Client.ReportingMirror
	log      *slog.Logger
	reporter *Reporter      // may be nil
	file     *lastgood.File // may be nil
	cluster  func() string  // returns the ID of the mirror's cluster, or ""

	// Used only by open, and then by follow.
	last         *fanout.State // the last state that was passed to apply
	failure      error         // what apply returned for it
	unconfirmed  bool          // last comes from the file
	unsaved      bool          // last was accepted, but comes from another cluster than the state before; see save
	savedCluster string        // of the last state that was saved, or else of the source's first state
}

// OpenMirror returns a mirror of the keys in source that match pattern, and calls apply with each new state. To reject a
// state, apply returns an error, which is logged and reported. The mirror itself also shows rejected states, so keep what you
// have accepted in a variable, or use [OpenSettings]. If apply is nil, every state is accepted.
//
// OpenMirror returns once apply has accepted a state: that of the source, or else that of [MirrorOptions.Cache]. If it
// rejects both, the error wraps the first rejection. With neither, OpenMirror waits. The context limits only that wait. A
// wrong password or a missing right is an error even if there is a cache file. If a node reports it only after the start from
// that file, it is logged, and the mirror stays stale and keeps trying.
//
// Later calls of apply come from one goroutine, and skip the states that were replaced in the meantime. Until a new state
// arrives, a failed call is retried after a pause that doubles from 250 ms to 30 s.
//
// Reporting and saving never block the mirror. Everyone with access to the report can read the text of a rejection. The error
// wraps [fanout.ErrBadOption] if the report's prefix is invalid or pattern matches keys under it.
func OpenMirror(
	ctx context.Context, source fanout.Source, pattern string, apply func(*fanout.State) error, o MirrorOptions,
) (*ReportingMirror, error) {
	return (&applier{pattern: pattern, apply: apply}).open(ctx, source, o)
}

// ReportingMirror is [OpenMirror] with a report and without a cache file, except that it succeeds even if apply rejects the
// first state, and that rejected states do not make the mirror stale. The application may therefore be left without settings,
// and with only a warning in its log. Prefer OpenMirror or [OpenSettings].
func (c *Client) ReportingMirror(
	ctx context.Context, pattern string, o ReportOptions, apply func(*fanout.State) error,
) (*ReportingMirror, error) {
	return (&applier{pattern: pattern, apply: apply, lenient: true}).open(ctx, c, MirrorOptions{Report: o})
}

func (a *applier) open(ctx context.Context, source fanout.Source, o MirrorOptions) (*ReportingMirror, error) {
	if err := a.configure(ctx, source, o); err != nil {
		return nil, err
	}
	var saved *lastgood.Snapshot
	if o.Cache != "" {
		a.file, saved = lastgood.Open(o.Cache, a.pattern, a.log)
	}
	// useSaved offers the saved keys to the application, at most once.
	offered := saved == nil
	useSaved := func(why error) bool {
		if offered {
			return false
		}
		offered = true
		if err := a.call(saved.State); err != nil {
			a.log.Warn("ignoring the cache file", "path", o.Cache, "reason", err)
			return false
		}
		a.log.Warn(fmt.Sprintf("%v; starting with %v", why, saved), "pattern", a.pattern)
		return true
	}
	from := a.sourceOf(ctx, source)
	a.cluster = from.Cluster
	var err error
	a.mirror, a.last, err = from.Mirror(ctx, saved, func(why error) bool {
		used := useSaved(why)
		if used && a.apply != nil {
			a.behind.Store(new(lastgood.Explain(saved, why)))
		} else if !used && !a.lenient && errors.Is(why, lastgood.ErrNoNode) {
			a.log.Warn("waiting for a node to respond", "pattern", a.pattern)
		}
		return used
	})
	if err != nil {
		a.reporter.Close()
		a.file.Close()
		return nil, err
	}
	a.unconfirmed = a.last != nil
	if a.unconfirmed {
		a.reporter.Send(protocol.Report{State: protocol.ReportPending, Reason: "running from the cache file"})
	} else {
		a.offer(a.mirror.State())
	}
	if a.failure != nil && !a.lenient && !useSaved(errors.New("the stored keys were rejected")) {
		a.mirror.Close()
		a.reporter.CloseAndKeep()
		a.file.Close()
		return nil, a.rejection()
	}
	a.done = make(chan struct{})
	go a.follow()
	return &ReportingMirror{a.mirror, a}, nil
}

// configure checks the arguments, chooses the logger, and starts the reporter.
func (a *applier) configure(ctx context.Context, source fanout.Source, o MirrorOptions) (err error) {
	client, _ := source.(*Client)
	switch {
	case ctx == nil || source == nil:
		return fmt.Errorf("%w: the context or the source is nil", fanout.ErrBadOption)
	case client != nil:
		err, o.Logger = client.check(ctx), cmp.Or(o.Logger, client.warnings)
	}
	if err := cmp.Or(err, fanout.CheckPattern(a.pattern)); err != nil {
		return err
	}
	a.log = cmp.Or(o.Logger, slog.Default())
	switch _, isBus := source.(*fanout.Bus); {
	case o.Report == ReportOptions{} && !a.lenient, isBus:
	case client != nil:
		a.reporter, err = client.newReporter(o.Report, a.log, a.pattern)
	default:
		a.log.Warn("not reporting, because the source is not a nats.Client; an embedded node has one in Node.Client", "pattern", a.pattern)
	}
	return err
}

// sourceOf adds what is known about a source: its cluster, the progress of a load, and whether the login was rejected.
func (a *applier) sourceOf(ctx context.Context, source fanout.Source) lastgood.Source {
	s := lastgood.Source{
		Open:    func(ctx context.Context, _ func()) (*fanout.Mirror, error) { return source.Mirror(ctx, a.pattern) },
		Cluster: func() string { return lastgood.ClusterOf(source) },
		Timeout: lastgood.StartTimeoutFor(ctx),
		Log:     a.log,
	}
	c, _ := source.(*Client)
	if c == nil || a.lenient {
		return s
	}
	if d := c.dialing; d != nil && !d.connected.Load() { // Dial has waited already
		s.Timeout = min(s.Timeout, lastgood.StartTimeout-time.Since(d.began))
	}
	var cluster atomic.Pointer[string]
	cluster.Store(new(""))
	s.Cluster = func() string { return *cluster.Load() }
	var wrong wrongCluster
	s.LookElsewhere = func() {
		if wrong.due(time.Now(), true) && len(c.o.Conn.Servers()) > 1 {
			c.o.Conn.ForceReconnect() // fails only if the connection is closed
		}
	}
	s.Open = func(ctx context.Context, progress func()) (*fanout.Mirror, error) {
		return c.mirrorUnlessRejected(ctx, a.pattern, observe.Hooks{Cluster: func(id string) { cluster.Store(&id) }, Progress: progress})
	}
	return s
}

// mirrorUnlessRejected is observedMirror, except that it does not wait for a server that rejects the client.
func (c *Client) mirrorUnlessRejected(ctx context.Context, pattern string, hooks observe.Hooks) (*fanout.Mirror, error) {
	waiting, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() { // not awaited, because nats.go blocks it for as long as a server is silent
		for ; waiting.Err() == nil; timing.Sleep(waiting, lastgood.CheckInterval) {
			if err := c.o.Conn.LastError(); isRejection(err) && !c.o.Conn.IsConnected() {
				cancel(fmt.Errorf("nats: cannot connect: %w", err))
			}
		}
	}()
	m, err := c.observedMirror(waiting, pattern, hooks)
	switch {
	case errors.Is(err, ErrClientClosed), errors.Is(err, nats.ErrConnectionClosed):
		err = fmt.Errorf("%w: %w", fanout.ErrClosed, err)
	case err != nil && waiting.Err() != nil && ctx.Err() == nil:
		err = context.Cause(waiting)
	}
	return m, err
}

// follow applies each new state, and retries the last one while it fails, until the mirror is closed.
func (a *applier) follow() {
	defer close(a.done)
	changed := make(chan struct{}, 1)
	go func() {
		defer close(changed)
		for range a.mirror.Changes(context.Background()) {
			timing.Wake(changed)
		}
	}()
	var retry <-chan time.Time // nil unless the last call has failed
	for backoff := minApplyBackoff; ; {
		if a.failure != nil && retry == nil {
			retry = time.After(backoff)
		}
		var check <-chan time.Time // a mirror does not notify when it only stops being stale
		if a.unconfirmed || a.unsaved {
			check = time.After(lastgood.CheckInterval)
		}
		select {
		case _, open := <-changed:
			if !open {
				if err := a.mirror.Err(); !errors.Is(err, fanout.ErrClosed) && !errors.Is(err, ErrClientClosed) {
					a.log.Warn("no longer receiving changes", "pattern", a.pattern, "reason", err)
				}
				return
			}
			if a.mirror.State() == a.last {
				continue
			}
			backoff = minApplyBackoff
		case <-retry:
			backoff = min(2*backoff, maxApplyBackoff)
		case <-check:
			if a.unsaved {
				a.saveIfSettled()
			}
			if !a.unconfirmed || a.mirror.State() == a.last {
				continue
			}
		}
		retry = nil
		a.offer(a.mirror.State())
	}
}

// offer passes a state of the source to the application, unless it has these keys from the file, and records the result.
func (a *applier) offer(s *fanout.State) {
	if a.last != nil && s.Len() > a.last.Len() {
		a.reporter.AddingKeys()
	}
	if a.savedCluster == "" {
		a.savedCluster = a.cluster()
	}
	var err error
	if !a.unconfirmed || !sameKeys(a.last, s) {
		err = a.call(s)
	}
	if err != nil && (a.failure == nil || a.failure.Error() != err.Error() || !sameKeys(a.last, s)) {
		a.log.Warn("rejected the stored keys", "pattern", a.pattern, "revision", s.Revision(), "reason", err)
	}
	a.last, a.failure, a.unconfirmed, a.unsaved = s, err, false, false
	a.reporter.Applied(a.pattern, s, err)
	if err == nil {
		a.save()
		a.behind.Store(nil)
	} else if !a.lenient {
		a.behind.Store(new(a.rejection()))
	}
}

func (a *applier) call(s *fanout.State) error {
	if a.apply == nil {
		return nil
	}
	return a.apply(s)
}

func (a *applier) rejection() error {
	return fmt.Errorf("nats: the keys of %s at revision %d were rejected: %w", a.pattern, a.last.Revision(), a.failure)
}

// save saves the last state, unless it comes from another cluster. The mirror may then be keeping the former cluster's keys,
// which must not be saved as those of the new one; see [Client.Mirror].
func (a *applier) save() {
	if a.file == nil {
		return
	}
	a.unsaved = a.cluster() != a.savedCluster
	if !a.unsaved {
		a.file.Save(a.last, a.savedCluster)
	}
}

// saveIfSettled saves a state of another cluster once the mirror has adopted that cluster.
func (a *applier) saveIfSettled() {
	if cluster := a.cluster(); a.mirror.Stale() == nil && sameKeys(a.last, a.mirror.State()) {
		a.savedCluster = cluster
		a.save()
	}
}

// sameKeys reports whether two states have the same keys, with the same values and revisions.
func sameKeys(a, b *fanout.State) bool {
	if a.Len() != b.Len() {
		return false
	}
	for e := range a.All() {
		if other := b.Entry(e.Key); other == nil || other.Revision != e.Revision || !bytes.Equal(other.Value, e.Value) {
			return false
		}
	}
	return true
}

// Stale is like [fanout.Mirror.Stale], but also returns an error while the application runs from the cache file, or has
// rejected the store's state. For a mirror from [Client.ReportingMirror] there is no difference.
func (m ReportingMirror) Stale() error { // a pointer receiver would remove the promoted method from the type itself
	if err := m.Mirror.Stale(); err != nil || m.applier == nil {
		return err
	}
	if err := m.applier.behind.Load(); err != nil {
		return *err
	}
	return nil
}

// Close stops the mirror, waits for apply to return, saves the last accepted state, and deletes the report. It is idempotent,
// but apply must not call it.
func (m *ReportingMirror) Close() {
	m.Mirror.Close()
	<-m.applier.done
	m.applier.file.Close()
	m.applier.reporter.Close()
}
