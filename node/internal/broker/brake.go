package broker

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/watchcast/watchcast/internal/timing"
)

const (
	// A client counts as flooding if, during sampleTime, it sends over twice as many messages as it
	// receives, and at least minFlood. Its bytes count as a message for every bytesPerMessage.
	sampleTime      = 10 * time.Millisecond
	minFlood        = 20
	bytesPerMessage = 2 << 10
	searchPause     = 50 * time.Millisecond // at least, between two searches for such clients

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

// search slows down the clients that are flooding.
func (k *brake) search(ctx context.Context) {
	const perClient = 200 * time.Microsecond // listing one takes a few
	type traffic struct{ sent, received int64 }
	trafficOf := func(c *server.ConnInfo) traffic {
		return traffic{c.InMsgs + c.InBytes/bytesPerMessage, c.OutMsgs}
	}
	before := make(map[uint64]traffic)
	for _, c := range listConnections(k.broker, server.ConnzOptions{}) {
		before[c.Cid] = trafficOf(c)
	}
	timing.Sleep(ctx, sampleTime)
	for _, c := range listConnections(k.broker, server.ConnzOptions{}) {
		now := trafficOf(c)
		if sent := now.sent - before[c.Cid].sent; sent < minFlood || sent <= 2*(now.received-before[c.Cid].received) {
			continue
		}
		socket, ok := k.broker.ClientSocket(c.Cid).(syscall.Conn) // in-process clients have none
		if !ok {
			continue
		}
		if _, known := k.slowed.LoadOrStore(c.Cid, nil); !known {
			k.broker.log.Warn("slowing down a client that sends writes faster than the cluster commits them", "client", c.Name, "address", addressOf(c))
			k.broker.braking.Go(func() {
				defer k.slowed.Delete(c.Cid)
				k.slow(ctx, socket)
			})
		}
	}
	timing.Sleep(ctx, max(searchPause, time.Duration(len(before))*perClient))
}

// slow lets the server read from a socket only while the leader keeps up. It returns once that has
// been so for releaseTime, or the leader does not reply, or the socket is closed.
func (k *brake) slow(ctx context.Context, socket syscall.Conn) {
	raw, err := socket.SyscallConn()
	for lastBehind := time.Now(); err == nil && time.Since(lastBehind) < releaseTime; {
		var askErr error
		caughtUp := make(chan struct{})
		go func() {
			defer close(caughtUp)
			for {
				var behind bool
				if behind, askErr = k.ask(ctx); !behind {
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
		timing.Sleep(ctx, readTime)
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
