package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/sim/history"
	"github.com/watchcast/watchcast/sim/kernel"
)

// ledger is a prefix that is written and checked as [history.Ledger] describes.
type ledger struct {
	*history.Ledger
	prefix, pattern string
	pause           time.Duration // between an application's writes
}

// newLedger returns a ledger whose keys have more tokens in common than an event has links.
func newLedger(name string, pause time.Duration) *ledger {
	prefix := name + ".a.b.c.d."
	return &ledger{history.NewLedger(prefix + "head"), prefix, name + ".>", pause}
}

var (
	busy    = newLedger("busy", 600*time.Millisecond)
	quiet   = newLedger("quiet", 40*time.Second) // no event reveals a loss or a restore here
	ledgers = []*ledger{busy, quiet}
)

// useLedgers replaces all activities, because the others need the nodes' log.
func useLedgers() {
	nodeActivities = []func(*node.Node){busy.readInProcess, busy.mirrorInProcess, quiet.mirrorInProcess}
	appActivities = []func(*app){
		(*app).lockAcrossRestores, (*app).expireAcrossRestores, (*app).holdAcrossRestores,
		busy.mirrorBriefly, quiet.mirrorWithCache,
	}
	for _, l := range ledgers {
		appActivities = append(appActivities,
			l.write, l.list, l.mirror(l.pattern), oneEach(l.mirror, l.prefix+"*", l.prefix+">", l.Head),
			l.watch(l.pattern), oneEach(l.watch, l.Head, l.prefix+"*", l.prefix+">"), l.watchEveryChange, l.followInLoop)
		if !setup.onlyNATS {
			appActivities = append(appActivities, l.watchOverHTTP)
		}
		if !drawn.largeValues { // it reads only one chunk, and needs Watch-After
			appActivities = append(appActivities, l.subscribe)
		}
	}
}

// outcomeOf classifies the error of a write or a restore.
func outcomeOf(err error) history.Outcome {
	switch {
	case err == nil:
		return history.OK
	case errors.Is(err, nats.ErrUnknownOutcome):
		return history.Unknown
	}
	return history.Failed
}

// read checks a linearizable read of the head. It returns nil if that fails.
func (l *ledger) read(who string, get func() (value []byte, revision uint64, err error)) *history.State {
	start := time.Now()
	value, revision, err := get()
	observe(who, revision, err)
	var head *fanout.Event
	if err == nil {
		head = &fanout.Event{Op: fanout.Put, Key: l.Head, Value: value, Revision: revision}
	} else if !errors.Is(err, nats.ErrNotFound) {
		return nil
	}
	s, err := l.Find(head)
	check(who, err)
	check(who, l.Read(s, start))
	return s
}

func (l *ledger) readInProcess(n *node.Node) {
	for ; !kernel.Self().Exited(); rest(300 * time.Millisecond) {
		l.readAt(ctx, n)
	}
}

func (l *ledger) readAt(ctx context.Context, n *node.Node) *history.State {
	return l.read(n.ID()+"'s read", func() ([]byte, uint64, error) {
		e, err := n.Get(ctx, l.Head)
		return e.Value, e.Revision, err
	})
}

func (l *ledger) write(a *app) {
	who := a.name + "'s write of " + l.pattern
	for ; ; rest(l.pause) {
		parent := l.read(who, func() ([]byte, uint64, error) {
			e, err := a.client.Get(ctx, l.Head, anyReadOptions()...)
			return e.Value, e.Revision, err
		})
		if parent == nil {
			continue
		}
		w, sent := l.anyWrite(parent), time.Now()
		end := l.Send(w)
		revision, err := a.client.Batch(ctx, l.operations(w))
		observe(who, revision, err)
		check(who, end(outcomeOf(err), revision))
		if err == nil {
			a.wrote = latest(a.wrote, sent)
		}
	}
}

// anyWrite changes a few keys, of which some are rewritten constantly and some never.
func (l *ledger) anyWrite(parent *history.State) *history.Write {
	w := &history.Write{ID: newID(), Parent: parent, Changes: make(map[string][]byte)}
	keys := slices.Sorted(maps.Keys(parent.Entries))
	for range rand.N(pick(3, 3, 8)) {
		key, value := l.prefix+pick(fmt.Sprint("k", rand.N(4)), newID()), []byte(w.ID)
		if len(keys) > rand.N(30) {
			key, value = pick(keys...), nil
		} else if drawn.largeValues && rand.N(4) == 0 {
			value = fmt.Appendf(nil, "%-5000s", w.ID)
		}
		w.Changes[key] = value
	}
	w.Changes[l.Head] = []byte(w.ID)
	return w
}

func (l *ledger) operations(w *history.Write) (batch []nats.Operation) {
	for key, value := range w.Changes {
		op := nats.Operation{Key: key, Value: value, Delete: value == nil}
		if key == l.Head {
			op.IfRevision = &w.Parent.Revision
		}
		batch = append(batch, op)
	}
	return batch
}

func (l *ledger) list(a *app) {
	for ; ; rest(3 * time.Second) {
		l.listOnce(a)
	}
}

// listOnce checks a list, and returns a sequence that starts with it, or nil if it fails.
func (l *ledger) listOnce(a *app) (states *history.Sequence, position string) {
	who, start := a.name+"'s list of "+l.pattern, time.Now()
	list, entries, err := a.listAll(l.pattern, anyReadOptions()...)
	if !attempted(who, err) {
		return nil, ""
	}
	states = l.Sequence()
	check(who, states.Show(list.Revision(), slices.Values(entries)))
	check(who, l.Read(states.Last, start))
	return states, list.Position()
}
