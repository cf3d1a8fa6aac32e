package node

import (
	"errors"
	"net"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

// TestConnectionClosedForGood: after some errors of a broker, nats.go does not reconnect. In this test
// a line of a reply is too long, although the request was short enough. The node stops by itself,
// because otherwise it would stay leader without serving requests.
func TestConnectionClosedForGood(t *testing.T) {
	t.Parallel()
	const longest = 1024
	broker := oneBroker(t, 0, func(o *server.Options) { o.MaxControlLine = longest })
	c := single(t)
	c.NATS, c.NATSURL = "", broker.ClientURL()
	n := lead(t, c)
	for i := range 64 {
		put(t, n, "k."+string(rune('0'+i)), strings.Repeat("x", 4<<10)) // so that a list has several chunks
	}
	client := connect(t, broker.ClientURL())
	reply := strings.Repeat("r", longest-len("kv.list  0"))
	// The broker's error may be lost with the connection, so try again.
	eventually(t, "the node stops by itself", func() bool {
		if err := client.PublishRequest("kv.list", reply, nil); err != nil {
			t.Fatal(err)
		}
		select {
		case <-n.Failed():
			return true
		default:
			return false
		}
	})
	errstest.OneLine(t, n.Err(), ErrBroker, "as service", "maximum control line exceeded", "start the node again")
	if client.IsClosed() {
		t.Error("the client that has asked is cut off, too")
	}
	_, err := n.Put(bounded(t), "k", nil)
	errstest.OneLine(t, err, ErrBroker)
	stop(t, n)

	n = lead(t, c)
	stop(t, n)
	if err := n.Err(); err != nil {
		t.Errorf("a node that was closed has stopped by itself: %v", err)
	}
}

// TestLoginRefusedForAWhile: the node keeps reconnecting while the broker refuses its credentials, and
// continues when they are accepted again.
func TestLoginRefusedForAWhile(t *testing.T) {
	t.Parallel()
	_, port, err := net.SplitHostPort(freeport.Address(t))
	if err != nil {
		t.Fatal(err)
	}
	run := func(password string) *server.Server {
		return oneBroker(t, 0, func(o *server.Options) {
			if o.Port, err = net.LookupPort("tcp", port); err != nil {
				t.Fatal(err)
			}
			o.Users = []*server.User{{Username: "node", Password: password}}
		})
	}
	broker := run("right")
	c := single(t)
	c.NATS, c.NATSURL = "", "nats://node:right@127.0.0.1:"+port
	n := lead(t, c)
	broker.Shutdown()
	broker = run("wrong")
	refused := func(conn *natsgo.Conn) bool { return errors.Is(conn.LastError(), natsgo.ErrAuthorization) }
	for range 3 { // nats.go would give up only after the second refusal
		eventually(t, "both connections are refused", func() bool { return refused(n.broker.Publisher) && refused(n.broker.Service) })
		was := [2]uint64{n.broker.Publisher.Stats().Reconnects, n.broker.Service.Stats().Reconnects}
		eventually(t, "both try again", func() bool {
			return n.broker.Publisher.Stats().Reconnects > was[0] && n.broker.Service.Stats().Reconnects > was[1]
		})
	}
	broker.Shutdown()
	run("right")
	client := connect(t, c.NATSURL)
	eventually(t, "a request is answered", func() bool {
		reply, err := client.Request("kv.put.k", []byte("v"), patience)
		if err != nil {
			return false
		}
		_, err = revisionOf(reply)
		return err == nil
	})
	if err := n.Err(); err != nil {
		t.Error(err)
	}
}
