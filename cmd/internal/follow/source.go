package follow

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/report"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/lastgood"
	"github.com/watchcast/watchcast/internal/observe"
	"github.com/watchcast/watchcast/internal/timing"
	"github.com/watchcast/watchcast/nats"
)

const (
	retryDelay         = 250 * time.Millisecond // between attempts while no node replies
	rejectedDelay      = 10 * retryDelay        // between attempts if a node rejects us or has the wrong data
	slowStart          = 3 * time.Second        // until we report that we are still waiting for a node
	staleCheckInterval = time.Second            // between checks for stale keys
	maxSettles         = 12                     // caps the delay under continuous changes, as a multiple of --settle
)

// Flags are shared by the commands that treat all keys under a pattern as one unit.
type Flags struct {
	Once   bool          `help:"Use the current values once, and do not follow changes."`
	Wait   time.Duration `placeholder:"TIME" help:"How long to wait at the start for a node to respond (default: no limit, or 10s with --once). Loading the keys may take longer."`
	Stale  bool          `env:"-" help:"If no leader responds within 3s, start with the keys of any node. They never replace keys on this host that may be newer."`
	Settle time.Duration `placeholder:"TIME" default:"250ms" help:"Wait until no change has arrived for this long, but at most 12 times this long (default: ${default})."`
	Splay  time.Duration `placeholder:"TIME" help:"Delay each change by a random time up to this, so that hosts do not all act simultaneously (default: 0s)."`
	report.Options
	connect.SubjectFlags
	connect.ContextFlags
}

// Check validates the flags and the pattern, and fills in defaults.
func (f *Flags) Check(pattern string) error {
	switch {
	case f.Wait < 0:
		return connect.UsageErrorf("--wait is %v; pass a positive duration", f.Wait)
	case f.Splay < 0:
		return connect.UsageErrorf("--splay is %v; pass a duration of 0 or more", f.Splay)
	case f.Settle < 0:
		return connect.UsageErrorf("--settle is %v; pass a positive duration", f.Settle)
	case f.Once && f.Report != "":
		return connect.UsageErrorf("--report needs a process that keeps running; omit --once, and use its exit code instead")
	}
	if f.Once && f.Wait == 0 {
		f.Wait = 10 * time.Second
	}
	if err := connect.CheckPattern(pattern); err != nil {
		return connect.UsageErrorf("%s", connect.ErrorText(err))
	}
	if err := f.CheckReport(pattern); err != nil {
		return err
	}
	if err := f.Locate(); err != nil {
		return connect.UsageErrorf("%w", err)
	}
	return nil
}

// Source holds an up-to-date copy of the keys that match a pattern. It keeps them while no node is reachable.
type Source struct {
	Pattern  string
	accepts  func(s *fanout.State, cluster string) error // can reject a cluster's initial keys; may be nil
	cached   *Keys                                       // to start with if no leader responds; may be nil
	reporter *connect.Reporter
	session  *connect.Session
	dialing  chan dialed   // receives the result of a pending attempt to connect; nil if there is none
	Changed  chan struct{} // signals that keys have changed and settled; holds one signal

	report   atomic.Pointer[nats.Reporter]
	mirror   atomic.Pointer[mirror] // nil until a leader has responded
	keys     atomic.Pointer[Keys]
	arriving atomic.Bool // the mirror has received keys that it requested; see whileLoading
	cancel   context.CancelFunc
	wg       sync.WaitGroup
}

type dialed struct {
	session *connect.Session
	err     error
}

func newSource(pattern string, reporter *connect.Reporter) *Source {
	return &Source{Pattern: pattern, reporter: reporter, Changed: make(chan struct{}, 1)}
}

// mirror is a mirror and the ID of the cluster that its keys came from.
type mirror struct {
	*fanout.Mirror
	cluster atomic.Pointer[string] // the first to reply; empty if unknown
	moved   atomic.Bool            // another cluster has replied; set before its keys become visible
}

// keys returns the keys, or nil if another cluster may have changed them.
func (m *mirror) keys() *Keys {
	s := m.State()
	if m.moved.Load() {
		return nil
	}
	return &Keys{Snapshot: lastgood.Snapshot{State: s, Cluster: *m.cluster.Load()}, Confirmed: true}
}

// Open returns once it has loaded all keys that match pattern. It retries until --wait expires, unless the server rejects
// this client. While accepts returns an error from [KeptErrorf], it looks for a node of the right cluster.
func (f *Flags) Open(
	ctx context.Context, pattern string, accepts func(*fanout.State, string) error, reporter *connect.Reporter,
) (*Source, error) {
	k := newSource(pattern, reporter)
	k.accepts = accepts
	return f.open(ctx, k)
}

func (f *Flags) open(ctx context.Context, k *Source) (*Source, error) {
	start, cancel := context.WithCancel(ctx)
	if f.Wait > 0 {
		start, cancel = context.WithTimeout(ctx, f.Wait)
	}
	defer cancel()
	for {
		m, err := f.awaitMirror(ctx, start, k)
		if err == nil {
			f.follow(ctx, k, m)
			return k, nil
		}
		if ctx.Err() == nil && (IsKept(err) || !connect.IsPermanent(err)) {
			if keys := f.fallback(ctx, k, err); keys != nil {
				k.keys.Store(keys)
				f.follow(ctx, k, nil)
				return k, nil
			}
			switch {
			case errors.Is(err, errStalled):
			case start.Err() == nil:
				continue
			case IsKept(err): // the reason has been printed
				err = fmt.Errorf("no node of the expected cluster replied within %v, the --wait limit", f.Wait)
			default:
				err = fmt.Errorf("no node replied within %v, the --wait limit: %w", f.Wait, err)
			}
		}
		k.disconnect()
		return nil, err
	}
}

// awaitMirror tries to open the first mirror until wait ends, or until it is time for a fallback. It returns the last error.
func (f *Flags) awaitMirror(ctx, wait context.Context, k *Source) (*mirror, error) {
	slow := time.AfterFunc(slowStart, func() {
		if !k.arriving.Load() && k.cached == nil && !f.Stale {
			k.reporter.WarnOnce("waiting for a node to reply")
		}
	})
	defer slow.Stop()
	if k.cached != nil || f.Stale {
		var cancel context.CancelFunc
		wait, cancel = context.WithTimeout(wait, lastgood.StartTimeout)
		defer cancel()
	}
	for delay := rejectedDelay; ; {
		k.arriving.Store(false)
		attempt, end := whileLoading(ctx, wait, &k.arriving)
		m, err := f.connectAndLoad(attempt, k)
		end()
		switch {
		case err == nil:
			return m, nil
		case errors.Is(context.Cause(attempt), errStalled):
			return nil, errStalled
		case IsKept(err):
			slow.Stop()
			k.reporter.WarnOnce(err.Error())
			delay = k.switchServer(wait, delay)
		case connect.IsPermanent(err):
			return nil, err
		case wait.Err() == nil:
			k.reporter.WarnOnce(fmt.Sprintf("waiting for a node: %v", err))
			timing.Sleep(wait, retryDelay)
		}
		if wait.Err() != nil {
			return nil, err
		}
	}
}

// switchServer waits, and then reconnects to another server if there are several. It returns the next delay.
func (k *Source) switchServer(ctx context.Context, delay time.Duration) time.Duration {
	timing.Sleep(ctx, delay)
	if conn := k.session.Conn; ctx.Err() == nil && len(conn.Servers()) > 1 {
		delay = min(2*delay, MaxRetryDelay)
		conn.ForceReconnect() // fails only if the connection is closed
	}
	return delay
}

func (f *Flags) connectAndLoad(ctx context.Context, k *Source) (*mirror, error) {
	if k.session == nil {
		s, err := f.dial(ctx, k)
		if err != nil {
			return nil, err
		}
		k.session = s
		reporter, err := f.StartReport(s.Client, k.Pattern)
		if err != nil {
			return nil, err
		}
		k.report.Store(reporter)
		if f.Verbose {
			k.reporter.Printf("connected to %s", s.URL)
		}
	}
	m, err := k.openMirror(ctx)
	return m, k.session.Explain(ctx, err)
}

// dial connects to a server. A frozen one holds up the attempt for seconds, so with cached keys to start from, dial returns
// when ctx ends, and its next call resumes the wait. Otherwise it waits for the attempt's error, which explains more.
func (f *Flags) dial(ctx context.Context, k *Source) (*connect.Session, error) {
	if k.dialing == nil {
		result := make(chan dialed, 1)
		k.dialing = result
		go func() {
			s, err := connect.Open(f.ServerFlags, f.SubjectFlags, k.reporter, nats.ClientOptions{Logger: slog.New(k.reporter)})
			result <- dialed{s, err}
		}()
	}
	if k.cached == nil {
		ctx = context.WithoutCancel(ctx)
	}
	select {
	case d := <-k.dialing:
		k.dialing = nil
		return d.session, d.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// openMirror returns a new mirror, unless accepts rejects its keys.
func (k *Source) openMirror(ctx context.Context) (_ *mirror, err error) {
	m := &mirror{}
	hooks := observe.Hooks{
		Cluster: func(cluster string) {
			if !m.cluster.CompareAndSwap(nil, &cluster) && k.accepts != nil && *m.cluster.Load() != "" && *m.cluster.Load() != cluster {
				m.moved.Store(true)
			}
		},
		Progress: func() { k.arriving.Store(true) },
	}
	if m.Mirror, err = observe.Mirror(ctx, k.session.Client, k.Pattern, hooks); err != nil {
		return nil, err
	}
	// The mirror may move on to another cluster at any time, so only the state that was checked here may be used.
	s := m.keys()
	if s == nil {
		err = errors.New("another cluster replied while the keys were loading")
	} else if k.accepts != nil {
		err = k.accepts(s.State, s.Cluster)
	}
	if err != nil {
		m.Close()
		return nil, err
	}
	k.keys.CompareAndSwap(nil, s) // later mirrors replace the keys together with a notification
	return m, nil
}

// follow signals Changed whenever the mirror has changed and settled. If the server rejects the mirror, it opens a new one.
// m is nil if the source starts with other keys.
func (f *Flags) follow(ctx context.Context, k *Source, m *mirror) {
	ctx, k.cancel = context.WithCancel(ctx)
	if m == nil && f.Once {
		return
	}
	k.mirror.Store(m)
	changed := make(chan struct{}, 1)
	k.wg.Go(func() {
		settle(ctx, changed, f.Settle, splayed(ctx, f.Splay, func() {
			m := k.mirror.Load()
			if s := m.keys(); s != nil {
				k.keys.Store(s)
				timing.Wake(k.Changed)
			} else {
				m.Close() // the loop below opens a new one, unless accepts rejects the cluster
			}
		}))
	})
	k.wg.Go(func() { k.reportStale(ctx) })
	k.wg.Go(func() {
		if m == nil {
			if m = f.catchUp(ctx, k); m == nil {
				return
			}
			k.mirror.Store(m)
		}
		for {
			for range m.Changes(ctx) {
				timing.Wake(changed)
			}
			cause, delay, reported := m.Err(), rejectedDelay, false
			m.Close()
			for m = nil; m == nil; {
				if ctx.Err() != nil {
					return
				}
				if !errors.Is(cause, fanout.ErrClosed) { // we close it when another cluster replies
					k.reporter.WarnOnce(fmt.Sprintf("not receiving changes: %v; retrying", cause))
					reported = true
				}
				if IsKept(cause) {
					delay = k.switchServer(ctx, delay)
				} else {
					timing.Sleep(ctx, rejectedDelay)
				}
				m, cause = k.openMirror(ctx)
			}
			k.mirror.Store(m)
			timing.Wake(changed)
			if reported {
				k.reporter.ClearWarning()
				k.reporter.Printf("receiving changes again")
			}
		}
	})
}

// reportStale reports when the keys may be out of date, and when they are current again.
func (k *Source) reportStale(ctx context.Context) {
	tick := time.NewTicker(staleCheckInterval)
	defer tick.Stop()
	for stale := ""; ; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		m := k.mirror.Load()
		if m == nil || m.Err() != nil {
			continue // follow reports it
		}
		switch err := m.Stale(); {
		case err != nil && err.Error() != stale:
			stale = err.Error()
			k.reporter.Printf("may be out of date: %s", stale)
		case err == nil && stale != "":
			k.reporter.Printf("up to date again, at revision %d", m.State().Revision())
			stale = ""
		}
	}
}

// Keys returns the keys as of the latest notification on Changed.
func (k *Source) Keys() *Keys { return k.keys.Load() }

// Report returns the reporter. It is nil, and does nothing, without --report and before the first connection.
func (k *Source) Report() *nats.Reporter { return k.report.Load() }

// Close stops following the keys and disconnects.
func (k *Source) Close() {
	k.cancel()
	k.wg.Wait()
	if m := k.mirror.Load(); m != nil {
		m.Close()
	}
	k.disconnect()
}

func (k *Source) disconnect() {
	if k.session != nil {
		k.session.Close()
	}
	if k.dialing != nil { // it cannot be interrupted, and must not delay the exit
		go func() {
			if d := <-k.dialing; d.err == nil {
				d.session.Close()
			}
		}()
	}
}

// MaxRetryDelay caps the exponential backoff between retries.
const MaxRetryDelay = 30 * time.Second
