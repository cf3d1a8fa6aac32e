package broker

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/watchcast/watchcast/internal/base/timing"
)

const (
	// A client counts as flooding if, during sampleTime, it sends over twice as many messages as it
	// receives, and at least minFlood. For that, every bytesPerMessage count as another message.
	sampleTime      = 10 * time.Millisecond
	minFlood        = 20
	bytesPerMessage = 2 << 10
	searchPause     = 50 * time.Millisecond  // at least, between two searches for such clients
	warnAfter       = 200 * time.Millisecond // by when a client that only awaits replies has them

	readTime    = 500 * time.Microsecond // for which the server reads from one, between two questions
	askPause    = 2 * time.Millisecond   // before the next question, while the leader is behind
	askTimeout  = 2 * time.Second
	releaseTime = time.Second            // without a backlog, after which the client is left alone
	maxHold     = 100 * time.Millisecond // of a socket, because closing it waits for that
)

// brake keeps the backlog of a client that publishes writes without waiting in that client's own
// socket. In the routes and in the leader's subscriptions, everybody's requests would wait behind it.
//
// A publish does not say who sent it. So when the leader announces a flood, each node looks for its
// clients that send much more than they receive, and reads from them in short slices. After each
// slice it asks the leader whether that has caught up. The question travels behind the slice, so the
// rate adapts to the routes, the CPU and the disks.
//
// A client that awaits its replies looks the same until they arrive. It therefore also gets its next
// slice once it has them, or another client's flood could stop it entirely.
type brake struct {
	broker *Broker
	slowed sync.Map // the IDs of the clients that have a goroutine

	asking  sync.Mutex
	asked   int
	replyTo string
	replies *natsgo.Subscription
}

// ReportFloods is the leader's side of the brake, and runs until ctx ends. It announces a flood
// whenever flooded is signalled, and answers the nodes' questions with isBehind.
func (b *Broker) ReportFloods(ctx context.Context, flooded <-chan struct{}, isBehind func() bool) {
	if b.Server() == nil {
		return
	}
	subject := b.options.Subjects.Flood()
	questions, err := b.Service.Subscribe(subject+".ask", func(m *natsgo.Msg) {
		b.Publisher.Publish(m.Reply, strconv.AppendBool(nil, isBehind())) // the node times out after an error
	})
	if err != nil {
		return // the connection is closed, which stops the node
	}
	defer questions.Unsubscribe()
	for {
		select {
		case <-flooded:
			b.Publisher.Publish(subject, nil) // it is repeated for as long as the flood lasts
		case <-ctx.Done():
			return
		}
	}
}

func (b *Broker) startBrake() (err error) {
	subject, announced := b.options.Subjects.Flood(), make(chan struct{}, 1)
	k := &brake{broker: b, replyTo: subject + "." + nuid.Next() + "."}
	if k.replies, err = b.Service.SubscribeSync(k.replyTo + "*"); err == nil {
		_, err = b.Service.Subscribe(subject, func(*natsgo.Msg) { timing.Wake(announced) })
	}
	if err != nil {
		return fmt.Errorf("node: subscribe to %s: %w", subject, err)
	}
	b.tasks.Go(func() {
		for {
			select {
			case <-announced:
				k.search(b.alive)
			case <-b.alive.Done():
				return
			}
		}
	})
	return nil
}

// traffic counts the messages that a client has sent and received.
type traffic struct{ sent, received int64 }

func (t traffic) since(before traffic) traffic {
	return traffic{t.sent - before.sent, t.received - before.received}
}

func (t traffic) isOneSided() bool { return t.sent > 2*t.received }

// trafficOf returns the totals of a client, or zeros if it is gone.
//
// WORKAROUND(nats-io/nats-server): remove when Connz describes one client without copying the list of
// all. TestBrakeHoldsAClientUntilItHasReplies pins the fields.
func (k *brake) trafficOf(id uint64) traffic {
	client := natsServer(k.broker).GetClient(id)
	mu, sent, received := privateField[sync.RWMutex](client, "mu"), privateField[int64](client, "inMsgs"), privateField[int64](client, "outMsgs")
	if mu == nil || sent == nil || received == nil {
		return traffic{}
	}
	mu.RLock()
	defer mu.RUnlock()
	return traffic{atomic.LoadInt64(sent), *received}
}

// search slows down the clients that are flooding.
func (k *brake) search(ctx context.Context) {
	const perClient = 200 * time.Microsecond // listing one takes a few
	before := make(map[uint64]*server.ConnInfo)
	for _, c := range listConnections(k.broker, server.ConnzOptions{}) {
		before[c.Cid] = c
	}
	timing.Sleep(ctx, sampleTime)
	for _, c := range listConnections(k.broker, server.ConnzOptions{}) {
		earlier := cmp.Or(before[c.Cid], &server.ConnInfo{})
		first := traffic{earlier.InMsgs, earlier.OutMsgs}
		sample := traffic{c.InMsgs, c.OutMsgs}.since(first)
		if !sample.isOneSided() || sample.sent+(c.InBytes-earlier.InBytes)/bytesPerMessage < minFlood {
			continue
		}
		socket, ok := k.broker.ClientSocket(c.Cid).(syscall.Conn) // in-process clients have none
		if !ok {
			continue
		}
		if _, known := k.slowed.LoadOrStore(c.Cid, nil); known {
			continue
		}
		k.broker.braking.Go(func() {
			defer k.slowed.Delete(c.Cid)
			warning := time.AfterFunc(warnAfter, func() {
				if k.trafficOf(c.Cid).since(first).isOneSided() {
					k.broker.log.Warn("slowing down a client that sends writes faster than the cluster commits them", "client", c.Name, "address", addressOf(c))
				}
			})
			defer warning.Stop()
			k.slow(ctx, c.Cid, socket)
		})
	}
	timing.Sleep(ctx, max(searchPause, time.Duration(len(before))*perClient))
}

// slow lets the server read another slice from a client only if the leader has caught up, or if the
// client has since received as many messages as it has sent. It returns once the client has not had
// to wait for releaseTime, or the leader does not reply, or the socket is closed.
func (k *brake) slow(ctx context.Context, id uint64, socket syscall.Conn) {
	raw, err := socket.SyscallConn()
	before := k.trafficOf(id)
	for lastBehind := time.Now(); err == nil && time.Since(lastBehind) < releaseTime; {
		timing.Sleep(ctx, readTime)
		var askErr error
		caughtUp := make(chan struct{})
		go func() {
			defer close(caughtUp)
			for {
				var behind bool
				if behind, askErr = k.ask(ctx); !behind {
					before = k.trafficOf(id)
					return
				}
				if recent := k.trafficOf(id).since(before); recent.received >= recent.sent {
					return
				}
				lastBehind = time.Now()
				timing.Sleep(ctx, askPause)
			}
		}()
		err = holdReads(raw, caughtUp)
		<-caughtUp
		if askErr != nil {
			return
		}
	}
}

// holdReads keeps others from reading from a socket until done is closed. Go lets one goroutine read
// at a time, and that includes the callback of [syscall.RawConn.Read].
func holdReads(socket syscall.RawConn, done <-chan struct{}) (err error) {
	for holding := true; holding && err == nil; {
		err = socket.Read(func(uintptr) bool {
			select {
			case <-done:
				holding = false
			case <-time.After(maxHold):
			}
			return true
		})
	}
	return err
}

// ask returns whether the leader is behind, once it has received all that this node has read.
func (k *brake) ask(ctx context.Context) (behind bool, err error) {
	k.asking.Lock()
	defer k.asking.Unlock()
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	k.asked++
	replyTo := k.replyTo + strconv.Itoa(k.asked)
	if err := k.broker.Publisher.PublishRequest(k.broker.options.Subjects.Flood()+".ask", replyTo, nil); err != nil {
		return false, err
	}
	for {
		m, err := k.replies.NextMsgWithContext(ctx)
		if err != nil {
			return false, err
		}
		if m.Subject == replyTo {
			return strconv.ParseBool(string(m.Data))
		}
	}
}
