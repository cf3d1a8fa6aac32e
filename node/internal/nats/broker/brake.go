package broker

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/kv/sizes"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/nats/private"
)

const (
	// As in the leader's queue, a write weighs its bytes plus these.
	writeWeight     = 2 << 10
	operationWeight = 768 // for each operation in a batch

	freeWeight = 8 * writeWeight // a client with less never waits, whatever the others send
	askWeight  = 2 << 20         // of new writes, after which the node asks although nobody waits

	askPause   = 2 * time.Millisecond // before the next question, while the leader is overloaded
	askTimeout = 2 * time.Second
	warnAfter  = 200 * time.Millisecond // for which a client is slowed before it is logged

	headerSlow = "Watch-Slow" // in the leader's reply, with the alias of each slow sender
)

// window limits the weight of the unconfirmed writes, of one client and of all of a node's.
type window struct{ client, node int64 }

var (
	wideWindow   = window{8 << 20, 16 << 20} // holds what a Go client has in flight, so a long link stays busy
	narrowWindow = window{512 << 10, 1 << 20}
)

// brake keeps the backlog of a client that sends writes without waiting in that client's own socket.
// In the routes and in the leader's subscriptions, everybody's requests would wait behind it.
//
// The node counts the writes that it reads from each client, and stops reading while too many are
// unconfirmed. To confirm them, it sends the leader a question. That travels behind the writes, and
// the leader replies once it has sorted them by sender, so the rate adapts to the routes and the CPU.
// The reply narrows the window of the senders whose writes arrive faster than they commit.
//
// A request that finds its sender's lane full is rejected, but a publish would be lost. So publishes
// stay unconfirmed for as long as their lane is long.
type brake struct {
	broker *Broker
	due    chan struct{} // one slot; a question is needed

	mu                  sync.Mutex
	requests, publishes ledger
	unasked             int64           // the weight of the writes since it last reached askWeight
	slow                map[string]bool // by alias, from the last reply
	stopped             bool

	// Only run uses these.
	asked   int
	replyTo string
	replies *natsgo.Subscription
}

// ledger holds the unconfirmed writes of a node's clients, either with or without a reply subject.
type ledger struct {
	flows  map[uint64]*flow // by client ID
	weight int64
	room   sync.Cond
}

// flow is one client's part of a ledger.
type flow struct {
	sender  string // of its last write
	alias   string // of sender
	weight  int64
	covered int64 // the part that was read before the current question
	waiting bool
	since   time.Time // the start of its current wait, as far as that is not in waited
	waited  time.Duration
	logged  bool
}

// aliasOf returns what stands for a sender in the leader's replies. Clients may be able to read those,
// and must not learn each other's inboxes.
func aliasOf(sender string) string {
	sum := sha256.Sum256([]byte(sender))
	return hex.EncodeToString(sum[:8])
}

func newBrake(b *Broker) *brake {
	k := &brake{broker: b, due: make(chan struct{}, 1)}
	for _, l := range []*ledger{&k.requests, &k.publishes} {
		l.flows, l.room.L = make(map[uint64]*flow), &k.mu
	}
	return k
}

// attach makes the writes of a server's clients pass the brake.
func (k *brake) attach(s *server.Server) {
	root := strings.TrimSuffix(k.broker.options.Subjects.Request("put", "k"), "put.k")
	for o := range protocol.Writes {
		private.Intercept(s, root+o.Name()+".>", func(from private.Client, reply string, data []byte) {
			k.admit(from, reply, int64(writeWeight+len(data)))
		})
	}
	for _, subject := range []string{root + "batch", root + "batch.>"} {
		private.Intercept(s, subject, func(from private.Client, reply string, data []byte) {
			operations := min(bytes.Count(data, []byte("{")), sizes.LargeBatch) // at most; parsing would take too long
			k.admit(from, reply, int64(writeWeight+len(data)+operations*operationWeight))
		})
	}
}

// admit counts a write, and first waits until its client has room. One write may exceed a window, so
// none is too large.
func (k *brake) admit(from private.Client, reply string, weight int64) {
	l, id, sender := &k.requests, from.ID(), service.SenderOf(reply)
	if sender == service.Publishers {
		l = &k.publishes
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	f := l.flows[id]
	if f == nil {
		f = new(flow)
		l.flows[id] = f
	}
	if f.sender != sender {
		f.sender, f.alias = sender, aliasOf(sender)
	}
	if !k.hasRoom(l, f) {
		f.waiting, f.since = true, time.Now()
		k.mu.Unlock()
		from.FlushDeliveries()
		k.mu.Lock()
		for !k.hasRoom(l, f) {
			timing.Wake(k.due)
			l.room.Wait()
		}
		f.waiting = false
	}
	f.weight, l.weight, k.unasked = f.weight+weight, l.weight+weight, k.unasked+weight
	if k.unasked >= askWeight {
		timing.Wake(k.due)
	}
}

// hasRoom reports whether a client may send another write. The caller holds k.mu.
func (k *brake) hasRoom(l *ledger, f *flow) bool {
	if f.weight < freeWeight || k.stopped {
		return true
	}
	limit := wideWindow
	if k.slow[f.alias] {
		limit = narrowWindow
	}
	return f.weight < limit.client && l.weight < limit.node
}

// start subscribes to the leader's replies, and asks whenever that is due until the broker closes.
func (k *brake) start() (err error) {
	b := k.broker
	k.replyTo = b.options.Subjects.Flood() + "." + nuid.Next() + "."
	if k.replies, err = b.Service.SubscribeSync(k.replyTo + "*"); err != nil {
		return fmt.Errorf("node: subscribe to %s*: %w", k.replyTo, err)
	}
	b.tasks.Go(func() { k.run(b.alive) })
	return nil
}

// stop lets all writes pass from now on, because the server's shutdown waits for its readers.
func (k *brake) stop() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.stopped = true
	k.requests.room.Broadcast()
	k.publishes.room.Broadcast()
}

func (k *brake) run(ctx context.Context) {
	for {
		select {
		case <-k.due:
		case <-ctx.Done():
			return
		}
		for ctx.Err() == nil && k.cover() {
			load := k.ask(ctx)
			for _, id := range k.confirm(load) {
				for _, c := range listConnections(k.broker, server.ConnzOptions{CID: id}) {
					k.broker.log.Warn("slowing down a client that sends writes faster than the cluster commits them", "client", c.Name, "address", addressOf(c))
				}
			}
			if load.HoldPublishes || len(load.Slow) > 0 {
				timing.Sleep(ctx, askPause)
			}
		}
	}
}

// cover notes which writes the next question follows. It returns false if none is needed.
func (k *brake) cover() (needed bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.unasked >= askWeight {
		k.unasked, needed = 0, true
	}
	for _, l := range []*ledger{&k.requests, &k.publishes} {
		for _, f := range l.flows {
			f.covered = f.weight
			needed = needed || f.waiting && !k.hasRoom(l, f)
		}
	}
	return needed
}

// confirm applies the leader's reply, and returns the clients to log as slowed.
func (k *brake) confirm(load service.Load) (slowed []uint64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.slow = make(map[string]bool, len(load.Slow))
	for _, alias := range load.Slow {
		k.slow[alias] = true
	}
	k.requests.release()
	if !load.HoldPublishes {
		k.publishes.release()
	}
	return slices.Concat(k.requests.newlySlowed(), k.publishes.newlySlowed())
}

// release forgets the writes that the last question has followed, and the clients that have sent none.
func (l *ledger) release() {
	for id, f := range l.flows {
		if f.weight == 0 && !f.waiting {
			delete(l.flows, id)
		}
		f.weight, l.weight = f.weight-f.covered, l.weight-f.covered
	}
	l.room.Broadcast()
}

// newlySlowed returns each client once, when it has had to wait for warnAfter in total.
func (l *ledger) newlySlowed() (ids []uint64) {
	for id, f := range l.flows {
		if !f.waiting || f.logged {
			continue
		}
		now := time.Now()
		f.waited, f.since = f.waited+now.Sub(f.since), now
		if f.waited > warnAfter {
			f.logged = true
			ids = append(ids, id)
		}
	}
	return ids
}

// ask returns the leader's load, with aliases for the senders, once the leader has sorted all that this
// node has read. If no leader replies, the load is empty, because holding the clients would keep them
// from moving to another node.
func (k *brake) ask(ctx context.Context) service.Load {
	b := k.broker
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	k.asked++
	subject, replyTo := b.questionSubject(), k.replyTo+strconv.Itoa(k.asked)
	if !b.Interest()(subject) || b.Publisher.PublishRequest(subject, replyTo, nil) != nil {
		return service.Load{}
	}
	for {
		m, err := k.replies.NextMsgWithContext(ctx)
		if err != nil {
			return service.Load{}
		}
		if m.Subject == replyTo {
			return service.Load{HoldPublishes: string(m.Data) == "true", Slow: m.Header[headerSlow]}
		}
	}
}

func (b *Broker) questionSubject() string { return b.options.Subjects.Flood() + ".ask" }

// ReportFloods is the leader's side of the brake, and runs until ctx ends. It replies to the nodes'
// questions with the result of load, which is [service.Service.Load]. It also announces a flood
// whenever flooded is signalled, because a member of 0.21 asks only then.
func (b *Broker) ReportFloods(ctx context.Context, flooded <-chan struct{}, load func(context.Context) service.Load) {
	if b.Server() == nil {
		return
	}
	questions, err := b.Service.Subscribe(b.questionSubject(), func(m *natsgo.Msg) {
		l := load(ctx)
		reply := &natsgo.Msg{Subject: m.Reply, Header: natsgo.Header{}, Data: strconv.AppendBool(nil, l.HoldPublishes)}
		for _, sender := range l.Slow {
			reply.Header.Add(headerSlow, aliasOf(sender))
		}
		b.Publisher.PublishMsg(reply) // the node times out after an error
	})
	if err != nil {
		return // the connection is closed, which stops the node
	}
	defer questions.Drain() // a node holds its clients until it has the reply
	for {
		select {
		case <-flooded:
			b.Publisher.Publish(b.options.Subjects.Flood(), nil) // it is repeated for as long as the flood lasts
		case <-ctx.Done():
			return
		}
	}
}
