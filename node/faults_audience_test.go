package node

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fanout/fanouttest"
	"github.com/watchcast/watchcast/nats"
)

// audience is a set of watchers at one node: one in its process, and several that are clients of its
// broker.
type audience struct {
	t    *testing.T
	node *Node
	gone bool // its node was killed

	conn   *natsgo.Conn // connection of the plain subscriber
	plain  *stream
	state  *mirror // a self-healing watch, with verification
	once   *mirror // a self-healing watch without verification, of keys that change only once
	raw    *mirror
	crowd  *crowd
	within *localWatcher
}

// listen starts an audience at a node. Its clients reach the broker through a link.
func listen(t *testing.T, n *Node, k *link) *audience {
	t.Helper()
	a := &audience{t: t, node: n, conn: linkConn(t, k)}
	a.plain = subscribe(t, a.conn, ">")
	others := linkConn(t, k)
	often := clientOn(t, others, func(o *nats.ClientOptions) { o.Verify = 2 * time.Second })
	a.state = mirrorOf(t, often, ">", nats.WatchOptions{})
	a.raw = mirrorOf(t, often, "k.>", nats.WatchOptions{Raw: true})
	a.once = mirrorOf(t, clientOn(t, others, noVerify), "once.>", nats.WatchOptions{})
	a.crowd = crowdAt(t, often, *crowdSize/3)
	a.within = insideOf(t, n)
	return a
}

// linkConn connects through a link, and does not learn other servers.
func linkConn(t *testing.T, k *link) *natsgo.Conn {
	t.Helper()
	return connect(t, k.url(), append(nats.ClientConn(), natsgo.IgnoreDiscoveredServers())...)
}

func (a *audience) begun() {
	a.t.Helper()
	for _, m := range []*mirror{a.state, a.once, a.raw} {
		eventually(a.t, "a watch at "+a.node.ID()+" has begun", func() bool { return m.told(nats.Synced) == 1 })
	}
}

// got waits until the raw watches have received the last event, and the others the state that it
// belongs to.
func (a *audience) got(last uint64, want map[string]string) {
	a.t.Helper()
	if a.gone {
		return
	}
	a.plain.seen(last)
	eventually(a.t, "the watcher in "+a.node.ID()+" has the last event", func() bool { return a.within.reached(last) })
	a.state.equals("at "+a.node.ID(), want)
	a.crowd.got("at "+a.node.ID(), want)
	once := make(map[string]string)
	filter := filterOf(a.t, "once.>")
	for key, value := range want {
		if filter.Match(key) {
			once[key] = value
		}
	}
	a.once.equals("at "+a.node.ID()+", of keys that change once", once)
}

// check compares what each watcher received with what was committed. Everything after start and up to
// last must be there.
func (a *audience) check(log *fanouttest.Log, start, last uint64) {
	a.t.Helper()
	a.within.check(log, last, a.gone)
	if a.gone {
		return
	}
	a.state.receiver(log, "state", ">").Check(a.t, last)
	a.once.receiver(log, "once", "once.>").Check(a.t, last)
	a.raw.rawReceiver(log, "raw", "k.>", last).Check(a.t, last)

	// A subscriber that stayed connected was told its losses.
	option := fanouttest.AtLeastOnce()
	if n := a.conn.Stats().Reconnects; n > 0 {
		a.t.Logf("the subscriber at %s has connected again %d times", a.node.ID(), n)
		option = fanouttest.Unmarked()
	}
	a.plain.receiver(log, "subscriber at "+a.node.ID(), ">", start, last, option).Check(a.t, last)
}

func filterOf(t *testing.T, pattern string) fanout.Filter {
	t.Helper()
	f, err := fanout.PatternFilter(pattern)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// receiver returns what a plain subscriber received.
func (s *stream) receiver(log *fanouttest.Log, name, pattern string, start, last uint64, option fanouttest.ReceiverOption) *fanouttest.Receiver {
	s.t.Helper()
	filter := filterOf(s.t, pattern)
	r := log.Receiver(name, filter, start, option)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.events {
		r.Receive(e)
	}
	for _, l := range s.resets {
		r.Receive(&fanout.Event{Op: fanout.Lagged, PrevRevision: l.From, Revision: l.To})
	}
	r.Read(last, log.State(last, filter))
	return r
}

// reached reports whether the watch has returned a change at this revision or later.
func (m *mirror) reached(revision uint64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.ContainsFunc(m.all, func(u nats.Update) bool { return u.Kind == nats.Changed && u.Event.Revision == revision })
}

// receiver returns what a self-healing watch returned.
func (m *mirror) receiver(log *fanouttest.Log, name, pattern string) *fanouttest.Receiver {
	m.t.Helper()
	r := log.Receiver(name, filterOf(m.t, pattern), 0, fanouttest.Healing())
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, u := range m.all {
		switch {
		case u.Kind == nats.Changed && u.Asked:
			r.Answer(u.Event)
		case u.Kind == nats.Changed:
			r.Receive(u.Event)
		case u.Kind == nats.Synced || u.Kind == nats.Fresh:
			r.Receive(&fanout.Event{Op: fanout.Progress, Revision: u.Revision})
		}
	}
	return r
}

// rawReceiver returns what a raw watch returned. The watch may report losses for several reasons, but
// the check accepts only those that the next event of the key also reported.
func (m *mirror) rawReceiver(log *fanouttest.Log, name, pattern string, last uint64) *fanouttest.Receiver {
	m.t.Helper()
	m.mu.Lock()
	defer m.mu.Unlock()
	i := slices.IndexFunc(m.all, func(u nats.Update) bool { return u.Kind == nats.Synced })
	filter := filterOf(m.t, pattern)
	r := log.Receiver(name, filter, m.all[i].Revision, fanouttest.AtLeastOnce())
	for _, u := range m.all {
		switch {
		case u.Kind == nats.Changed:
			r.Receive(u.Event)
		case u.Kind == nats.Lost && u.Key != "":
			r.Receive(&fanout.Event{Op: fanout.Lagged, Key: u.Key, PrevRevision: u.Range.From, Revision: u.Range.To})
		}
	}
	r.Read(last, log.State(last, filter))
	return r
}

// localWatcher is an in-process watcher that was registered before the first change.
type localWatcher struct {
	t    *testing.T
	node *Node

	mu     sync.Mutex
	events []*fanout.Event
}

func insideOf(t *testing.T, n *Node) *localWatcher {
	t.Helper()
	i := &localWatcher{t: t, node: n}
	w := watch(t, n, ">", fanout.FromRevision(1), fanout.WithBuffer(fanout.MaxBuffer))
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			e, err := w.Next(ctx)
			if err != nil {
				return
			}
			i.mu.Lock()
			i.events = append(i.events, e)
			i.mu.Unlock()
		}
	})
	t.Cleanup(func() { cancel(); wg.Wait() })
	return i
}

func (i *localWatcher) all() []*fanout.Event {
	i.mu.Lock()
	defer i.mu.Unlock()
	return slices.Clone(i.events)
}

func (i *localWatcher) reached(revision uint64) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return len(i.events) > 0 && i.events[len(i.events)-1].Revision >= revision
}

// check compares what the watcher received with what was committed. For a killed node it checks only
// what had arrived.
func (i *localWatcher) check(log *fanouttest.Log, last uint64, gone bool) {
	i.t.Helper()
	r := log.Receiver("within "+i.node.ID(), filterOf(i.t, ">"), 0)
	for _, e := range i.all() {
		r.Receive(e)
	}
	if gone {
		last = r.Through()
	}
	r.Check(i.t, last)
}
