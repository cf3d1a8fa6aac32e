package test

import (
	"context"
	"fmt"
	"math"
	"sync"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// rawWatcher is a raw watch through one NATS server.
type rawWatcher struct {
	t      *testing.T
	name   string
	client *nats.Client
	conn   *natsgo.Conn
	watch  *nats.Watch
	over   chan struct{}

	mu     sync.Mutex
	from   uint64 // revision from which it must receive every event; 0: not known yet
	last   uint64 // highest revision that it has received
	seen   map[change]string
	resets []nats.Range
	breaks int       // how often the watch has reported that its connection was interrupted
	missed uint64    // because of that, it may have missed changes up to this revision; MaxUint64 until the next event
	when   time.Time // time of the last event
}

// awaitAllEvents waits until a node acknowledges that its NATS server receives every event. At that
// moment, it disconnects the subscribers that came earlier. There must have been an event, or no
// acknowledgement shows it.
func awaitAllEvents(t *testing.T, node, url string) {
	t.Helper()
	conn := clitest.ConnectSoon(t, url, natsgo.IgnoreDiscoveredServers())
	defer conn.Close()
	acks, err := conn.SubscribeSync(protocol.Subjects{}.Ack())
	if err != nil {
		t.Fatal(err)
	}
	for ctx := wait.Bounded(t); ; {
		m, err := acks.NextMsgWithContext(ctx)
		if err != nil {
			t.Fatalf("%s did not acknowledge any event: %v", node, err)
		}
		if ack, err := protocol.DecodeAck(m); err == nil && ack.Node == node && ack.Received > 0 {
			return
		}
	}
}

// startRawWatcher subscribes on the NATS server of the node with this name, and returns once events
// arrive.
func startRawWatcher(t *testing.T, name, url string, writer *nats.Client) *rawWatcher {
	t.Helper()
	awaitAllEvents(t, name, url)
	conn := clitest.ConnectSoon(t, url, natsgo.IgnoreDiscoveredServers(), natsgo.MaxReconnects(-1), natsgo.ReconnectWait(10*time.Millisecond), natsgo.ReconnectJitter(0, 0))
	client, err := nats.NewClient(nats.ClientOptions{Conn: conn})
	if err != nil {
		t.Fatal(err)
	}
	p := &rawWatcher{t: t, name: name, conn: conn, client: client, seen: make(map[change]string), over: make(chan struct{})}
	if p.watch, err = client.Watch(context.Background(), ">", nats.WatchOptions{Raw: true, MaxPending: 1 << 20, MaxPendingBytes: 1 << 30}); err != nil {
		t.Fatal(err)
	}
	go p.run()
	t.Cleanup(func() {
		p.watch.Stop()
		wait.Receive(t, "the stopped watch ends", p.over)
		p.client.Close()
	})
	for ctx := wait.Bounded(t); ; {
		if _, err := writer.Put(ctx, "hello."+name, []byte("x")); err != nil {
			t.Fatal(err)
		}
		p.mu.Lock()
		heard := p.last > 0
		p.from = p.last
		p.mu.Unlock()
		if heard {
			return p
		}
	}
}

func (p *rawWatcher) run() {
	defer close(p.over)
	for u := range p.watch.Updates() {
		p.mu.Lock()
		switch {
		case u.Kind == nats.Changed:
			e := u.Event
			p.seen[change{e.Key, e.Revision}] = string(e.Value)
			if p.missed == math.MaxUint64 && e.Revision > p.last {
				p.missed = e.Revision
			}
			p.last = max(p.last, e.Revision)
			p.when = time.Now()
		case u.Kind == nats.Lost && u.Key == "" && u.Range.From > 0:
			p.resets = append(p.resets, u.Range)
		case u.Kind == nats.Lost && u.Key == "":
			p.breaks++
			p.missed = math.MaxUint64
		case u.Kind == nats.Lost && u.Key != "" && p.conn.IsConnected() && u.Range.From > p.missed:
			p.t.Errorf("%s: a loss was reported: %+v", p.name, u)
		}
		p.mu.Unlock()
	}
}

// until waits for an event at this revision or later, and returns when the last event arrived.
func (p *rawWatcher) until(revision uint64) (when time.Time) {
	p.t.Helper()
	wait.Eventually(p.t, fmt.Sprintf("%s receives revision %d", p.name, revision), func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		when = p.when
		return p.last >= revision
	})
	return when
}

// tally counts what plain subscribers have received.
type tally struct{ Changes, Repeats, Ranges, Breaks int }

func (t *tally) add(more tally) {
	t.Changes += more.Changes
	t.Repeats += more.Repeats
	t.Ranges += more.Ranges
	t.Breaks += more.Breaks
}

// end stops the watch, and checks that it received every acknowledged change or a report that it
// may have missed it.
func (p *rawWatcher) end(l *ledger) tally {
	p.t.Helper()
	p.watch.Stop()
	wait.Receive(p.t, "the stopped watch ends", p.over)
	p.client.Close()
	p.conn.Close()
	l.mu.Lock()
	defer l.mu.Unlock()
	missed, told := 0, 0
	for c, value := range l.changes {
		if c.revision <= p.from || c.revision >= p.last { // the last event may be part of a batch
			continue
		}
		if got, ok := p.seen[c]; ok && got == value {
			continue
		}
		excused := c.revision <= p.missed
		for _, r := range p.resets {
			excused = excused || r.From <= c.revision && c.revision <= r.To
		}
		if excused {
			told++
		} else {
			missed++
			if missed < 5 {
				p.t.Errorf("%s, between revisions %d and %d, silently missed %v; interruptions %d, up to %d, resets %v", p.name, p.from, p.last, c, p.breaks, p.missed, p.resets)
			}
		}
	}
	if told > len(p.seen)/5 {
		p.t.Errorf("%s received %d changes, and %d more were only reported as lost; want at most a fifth of that. Resets: %v", p.name, len(p.seen), told, p.resets)
	}
	return tally{len(p.seen), int(p.watch.Stats().Repeats), len(p.resets), p.breaks}
}

// healingWatcher is a self-healing watch, with the state that results from its updates.
type healingWatcher struct {
	name   string
	watch  *nats.Watch
	over   chan struct{}
	mu     sync.Mutex
	values map[string]string
}

func startHealingWatcher(t *testing.T, name, urls string) *healingWatcher {
	t.Helper()
	conn := natstest.Connect(t, urls, append(nats.ClientConn(), natsgo.DontRandomize())...)
	client, err := nats.NewClient(nats.ClientOptions{Conn: conn})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	h := &healingWatcher{name: name, values: make(map[string]string), over: make(chan struct{})}
	if h.watch, err = client.Watch(context.Background(), ">", nats.WatchOptions{MaxKeys: 1 << 24}); err != nil {
		t.Fatal(err)
	}
	go func() {
		defer close(h.over)
		revisions := make(map[string]uint64)
		for u := range h.watch.Updates() {
			if u.Kind != nats.Changed {
				continue
			}
			h.mu.Lock()
			e := u.Event
			if e.Revision <= revisions[e.Key] {
				t.Errorf("%s: %s of %s at revision %d arrived out of order, after %d", name, e.Op, e.Key, e.Revision, revisions[e.Key])
			}
			revisions[e.Key] = e.Revision
			if e.Op == fanout.Put {
				h.values[e.Key] = string(e.Value)
			} else {
				delete(h.values, e.Key)
			}
			h.mu.Unlock()
		}
	}()
	return h
}
