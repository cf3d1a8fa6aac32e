package clustertest

import (
	"errors"
	"fmt"
	"strconv"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
)

// Connect returns an ordinary client connection.
func Connect(t *testing.T, url string, options ...natsgo.Option) *natsgo.Conn {
	t.Helper()
	return natstest.Connect(t, url, options...)
}

// Request sends a request to the key-value service. The reply may be an error.
func Request(t *testing.T, conn *natsgo.Conn, subject string, value []byte) *natsgo.Msg {
	t.Helper()
	ctx := wait.Bounded(t)
	for {
		reply, err := conn.RequestWithContext(ctx, subject, value)
		if errors.Is(err, natsgo.ErrNoResponders) { // the leader's subscription has not arrived yet
			timing.Sleep(ctx, consensus.LeaderPoll)
			continue
		}
		if err != nil {
			t.Fatalf("request %s: %v", subject, err)
		}
		return reply
	}
}

// RevisionOf returns the revision in a reply, or the reply's error.
func RevisionOf(reply *natsgo.Msg) (uint64, error) {
	if code := reply.Header.Get("Nats-Service-Error-Code"); code != "" {
		return 0, fmt.Errorf("%s: %s", code, reply.Header.Get("Nats-Service-Error"))
	}
	return strconv.ParseUint(reply.Header.Get(protocol.HeaderRev), 10, 64)
}

// NewClient returns a client with an ordinary connection.
func NewClient(t *testing.T, url string, change ...func(*nats.ClientOptions)) *nats.Client {
	t.Helper()
	return ClientOn(t, Connect(t, url, nats.ClientConn()...), change...)
}

// ClientOn returns a client that uses conn.
func ClientOn(t *testing.T, conn *natsgo.Conn, change ...func(*nats.ClientOptions)) *nats.Client {
	t.Helper()
	o := nats.ClientOptions{Conn: conn, Timeout: wait.Timeout}
	for _, f := range change {
		f(&o)
	}
	c, err := nats.NewClient(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// WantCode checks that err has this error code.
func WantCode(t *testing.T, what string, err error, code nats.Code) {
	t.Helper()
	if !errors.Is(err, &nats.Error{Code: code}) {
		t.Errorf("%s: %v; want code %d", what, err, code)
	}
}
