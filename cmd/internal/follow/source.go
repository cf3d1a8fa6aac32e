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
	"github.com/watchcast/watchcast/internal/observe"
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
	reporter *connect.Reporter
	session  *connect.Session
	Report   *nats.Reporter // nil without --report
	Changed  chan struct{}  // signals that keys have changed and settled; holds one signal

	mirror   atomic.Pointer[mirror]
	keys     atomic.Pointer[fanout.State]
	arriving atomic.Bool // the mirror has received keys that it requested; see whileLoading
	cancel   context.CancelFunc
	wg       sync.WaitGroup
}

// mirror is a mirror and the ID of the cluster that its keys came from.
type mirror struct {
	*fanout.Mirror
	cluster atomic.Pointer[string] // the first to reply; empty if unknown
	moved   atomic.Bool            // another cluster has replied; set before its keys become visible
}

// state returns the keys, or nil if another cluster may have changed them.
func (m *mirror) state() *fanout.State {
	s := m.State()
	if m.moved.Load() {
		return nil
	}
	return s
}

// Open returns once it has loaded all keys that match pattern. It retries until --wait expires, unless the server rejects
// this client. While accepts returns an error from [KeptErrorf], it looks for a node of the right cluster.
func (f *Flags) Open(
	ctx context.Context, pattern string, accepts func(*fanout.State, string) error, reporter *connect.Reporter,
) (*Source, error) {
	start, cancel := context.WithCancel(ctx)
	if f.Wait > 0 {
		start, cancel = context.WithTimeout(ctx, f.Wait)
	}
	defer cancel()
	k := &Source{Pattern: pattern, accepts: accepts, reporter: reporter, Changed: make(chan struct{}, 1)}
	slow := time.AfterFunc(slowStart, func() {
		if !k.arriving.Load() {
			reporter.WarnOnce("waiting for a node to reply")
		}
	})
	defer slow.Stop()
	delay := rejectedDelay
	for {
		k.arriving.Store(false)
		attempt, end := whileLoading(ctx, start, &k.arriving)
		m, err := f.connectAndLoad(attempt, k)
		if end(); err != nil && errors.Is(context.Cause(attempt), errStalled) {
			k.disconnect()
			return nil, errStalled
		}
		if err == nil {
			k.follow(ctx, m, f.Settle, f.Splay)
			return k, nil
		}
		kept := IsKept(err)
		if ctx.Err() != nil || !kept && connect.IsPermanent(err) {
			k.disconnect()
			return nil, err
		}
		if kept {
			slow.Stop()
			reporter.WarnOnce(err.Error())
			delay = k.switchServer(start, delay)
		} else if start.Err() == nil {
			reporter.WarnOnce(fmt.Sprintf("waiting for a node: %v", err))
			sleep(start, retryDelay)
		}
		if start.Err() != nil {
			k.disconnect()
			if kept { // the reason has been printed
				return nil, fmt.Errorf("no node of the expected cluster replied within %v, the --wait limit", f.Wait)
			}
			return nil, fmt.Errorf("no node replied within %v, the --wait limit: %w", f.Wait, err)
		}
	}
}

// switchServer waits, and then reconnects to another server if there are several. It returns the next delay.
func (k *Source) switchServer(ctx context.Context, delay time.Duration) time.Duration {
	sleep(ctx, delay)
	if conn := k.session.Conn; ctx.Err() == nil && len(conn.Servers()) > 1 {
		delay = min(2*delay, MaxRetryDelay)
		conn.ForceReconnect() // fails only if the connection is closed
	}
	return delay
}

func (f *Flags) connectAndLoad(ctx context.Context, k *Source) (*mirror, error) {
	if k.session == nil {
		s, err := connect.Open(f.ServerFlags, f.SubjectFlags, k.reporter, nats.ClientOptions{Logger: slog.New(k.reporter)})
		if err != nil {
			return nil, err
		}
		k.session = s
		if k.Report, err = f.StartReport(s.Client, k.Pattern); err != nil {
			return nil, err
		}
		if f.Verbose {
			k.reporter.Printf("connected to %s", s.URL)
		}
	}
	m, err := k.openMirror(ctx)
	return m, k.session.Explain(ctx, err)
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
	s := m.state()
	if s == nil {
		err = errors.New("another cluster replied while the keys were loading")
	} else if k.accepts != nil {
		err = k.accepts(s, *m.cluster.Load())
	}
	if err != nil {
		m.Close()
		return nil, err
	}
	k.keys.CompareAndSwap(nil, s) // later mirrors replace the keys together with a notification
	return m, nil
}

// follow signals Changed whenever the mirror has changed and settled. If the server rejects the mirror, it opens a new one.
func (k *Source) follow(ctx context.Context, m *mirror, quiet, splay time.Duration) {
	ctx, k.cancel = context.WithCancel(ctx)
	k.mirror.Store(m)
	changed := make(chan struct{}, 1)
	k.wg.Go(func() {
		settle(ctx, changed, quiet, splayed(ctx, splay, func() {
			m := k.mirror.Load()
			if s := m.state(); s != nil {
				k.keys.Store(s)
				connect.Notify(k.Changed)
			} else {
				m.Close() // the loop below opens a new one, unless accepts rejects the cluster
			}
		}))
	})
	k.wg.Go(func() { k.reportStale(ctx) })
	k.wg.Go(func() {
		for {
			for range m.Changes(ctx) {
				connect.Notify(changed)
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
					sleep(ctx, rejectedDelay)
				}
				m, cause = k.openMirror(ctx)
			}
			k.mirror.Store(m)
			connect.Notify(changed)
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
		if m.Err() != nil {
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

// State returns the keys as of the latest notification on Changed.
func (k *Source) State() *fanout.State { return k.keys.Load() }

// Cluster returns the ID of the cluster that the keys came from, or "" if no node has sent it.
func (k *Source) Cluster() string { return *k.mirror.Load().cluster.Load() }

// Close stops following the keys and disconnects.
func (k *Source) Close() {
	k.cancel()
	k.wg.Wait()
	k.mirror.Load().Close()
	k.disconnect()
}

func (k *Source) disconnect() {
	if k.session != nil {
		k.session.Close()
	}
}

// sleep waits for d, or until ctx ends.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

// MaxRetryDelay caps the exponential backoff between retries.
const MaxRetryDelay = 30 * time.Second
