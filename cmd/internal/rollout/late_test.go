package rollout

import (
	"bytes"
	"net"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/e2e/reportcases"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// tappedConn is a connection, and its dialer, that calls tap before each write.
type tappedConn struct {
	net.Conn
	tap func(data []byte)
}

func (c tappedConn) Dial(network, address string) (_ net.Conn, err error) {
	c.Conn, err = net.Dial(network, address)
	return &c, err
}

func (c tappedConn) Write(data []byte) (int, error) {
	c.tap(data)
	return c.Conn.Write(data)
}

// The consumer turns out to be failing during the last request before the verdict, after the search
// for deletions.
func TestLateFailureNamesTheRejectedChange(t *testing.T) {
	t.Parallel()
	n, ctx := clitest.StartNode(t), wait.Bounded(t)
	bad := reportcases.Put(t, n, "cfg.a", "bad")
	position := reportcases.Put(t, n, "other", "1")
	reportcases.Report(t, n, "a", "cfg.>")
	o := observe(t, n)
	o.await(0, "current")

	confirming, failed := make(chan struct{}, 1), make(chan struct{})
	conn := natstest.Connect(t, n.NATSURL(), natsgo.SetCustomDialer(tappedConn{tap: func(data []byte) {
		if bytes.Contains(data, []byte(protocol.HeaderSince)) && !bytes.Contains(data, []byte(protocol.HeaderSince+": 0\r")) { // not from recall
			select {
			case confirming <- struct{}{}:
			default:
			}
			select {
			case <-failed:
			case <-ctx.Done():
			}
		}
	}}))
	client, err := nats.NewClient(nats.ClientOptions{Conn: conn})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	o.client = client // the watches keep their own connection
	result := make(chan summary, 1)
	go func() {
		s, _ := (&rolloutFlags{Timeout: time.Hour}).await(ctx, o.fleet, time.Now())
		result <- s
	}()

	natstest.Receive(t, ctx, "the last request", confirming)
	r := protocol.Report{State: protocol.ReportFailing, Revision: position, Digests: map[string]string{"cfg.>": reportcases.Digest(t, n, "cfg.>")}}
	reportcases.Put(t, n, prefix+".a", string(r.Encode()))
	wait.Eventually(t, "the report has arrived", func() bool {
		s, _ := o.summarize(0)
		return s.failing
	})
	close(failed)
	if s := natstest.Receive(t, ctx, "the verdict", result); !s.failing || s.Consumers[0].Revision != bad {
		t.Errorf("consumers = %+v, want one that rejected revision %d", s.Consumers, bad)
	}
}
