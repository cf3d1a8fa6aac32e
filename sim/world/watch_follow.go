package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/sim/history"
)

const followWait, followTimeout = 5 * time.Second, 10 * time.Second

// followLoop keeps a copy of the keys with nats.go alone, by repeating the follow request of
// docs/guide/watching.md.
type followLoop struct {
	name, pattern string
	withPrev      bool

	// These check what it receives.
	started func(revision uint64) error // the first whole state after a reset
	arrives func(*fanout.Event) error   // each later change, before keys include it
	reached func(revision uint64) error // each whole state

	keys     keySet
	server   string // the node that its last request was sent to
	position string
	revision uint64        // of the last change or whole state
	listing  bool          // no whole state has followed the last reset
	was      *fanout.Event // the previous value for the next entry
	stale    error
}

func newFollowLoop(a *app, pattern string) *followLoop {
	return &followLoop{name: a.name + "'s follow loop of " + pattern, pattern: pattern, withPrev: a.index > 0, keys: make(keySet), stale: errStarting}
}

// followInLoop returns an activity whose loop must get every change once and in order, until a
// reset.
func followInLoop(pattern string) func(*app) {
	return func(a *app) {
		f, stream, states := newFollowLoop(a, pattern), applied.Resumable(pattern, 0), applied.States(pattern, history.Mirrored)
		f.started = func(revision uint64) error {
			stream.Restart(revision)
			return nil
		}
		f.arrives = func(e *fanout.Event) error {
			awaitRecordOf(e)
			return stream.Receive(e)
		}
		f.reached = func(revision uint64) error {
			awaitRecording()
			return cmp.Or(stream.Through(revision), states.Show(revision, maps.Values(f.keys)))
		}
		f.run(a, stream.Missing)
	}
}

// followInLoop must get each state right after its parent, so only a reset takes it past a restore
// that has changed anything.
func (l *ledger) followInLoop(a *app) {
	f, states := newFollowLoop(a, l.pattern), l.Sequence()
	f.started = func(revision uint64) error { return states.Show(revision, maps.Values(f.keys)) }
	f.reached = func(revision uint64) error { return showNext(states, revision, f.keys) }
	f.arrives = func(e *fanout.Event) error {
		if e.Revision == f.revision {
			return nil
		}
		return f.reached(f.revision)
	}
	f.run(a, l.missingFrom(l.pattern, f.keys))
}

// run sends requests forever. One application's go to any node, and the others' to the leader.
func (f *followLoop) run(a *app, missing func() *history.Change) {
	conn := must(natsgo.Connect(natsURLs(a.index), natsgo.DontRandomize(),
		natsgo.PingInterval(5*time.Second), natsgo.MaxReconnects(-1), natsgo.ReconnectBufSize(-1)))
	f.monitor(missing)
	subject := [...]string{"kv.since", "kv.stale.since", "kv.since"}[a.index]
	for pause := time.Duration(0); ; time.Sleep(pause) {
		header := natsgo.Header{"Kv-Follow": {followWait.String()}, "Kv-Position": {f.position}}
		if f.withPrev {
			header.Set("Kv-Prev", "true")
		}
		reply, err := f.request(conn, &natsgo.Msg{Subject: subject, Header: header, Data: []byte(f.pattern)})
		observe(f.name, err)
		if err != nil {
			f.stale, pause = err, min(max(pause*3/2, 50*time.Millisecond), time.Second)
			continue
		}
		if err := f.handle(reply); err != nil {
			check(f.name, fmt.Errorf("%w (in the reply to position %q)", err, header.Get("Kv-Position")))
		}
		pause = 0
	}
}

// request gives up at a disconnect, which loses the reply.
func (f *followLoop) request(conn *natsgo.Conn, m *natsgo.Msg) (*natsgo.Msg, error) {
	ctx, cancel := context.WithTimeout(ctx, followTimeout)
	defer cancel()
	conn.SetDisconnectErrHandler(func(*natsgo.Conn, error) { cancel() })
	f.server = conn.ConnectedServerName()
	reply, err := conn.RequestMsgWithContext(ctx, m)
	if err != nil {
		return nil, err
	}
	return reply, protocol.AnswerError(reply)
}

// monitor checks that the loop hears of each change, or gets an error: always within its timeout, and
// sooner if its own node can reply for the others.
func (f *followLoop) monitor(missing func() *history.Change) {
	w := watcher{name: f.name, pattern: f.pattern, limit: &followLimit, missing: missing, stale: func() error { return f.stale }}
	monitor(w)
	w.limit, w.missing = &promised.follow, func() *history.Change {
		if slices.ContainsFunc(members, f.isSilencedAt) {
			return nil
		}
		return missing()
	}
	monitor(w)
}

// isSilencedAt reports whether m is the loop's own node, and may have left it to its timeout.
func (f *followLoop) isSilencedAt(m *member) bool {
	return m.name == f.server && (m.silences > 0 || time.Since(m.silentUntil) < followLimit.most)
}

func (f *followLoop) handle(reply *natsgo.Msg) error {
	if reply.Header.Get("Watch-Reset") == "true" {
		if promised.replays && f.position != "" {
			return history.Complete.Errorf("got a reset, although the ring should reach back that far")
		}
		clear(f.keys)
		f.listing, f.was, f.stale = true, nil, errMustRead
	}
	for data := reply.Data; len(data) > 0; {
		var op, ignored string
		var size int
		var e fanout.Event
		line, rest, _ := bytes.Cut(data, []byte("\n"))
		must(fmt.Sscan(string(line), &op, &e.Revision, &ignored, &ignored, &size, &e.Key))
		e.Value, data = bytes.Clone(rest[:size]), rest[size+1:]
		observe(op, e.Key, e.Revision)
		if op == "was" { // these keys are never purged, so there is no entry "purged"
			f.was = &e
			continue
		}
		e.Op, _ = fanout.ParseOp(op)
		if err := f.receive(&e); err != nil {
			return err
		}
	}
	f.position = reply.Header.Get("Watch-Position")
	if reply.Header.Get("Kv-Last") != "true" {
		return nil
	}
	f.revision = must(clusterid.ParsePosition(f.position)).Revision
	var err error
	if f.listing {
		err = f.started(f.revision)
	}
	f.listing, f.stale = false, nil
	return cmp.Or(err, f.reached(f.revision))
}

func (f *followLoop) receive(e *fanout.Event) error {
	old, was := f.keys[e.Key], f.was
	f.was = nil
	if wantsPrev := f.withPrev && old != nil; wantsPrev != (was != nil) || wantsPrev && (was.Key != e.Key || !bytes.Equal(was.Value, old.Value)) {
		return history.Complete.Errorf("got %v with the previous value %v, but had %v", e, was, old)
	}
	var err error
	if !f.listing {
		err = f.arrives(e)
	}
	f.keys.apply(e)
	f.revision = e.Revision
	return err
}
