package raftwatch

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/protocol"
)

// listener is a plain subscriber to events, resets and beacons.
type listener struct {
	cluster  *cluster
	subjects protocol.Subjects

	mu      sync.Mutex
	events  map[uint64][]string // words by revision, without repeats
	last    map[string]uint64   // last revision of each key
	resets  []protocol.Range
	beacons []protocol.Beacon
}

func (c *cluster) listen() *listener {
	c.t.Helper()
	l := &listener{cluster: c, events: make(map[uint64][]string), last: make(map[string]uint64)}
	conn := natstest.Dial(c.t, c.url)
	for subject, receive := range map[string]natsgo.MsgHandler{
		l.subjects.Events(">"): l.event,
		l.subjects.Reset():     l.reset,
		l.subjects.Beacon():    l.beacon,
	} {
		if _, err := conn.Subscribe(subject, receive); err != nil {
			c.t.Fatal(err)
		}
	}
	natstest.Flush(c.t, c.ctx, conn)
	return l
}

func (l *listener) event(m *natsgo.Msg) {
	e, err := l.subjects.DecodeEvent(m)
	if err != nil {
		l.cluster.t.Error(err)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if e.Revision > l.last[e.Key] {
		l.last[e.Key] = e.Revision
		l.events[e.Revision] = append(l.events[e.Revision], wordOf(e))
	}
}

func (l *listener) reset(m *natsgo.Msg) {
	r, err := protocol.DecodeReset(m)
	if err != nil {
		l.cluster.t.Error(err)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.resets = append(l.resets, r.Range)
}

func (l *listener) beacon(m *natsgo.Msg) {
	b, err := protocol.DecodeBeacon(m)
	if err != nil {
		l.cluster.t.Error(err)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.beacons = append(l.beacons, b)
}

// complete waits until every committed change was received or is covered by a reset. It returns the
// resets.
func (l *listener) complete() []protocol.Range {
	t := l.cluster.t
	t.Helper()
	var missing uint64
	defer func() {
		if t.Failed() {
			t.Logf("revision %d has not come; resets: %v", missing, l.resets)
		}
	}()
	wait.Eventually(t, "every change has come", func() bool {
		committed := l.cluster.history.all()
		l.mu.Lock()
		defer l.mu.Unlock()
		for revision, words := range committed {
			if !slices.Equal(l.events[revision], words) && !l.covered(revision) {
				missing = revision
				return false
			}
		}
		return true
	})
	committed := l.cluster.history.all()
	l.mu.Lock()
	defer l.mu.Unlock()
	for revision, words := range l.events {
		if !slices.Equal(words, committed[revision]) && !l.covered(revision) {
			t.Errorf("revision %d came as %v, and is %v", revision, words, committed[revision])
		}
	}
	return slices.Clone(l.resets)
}

func (l *listener) covered(revision uint64) bool {
	return slices.ContainsFunc(l.resets, func(r protocol.Range) bool { return r.From <= revision && revision <= r.To })
}

// mirror is the state that results from the updates of a self-healing client.
type mirror struct {
	cluster *cluster
	watch   *nats.Watch

	mu        sync.Mutex
	addresses map[string]string
	stale     bool
	err       error
}

func (c *cluster) client() *nats.Client {
	c.t.Helper()
	client, err := nats.NewClient(nats.ClientOptions{Conn: natstest.Dial(c.t, c.url, nats.ClientConn()...), Verify: 2 * time.Second})
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(client.Close)
	return client
}

func (c *cluster) mirror() *mirror {
	c.t.Helper()
	m := &mirror{cluster: c, addresses: make(map[string]string), stale: true}
	var err error
	if m.watch, err = c.client().Watch(context.Background(), "service.>", nats.WatchOptions{}); err != nil {
		c.t.Fatal(err)
	}
	var following sync.WaitGroup
	following.Go(m.follow)
	c.t.Cleanup(func() {
		m.watch.Stop()
		following.Wait()
	})
	return m
}

func (m *mirror) follow() {
	for u := range m.watch.Updates() {
		m.mu.Lock()
		switch u.Kind {
		case nats.Changed:
			name := u.Event.Key[len("service."):]
			if u.Event.Op == fanout.Put {
				m.addresses[name] = string(u.Event.Value)
			} else {
				delete(m.addresses, name)
			}
		case nats.Synced, nats.Fresh:
			m.stale = false
		case nats.Stale:
			m.stale = true
		}
		m.mu.Unlock()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.err = m.watch.Err()
}

// equals waits until the client has the same state as the node, and reports that it is up to date.
func (m *mirror) equals(n *node) {
	t := m.cluster.t
	t.Helper()
	wait.Eventually(t, "the client has the state", func() bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		return !m.stale && maps.Equal(m.addresses, n.services.state())
	})
}
