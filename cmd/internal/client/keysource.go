package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/clusterid"
	"github.com/watchcast/watchcast/nats"
)

const (
	askAgain    = 250 * time.Millisecond // pause before the next attempt while no node answers
	firstStay   = 10 * askAgain          // the same if one answers, but refuses or has the wrong data
	slowStart   = 3 * time.Second        // after this time a line says that the keys are still missing
	staleCheck  = time.Second            // time between checks whether the keys may be out of date
	mostSettles = 12                     // changes that go on are waited for at most this many times --settle
)

// followFlags are the flags of commands that work with all keys of a pattern together.
type followFlags struct {
	Once   bool          `help:"Do it once, with the present values, and do not follow changes."`
	Wait   time.Duration `placeholder:"TIME" help:"How long to wait at the start for a node that answers (no limit; with --once 10s)."`
	Settle time.Duration `placeholder:"TIME" default:"250ms" help:"After a change wait until none has come for this time, at most 12 times as long (${default})."`
	subjects
	target
}

func (f *followFlags) check(pattern string) error {
	switch {
	case f.Wait < 0:
		return wrong("--wait is %v; give a time above 0", f.Wait)
	case f.Settle < 0:
		return wrong("--settle is %v; give a time above 0", f.Settle)
	}
	if f.Once && f.Wait == 0 {
		f.Wait = 10 * time.Second
	}
	if err := CheckPattern(pattern); err != nil {
		return wrong("%s", plain(err))
	}
	if err := f.locate(); err != nil {
		return wrong("%w", err)
	}
	return nil
}

// keySource has the keys that match a pattern, and keeps them current. While no node answers, it keeps what it has.
type keySource struct {
	pattern string
	accepts func(s *fanout.State, cluster string) error // refuses to begin with the keys of a cluster; may be nil
	say     *reporter
	session *session
	news    chan struct{} // one slot: keys have changed, and then nothing for a while

	mirror atomic.Pointer[mirror]
	keys   atomic.Pointer[fanout.State]
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// mirror is a mirror with the id of the cluster that its keys are from.
type mirror struct {
	*fanout.Mirror
	cluster atomic.Pointer[string] // that has answered first; empty if unknown
	moved   atomic.Bool            // another cluster has answered; set before its keys are shown
}

// state returns the keys, or nil if another cluster may have changed them.
func (m *mirror) state() *fanout.State {
	s := m.State()
	if m.moved.Load() {
		return nil
	}
	return s
}

// source returns the keys that match pattern when it has all of them. It tries until --wait is over, unless the server
// refuses this client. While accepts returns a keptError, it looks for a node of the right cluster.
func (f *followFlags) source(
	ctx context.Context, pattern string, accepts func(*fanout.State, string) error, say *reporter,
) (*keySource, error) {
	start, cancel := context.WithCancel(ctx)
	if f.Wait > 0 {
		start, cancel = context.WithTimeout(ctx, f.Wait)
	}
	defer cancel()
	k := &keySource{pattern: pattern, accepts: accepts, say: say, news: make(chan struct{}, 1)}
	slow := time.AfterFunc(slowStart, func() { say.complain("waiting for a node that answers") })
	defer slow.Stop()
	stay := firstStay
	for {
		m, err := f.try(start, k)
		if err == nil {
			k.follow(ctx, m, f.Settle)
			return k, nil
		}
		kept := errors.As(err, new(keptError))
		if ctx.Err() != nil || !kept && refuses(err) {
			k.disconnect()
			return nil, err
		}
		if kept {
			slow.Stop()
			say.complain(err.Error())
			stay = k.leave(start, stay)
		} else if start.Err() == nil {
			say.complain(fmt.Sprintf("waiting for a node: %v", err))
			pause(start, askAgain)
		}
		if start.Err() != nil {
			k.disconnect()
			if kept { // a line has said why
				return nil, fmt.Errorf("no node of the right cluster has answered within %v, the limit of --wait", f.Wait)
			}
			return nil, fmt.Errorf("no node has answered within %v, the limit of --wait: %w", f.Wait, err)
		}
	}
}

// leave waits, and then connects to another server if there are several. It returns how long to stay there.
func (k *keySource) leave(ctx context.Context, stay time.Duration) time.Duration {
	pause(ctx, stay)
	if conn := k.session.conn; ctx.Err() == nil && len(conn.Servers()) > 1 {
		stay = min(2*stay, lastRetry)
		conn.ForceReconnect() // fails only if the connection is closed
	}
	return stay
}

func (f *followFlags) try(ctx context.Context, k *keySource) (*mirror, error) {
	if k.session == nil {
		s, err := open(f.connection, f.subjects, k.say, nats.ClientOptions{Logger: slog.New(k.say)})
		if err != nil {
			return nil, err
		}
		k.session = s
		if f.Verbose {
			k.say.line("connected to %s", s.where)
		}
	}
	return k.begin(ctx)
}

// begin returns a mirror, unless accepts refuses its keys.
func (k *keySource) begin(ctx context.Context) (_ *mirror, err error) {
	m := &mirror{}
	ctx = clusterid.WithCallback(ctx, func(cluster string) {
		if !m.cluster.CompareAndSwap(nil, &cluster) && k.accepts != nil && *m.cluster.Load() != "" && *m.cluster.Load() != cluster {
			m.moved.Store(true)
		}
	})
	if m.Mirror, err = k.session.Mirror(ctx, k.pattern); err != nil {
		return nil, err
	}
	if k.accepts != nil {
		if err := k.accepts(m.State(), *m.cluster.Load()); err != nil {
			m.Close()
			return nil, err
		}
	}
	return m, nil
}

// refuses reports whether an error is no reason to try again: the flags are wrong, or the server refuses this client.
func refuses(err error) bool {
	_, usage := errors.AsType[usageError](err)
	return usage || refusal(err) != "" || errors.Is(err, natsgo.ErrPermissionViolation)
}

// follow tells news about changes of the mirror. If the mirror ends, because the server refuses it, it gets another one.
func (k *keySource) follow(ctx context.Context, m *mirror, quiet time.Duration) {
	ctx, k.cancel = context.WithCancel(ctx)
	k.mirror.Store(m)
	k.keys.Store(m.State())
	changed := make(chan struct{}, 1)
	k.wg.Go(func() {
		settle(ctx, changed, quiet, func() {
			m := k.mirror.Load()
			if s := m.state(); s != nil {
				k.keys.Store(s)
				wake(k.news)
			} else {
				m.Close() // another one begins, if accepts does not refuse the cluster
			}
		})
	})
	k.wg.Go(func() { k.reportStale(ctx) })
	k.wg.Go(func() {
		for {
			for range m.Changes(ctx) {
				wake(changed)
			}
			why, stay, told := m.Err(), firstStay, false
			m.Close()
			for m = nil; m == nil; {
				if ctx.Err() != nil {
					return
				}
				if !errors.Is(why, fanout.ErrClosed) { // closed, because another cluster has answered
					k.say.complain(fmt.Sprintf("changes do not arrive: %v; trying again", why))
					told = true
				}
				if errors.As(why, new(keptError)) {
					stay = k.leave(ctx, stay)
				} else {
					pause(ctx, firstStay)
				}
				m, why = k.begin(ctx)
			}
			k.mirror.Store(m)
			wake(changed)
			if told {
				k.say.well()
				k.say.line("changes arrive again")
			}
		}
	})
}

// reportStale says when the keys may be out of date, and when they are current again.
func (k *keySource) reportStale(ctx context.Context) {
	tick := time.NewTicker(staleCheck)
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
			k.say.line("may be out of date: %s", stale)
		case err == nil && stale != "":
			k.say.line("up to date again, at revision %d", m.State().Revision())
			stale = ""
		}
	}
}

func (k *keySource) state() *fanout.State { return k.keys.Load() }

// cluster returns the id of the cluster that the keys are from, or an empty text if no node has named it.
func (k *keySource) cluster() string { return *k.mirror.Load().cluster.Load() }

func (k *keySource) close() {
	k.cancel()
	k.wg.Wait()
	k.mirror.Load().Close()
	k.disconnect()
}

func (k *keySource) disconnect() {
	if k.session != nil {
		k.session.close()
	}
}

// settle calls tell when nothing has changed for the time quiet, so that changes close to each other are told once. If
// changes go on, it waits mostSettles times as long at most.
func settle(ctx context.Context, changed <-chan struct{}, quiet time.Duration, tell func()) {
	for {
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
		end := time.After(mostSettles * quiet)
		for more := true; more; {
			select {
			case <-changed:
			case <-time.After(quiet):
				more = false
			case <-end:
				more = false
			case <-ctx.Done():
				return
			}
		}
		tell()
	}
}

// pause waits for a time, or until ctx ends.
func pause(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
