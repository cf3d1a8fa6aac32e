package publisher

import (
	"errors"
	"net"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/protocol"
)

// TestPublisherDroppedWrites checks writes that fail before a byte was written. The connection
// then still works, but the client library has dropped its buffer, with events, the ping after
// them, or both. Neither a later ping of the publisher nor the answer to one of the library's
// own pings may confirm these events.
func TestPublisherDroppedWrites(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for name, through := range map[string]func(*natstest.StuckDialer) bridgeOptions{
		"tcp": func(d *natstest.StuckDialer) bridgeOptions {
			return bridgeOptions{conn: []nats.Option{nats.SetCustomDialer(protocol.FailStopDialer{Dialer: d})}}
		},
		"in process": func(d *natstest.StuckDialer) bridgeOptions {
			return bridgeOptions{inProcess: true, pipes: func(broker nats.InProcessConnProvider) nats.InProcessConnProvider {
				d.Pipes = broker
				return d
			}}
		},
	} {
		cases.Run(t, name, func(t *testing.T) {
			d := new(natstest.StuckDialer)
			o := through(d)
			o.conn = append(o.conn,
				nats.FlusherTimeout(20*time.Millisecond),
				nats.PingInterval(time.Millisecond), // the library's own pings follow soon
				nats.MaxPingsOutstanding(1<<30))
			b := newBridge(t, o).run()
			for i := range 20 {
				c := d.Conn()
				c.StickNext()
				b.push(1 + i%3*200)
				wait.Eventually(t, "a write is blocked", func() bool {
					if d.Conn() != c { // on a busy machine, another write may have taken too long
						c = d.Conn()
						c.StickNext()
					}
					return len(c.Stuck) > 0
				})
				b.push(1)
				b.waitConfirmed(b.revision)
				b.listener.settle(b.ctx)
				if b.listener.through != b.revision {
					t.Fatalf("fault %d: revision %d is confirmed, but the changes after %d are missing", i, b.revision, b.listener.through)
				}
			}
		})
	}
}

// TestPublisherWithoutPermission checks that an event which the broker refuses is not confirmed,
// although the broker answers pings, and that publishing continues when the permission is
// granted.
func TestPublisherWithoutPermission(t *testing.T) {
	t.Parallel()
	var options *server.Options
	user := func(deny ...string) []*server.User {
		return []*server.User{
			{Username: "listener"},
			{Username: "publisher", Password: "secret", Permissions: &server.Permissions{Publish: &server.SubjectPermission{Deny: deny}}},
		}
	}
	b := newBridge(t, bridgeOptions{
		broker: func(o *server.Options) {
			o.Users, o.NoAuthUser = user("watch.key.50"), "listener"
			options = o.Clone()
		},
		conn: []nats.Option{nats.UserInfo("publisher", "secret")},
	}).run()
	for range 60 {
		b.push(1)
	}
	wait.Eventually(t, "the publisher has tried several times", func() bool { return b.conn.Stats().Reconnects > 3 })
	if got := b.publisher.Confirmed(); got >= 50 {
		t.Fatalf("event 50 was refused, but revision %d is confirmed", got)
	}
	options.Port = b.broker.Addr().(*net.TCPAddr).Port
	options.Users = user()
	if err := b.broker.ReloadOptions(options); err != nil {
		t.Fatal(err)
	}
	b.waitConfirmed(60)
	b.listener.untilCovered(b.ctx, 60)
}

// TestPublisherEndsWithItsConnection checks that Run returns an error if the connection is
// closed for good, and does not wait for another one.
func TestPublisherEndsWithItsConnection(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{}).run()
	b.push(10)
	b.waitConfirmed(10)
	b.conn.Close()
	natstest.Receive(t, b.ctx, "Run returns when its connection is closed", b.ended)
	if !errors.Is(b.err, nats.ErrConnectionClosed) {
		t.Errorf("Run returned %v, want ErrConnectionClosed", b.err)
	}
}
