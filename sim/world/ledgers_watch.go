package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"path/filepath"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/sim/history"
)

// missingFrom returns [watcher.missing] for a copy of the keys that match a pattern.
func (l *ledger) missingFrom(pattern string, keys keySet) func() *history.Change {
	return l.Missing(pattern == l.Head, func() iter.Seq[*fanout.Event] { return maps.Values(keys) })
}

// show checks the keys that a consumer of a pattern has at a revision.
func (l *ledger) show(states *history.Sequence, pattern string, revision uint64, entries iter.Seq[*fanout.Event]) error {
	if pattern == l.Head {
		for head := range entries {
			s, err := l.Find(head)
			if err != nil {
				return err
			}
			return states.Show(revision, maps.Values(s.Entries))
		}
	}
	return states.Show(revision, entries)
}

// mirror returns an activity that mirrors all of the ledger's keys, or only the head.
func (l *ledger) mirror(pattern string) func(*app) {
	return func(a *app) {
		l.checkMirror(a.name+"'s mirror of "+pattern, pattern, must(a.client.Mirror(ctx, pattern)), &mirrorLimit)
	}
}

func (l *ledger) mirrorWithCache(a *app) {
	o := nats.MirrorOptions{Cache: filepath.Join(a.name, "keys")}
	m := must(nats.OpenMirror(ctx, a.client, l.pattern, func(*fanout.State) error { return nil }, o))
	l.checkMirror(a.name+"'s cached mirror", l.pattern, m.Mirror, &mirrorLimit)
}

func (l *ledger) mirrorInProcess(n *node.Node) {
	if m := awaitMirror(n, l.pattern); m != nil {
		l.checkMirror(n.ID()+"'s mirror of "+l.pattern, l.pattern, m, &promised.inProcess)
	}
}

// mirrorBriefly keeps starting new mirrors, so that some start in the middle of a fault.
func (l *ledger) mirrorBriefly(a *app) {
	for ; ; rest(time.Second) {
		go func() {
			ctx, cancel := context.WithTimeout(ctx, 6*time.Second)
			defer cancel()
			if m, err := a.client.Mirror(ctx, l.pattern); err == nil {
				defer m.Close()
				l.checkStates(ctx, a.name+"'s new mirror", l.pattern, m)
			}
		}()
	}
}

func (l *ledger) checkMirror(who, pattern string, m *fanout.Mirror, lag *limit) {
	missing := l.Missing(pattern == l.Head, func() iter.Seq[*fanout.Event] { return m.State().All() })
	monitor(watcher{name: who, pattern: pattern, limit: lag, missing: missing, stale: m.Stale})
	l.checkStates(ctx, who, pattern, m)
}

// checkStates checks each state of a mirror, until ctx ends or the mirror closes.
func (l *ledger) checkStates(ctx context.Context, who, pattern string, m *fanout.Mirror) {
	states := l.Sequence()
	for state := range statesOf(ctx, who, m) {
		observe(who, state.Revision(), state.Len())
		check(who, l.show(states, pattern, state.Revision(), state.All()))
	}
}

// watch returns an activity that keeps a copy of all keys, or of the head, with a self-healing
// watch.
func (l *ledger) watch(pattern string) func(*app) {
	return func(a *app) {
		stale, keys, o := errStarting, make(keySet), watchOptions()
		who := fmt.Sprintf("%s's watch of %s (backlog %d, %d bytes)", a.name, pattern, o.MaxPending, o.MaxPendingBytes)
		monitor(watcher{name: who, pattern: pattern, limit: &watchLimit, missing: l.missingFrom(pattern, keys), stale: func() error { return stale }})
		states := l.Sequence()
		follow(who, must(a.client.Watch(ctx, pattern, o)), &stale, keys.receive, func(revision uint64) error {
			return l.show(states, pattern, revision, maps.Values(keys))
		})
		check(who, history.Complete.Errorf("the watch has ended: %v", stale))
	}
}

// watchEveryChange must get each state right after its parent, so it cannot pass a restore that has
// changed anything.
func (l *ledger) watchEveryChange(a *app) {
	stale, keys, o := errStarting, make(keySet), watchOptions()
	who := fmt.Sprintf("%s's WatchFrom of %s (backlog %d, %d bytes)", a.name, l.pattern, o.MaxPending, o.MaxPendingBytes)
	monitor(watcher{name: who, pattern: l.pattern, limit: &watchLimit, missing: l.missingFrom(l.pattern, keys), stale: func() error { return stale }})
	for ; ; time.Sleep(time.Second) {
		states, position := l.listOnce(a)
		if states == nil {
			continue
		}
		w, err := a.client.WatchFrom(ctx, l.pattern, position, o)
		if err != nil {
			continue
		}
		keys.replace(states.Last.Entries)
		follow(who, w, &stale, keys.receive, func(revision uint64) error {
			return showNext(states, revision, keys)
		})
		if !errors.Is(stale, nats.ErrGone) {
			check(who, history.Complete.Errorf("the watch has ended: %v", stale))
		}
	}
}

// showNext checks that keys are the last state that was shown, or its child.
func showNext(states *history.Sequence, revision uint64, keys keySet) error {
	parent := states.Last
	err := states.Show(revision, maps.Values(keys))
	if err == nil && states.Last != parent && (states.Last.Write == nil || states.Last.Write.Parent != parent) {
		return history.Complete.Errorf("got %v right after %v", states.Last, parent)
	}
	return err
}

func (l *ledger) subscribe(a *app) {
	s := &subscriber{name: a.name + "'s plain subscriber of " + l.pattern, pattern: l.pattern, keys: make(keySet), show: l.Sequence().Show}
	s.run(a, l.missingFrom(l.pattern, s.keys))
}

// httpCopy keeps a ledger's keys with an HTTP watch that has initial values.
type httpCopy struct {
	ledger   *ledger
	name, id string
	keys     keySet // at that ID
	stale    error
}

func (l *ledger) watchOverHTTP(a *app) {
	c := &httpCopy{ledger: l, name: a.name + "'s HTTP watch of " + l.pattern, keys: make(keySet), stale: errStarting}
	monitor(watcher{name: c.name, pattern: l.pattern, limit: &promised.http, missing: l.missingFrom(l.pattern, c.keys), stale: func() error { return c.stale }})
	for i := a.index; ; i++ {
		c.stale = c.follow(members[i%len(members)])
		observe(c.name, c.stale)
		rest(500 * time.Millisecond)
	}
}

// follow reads from one node until it is time to switch, and returns why.
func (c *httpCopy) follow(m *member) error {
	resumed, states, keys, synced := c.id, c.ledger.Sequence(), make(keySet), c.id != ""
	if synced {
		keys.replace(c.keys)
	}
	return m.watch("initial&match="+c.ledger.pattern, c.id, func(field, text string) error {
		switch {
		case field == "event" && text == "lost":
			c.id = ""
			return errMustRead
		case field == "event" && text == "reset":
			c.id, c.stale, synced = "", errMustRead, false
			clear(keys)
		case field == "event" && text == "synced":
			synced = true
		case field == "data":
			if e := decodeChange(text); e != nil {
				keys.apply(e)
			}
		case field == "id" && synced:
			if err := states.Show(revisionOfID(text), maps.Values(keys)); err != nil {
				check(c.name, fmt.Errorf("%w (ID %s from %s, resumed at %q)", err, text, m.name, resumed))
			}
			c.id, c.stale = text, nil
			c.keys.replace(keys)
		}
		return nil
	})
}
