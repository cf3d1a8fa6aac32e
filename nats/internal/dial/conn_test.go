package dial

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"go.uber.org/goleak"

	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// movingPair returns a slowConn and its peer, connected by an unbuffered pipe.
func movingPair(t *testing.T) (c *slowConn, other net.Conn) {
	t.Helper()
	near, other := net.Pipe()
	t.Cleanup(func() { near.Close(); other.Close() })
	return &slowConn{Conn: near, dialer: new(Dialer)}, other
}

// TestLongWriteOnASlowLink checks that the deadline of a write applies to its next part, not to
// the whole, and that the write fails if no bytes move for that time.
func TestLongWriteOnASlowLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout, pause, piece = 5 * time.Second, 2 * time.Second, 1 << 10
		c, other := movingPair(t)
		data := bytes.Repeat([]byte("0123456789abcdef"), 10*piece/16)
		var came bytes.Buffer
		go func() {
			for came.Len() < len(data) {
				time.Sleep(pause)
				io.CopyN(&came, other, piece)
			}
		}()
		began := time.Now()
		if err := c.SetWriteDeadline(began.Add(timeout)); err != nil {
			t.Fatal(err)
		}
		n, err := c.Write(data)
		if took := time.Since(began); n != len(data) || err != nil || took < 2*timeout {
			t.Errorf("Write() = %d, %v after %v; want %d, nil after at least %v", n, err, took, len(data), 2*timeout)
		}
		synctest.Wait()
		if !bytes.Equal(came.Bytes(), data) {
			t.Errorf("the %d bytes received differ from those written", came.Len())
		}
		before := c.dialer.progress.Load()
		began = time.Now()
		n, err = c.Write(data)
		if took := time.Since(began); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) || took != timeout {
			t.Errorf("a stalled Write() = %d, %v after %v; want 0, ErrDeadlineExceeded after %v", n, err, took, timeout)
		}
		if before == 0 || c.dialer.progress.Load() != before {
			t.Errorf("the progress counter went from %d to %d during a stall, want it positive and unchanged", before, c.dialer.progress.Load())
		}
	})
}

// TestHandshakeTimeout checks that only a server that has sent something gets more time, and that
// the limit ends with the handshake.
func TestHandshakeTimeout(t *testing.T) {
	for _, test := range []struct {
		name          string
		timeout, want time.Duration
		greets, ends  bool
	}{
		{"frozen server", 2 * time.Second, 2 * time.Second, false, false},
		{"busy server", 2 * time.Second, 20 * time.Second, true, false},
		{"short timeout", 100 * time.Millisecond, time.Second, true, false},
		{"long timeout", time.Minute, time.Minute, true, false},
		{"after the handshake", 2 * time.Second, time.Hour, true, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, peer := movingPair(t)
			began := time.Now()
			c.SetDeadline(began.Add(test.timeout))
			if test.ends {
				c.SetDeadline(time.Time{})
			}
			if test.greets {
				go peer.Write([]byte("INFO"))
			}
			defer time.AfterFunc(time.Hour, func() { peer.Close() }).Stop()
			io.Copy(io.Discard, c)
			if got := time.Since(began); got != test.want {
				t.Errorf("%s: the connection lasted %v, want %v", test.name, got, test.want)
			}
		})
	}
}

// TestBusyServerCompletesHandshake checks that nats.go stays with a server whose handshake outlasts
// [nats.Timeout], and skips a frozen one on the way.
func TestBusyServerCompletesHandshake(t *testing.T) {
	t.Parallel()
	const timeout = time.Second
	broker, _ := natstest.StartBroker(t)
	frozen, busy := faultnet.NewLink(t, broker.Addr().String()), faultnet.NewLink(t, broker.Addr().String())
	frozen.Stall(faultnet.ToClient)
	busy.Delay(2*timeout, 0)
	wait.Unpaused(t, timeout, func() error {
		conn, err := nats.Connect(frozen.URL()+","+busy.URL(), append(Options(), nats.DontRandomize(), nats.Timeout(timeout))...)
		conn.Close() // accepts nil
		return err
	})
}

// TestDialerHurriesAfterALoss checks that unreachable addresses cost little just after a working
// connection is lost, and that a distant host still gets its time later.
func TestDialerHurriesAfterALoss(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	conn := natstest.Dial(t, broker.ClientURL(), Options()...)
	natstest.Flush(t, natstest.Context(t), conn)
	d, now := conn.Opts.CustomDialer.(protocol.FailStopDialer).Dialer.(*Dialer), time.Now()
	for _, step := range []struct{ took, after, want time.Duration }{
		{time.Millisecond, 0, minDialTimeout},
		{200 * time.Millisecond, time.Second, 800 * time.Millisecond},
		{time.Millisecond, nats.DefaultTimeout, nats.DefaultTimeout},
	} {
		d.took = step.took
		if got := d.timeout(now.Add(step.after)); got != step.want {
			t.Errorf("%v after the loss, with a last dial of %v: timeout() = %v, want %v", step.after, step.took, got, step.want)
		}
	}
	if got := new(Dialer).timeout(now); got != nats.DefaultTimeout {
		t.Errorf("timeout of the first dial = %v, want %v", got, nats.DefaultTimeout)
	}
}

// TestProgressOfEachConnection checks that two connections made with the same options are
// measured separately.
func TestProgressOfEachConnection(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	options := []nats.Option{withDialer, nats.PingInterval(time.Hour)}
	one, other := natstest.Dial(t, broker.ClientURL(), options...), natstest.Dial(t, broker.ClientURL(), options...)
	for what, conn := range map[string]*nats.Conn{"its own": other, "the default": natstest.Dial(t, broker.ClientURL())} {
		inbox := conn.NewInbox()
		if _, err := conn.SubscribeSync(inbox); err != nil {
			t.Fatal(err)
		}
		before, silent := Progress(conn), Progress(one)
		if err := conn.Publish(inbox, []byte("x")); err != nil {
			t.Fatal(err)
		}
		if err := conn.FlushTimeout(natstest.Timeout); err != nil {
			t.Fatal(err)
		}
		if Progress(conn) == before {
			t.Errorf("with %s dialer no progress was counted", what)
		}
		if Progress(one) != silent {
			t.Error("progress was counted on an idle connection")
		}
	}
}

// TestSubscriptionAfterDroppedWrite checks that a subscription is not lost if nats.go
// drops it because the socket has no room. The connection has to be made again, which renews the
// subscription.
func TestSubscriptionAfterDroppedWrite(t *testing.T) {
	t.Parallel()
	t.Run("client", func(t *testing.T) { subscriptionAfterDroppedWrite(t, Options()) })
	t.Run("service", func(t *testing.T) { subscriptionAfterDroppedWrite(t, service.ConnOptions()) })
}

func subscriptionAfterDroppedWrite(t *testing.T, options []nats.Option) {
	t.Helper()
	broker, stop := natstest.StartBroker(t)
	defer stop()
	o := nats.GetDefaultOptions()
	for _, option := range append(options, nats.FlusherTimeout(20*time.Millisecond), nats.ReconnectWait(time.Millisecond)) {
		if err := option(&o); err != nil {
			t.Fatal(err)
		}
	}
	whole, ok := o.CustomDialer.(protocol.FailStopDialer)
	if !ok {
		t.Fatalf("the dialer is a %T, want a FailStopDialer", o.CustomDialer)
	}
	d := new(natstest.StuckDialer)
	whole.Dialer = d
	o.CustomDialer, o.Url = whole, broker.ClientURL()
	ctx := natstest.Context(t)
	var conn *nats.Conn
	wait.Eventually(t, "the client is connected", func() bool { // the handshake may time out on a busy host
		var err error
		conn, err = o.Connect()
		return err == nil
	})
	defer conn.Close()
	c := d.Conn()
	c.StickNext()
	heard := make(chan *nats.Msg, 1<<10)
	if _, err := conn.ChanSubscribe("news", heard); err != nil {
		t.Fatal(err)
	}
	natstest.Receive(t, ctx, "the write with the subscription is blocked", c.Stuck)
	other := natstest.Dial(t, broker.ClientURL())
	wait.Eventually(t, "the subscription receives messages", func() bool {
		if err := other.Publish("news", nil); err != nil {
			t.Fatal(err)
		}
		return len(heard) > 0
	})
}

// TestReconnectBackoff checks that the pause between connection attempts grows, unless the
// application has turned off jitter.
func TestReconnectBackoff(t *testing.T) {
	t.Parallel()
	longest := func(round int, options ...nats.Option) (pause time.Duration) {
		o := nats.GetDefaultOptions()
		for _, option := range append(Options(), options...) {
			if err := option(&o); err != nil {
				t.Fatal(err)
			}
		}
		for range 1000 {
			pause = max(pause, o.CustomReconnectDelayCB(round))
		}
		return pause
	}
	if first, late := longest(1), longest(1000); first > 400*time.Millisecond || late < 2*time.Second || late > 4*time.Second {
		t.Errorf("the longest pause is %v at first and %v later, want at most 400ms and then 2s to 4s", first, late)
	}
	if got := longest(1000, nats.ReconnectWait(time.Millisecond), nats.ReconnectJitter(0, 0)); got != time.Millisecond {
		t.Errorf("with the application's options, the pause is %v; want 1ms", got)
	}
}

// TestReplacedAddressIsSkippedOnce checks that a server is still reached if its address was wrongly
// taken for replaced.
func TestReplacedAddressIsSkippedOnce(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	var d Dialer
	d.SetReplaced([]string{broker.Addr().String()})
	for range 2 {
		d.worked.Store(true)
		if _, err := d.Dial("tcp", broker.Addr().String()); !errors.Is(err, errReplaced) {
			t.Errorf("the first dial returned %v, want %v", err, errReplaced)
		}
		c, err := d.Dial("tcp", broker.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		c.Close()
	}
}
