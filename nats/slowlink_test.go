package nats

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
)

// movingPair returns a conn and its other end. The pipe between them has no buffer.
func movingPair(t *testing.T) (c *slowConn, other net.Conn) {
	t.Helper()
	near, other := net.Pipe()
	t.Cleanup(func() { near.Close(); other.Close() })
	return &slowConn{Conn: near, moved: new(atomic.Uint64)}, other
}

// TestLongWriteOnASlowLink checks that the deadline of a write applies to its next part, not to
// the whole, and that the write fails if no bytes move for that time.
func TestLongWriteOnASlowLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const patience, pause, piece = 5 * time.Second, 2 * time.Second, 1 << 10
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
		if err := c.SetWriteDeadline(began.Add(patience)); err != nil {
			t.Fatal(err)
		}
		n, err := c.Write(data)
		if took := time.Since(began); n != len(data) || err != nil || took < 2*patience {
			t.Errorf("%d bytes were written within %v, %v", n, took, err)
		}
		synctest.Wait()
		if !bytes.Equal(came.Bytes(), data) {
			t.Errorf("%d bytes arrived, and they are not those that were written", came.Len())
		}
		before := c.moved.Load()
		began = time.Now()
		n, err = c.Write(data)
		if took := time.Since(began); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) || took != patience {
			t.Errorf("without progress: %d bytes were written within %v, %v", n, took, err)
		}
		if before == 0 || c.moved.Load() != before {
			t.Errorf("without progress the counter changed from %d to %d", before, c.moved.Load())
		}
	})
}

// TestProgressOfEachConnection checks that two connections made with the same options are
// measured separately.
func TestProgressOfEachConnection(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	options := []nats.Option{overSlowLinks, nats.PingInterval(time.Hour)}
	one, other := natstest.Dial(t, broker.ClientURL(), options...), natstest.Dial(t, broker.ClientURL(), options...)
	for what, conn := range map[string]*nats.Conn{"its own": other, "the default": natstest.Dial(t, broker.ClientURL())} {
		inbox := conn.NewInbox()
		if _, err := conn.SubscribeSync(inbox); err != nil {
			t.Fatal(err)
		}
		before, silent := linkProgress(conn), linkProgress(one)
		if err := conn.Publish(inbox, []byte("x")); err != nil {
			t.Fatal(err)
		}
		if err := conn.FlushTimeout(natstest.Patience); err != nil {
			t.Fatal(err)
		}
		if linkProgress(conn) == before {
			t.Errorf("with %s dialer no progress was counted", what)
		}
		if linkProgress(one) != silent {
			t.Error("progress was counted on an idle connection")
		}
	}
}
