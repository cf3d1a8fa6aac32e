package server

import (
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// TestDemoRenewsRequestID: the demo retries a write with the same request ID for as long as the
// cluster remembers it. Then it generates a new ID, and reports that.
func TestDemoRenewsRequestID(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.Serve(t, &server.Options{})
	for name, same := range map[string]time.Duration{"remembered": time.Hour, "forgotten": time.Nanosecond} {
		// This subscriber acts as a leader that fails the first two attempts.
		conn, ids := clitest.Dial(t, broker.ClientURL()), make(chan string, 100)
		_, err := conn.Subscribe(name+".put.demo.count", func(m *natsgo.Msg) {
			reply := natsgo.NewMsg(m.Reply)
			ids <- m.Header.Get(protocol.HeaderRequestID)
			if len(ids) <= 2 {
				reply.Header.Set("Nats-Service-Error-Code", "504")
				reply.Header.Set("Nats-Service-Error", "unknown outcome")
			}
			m.RespondMsg(reply)
		})
		if err != nil {
			t.Fatal(err)
		}
		var said strings.Builder
		say := func(format string, args ...any) { fmt.Fprintf(&said, format+"\n", args...) }
		remote{conn, name, say, same}.put(wait.Bounded(t), "demo.count", "7")

		if len(ids) < 3 || !strings.HasSuffix(said.String(), "writes succeed again\n") {
			t.Fatalf("%s: %d attempts, stderr %q; want at least 3, and a report of the recovery", name, len(ids), &said)
		}
		first, second := <-ids, <-ids
		warned := strings.Contains(said.String(), "demo.count=7 was not acknowledged within "+same.String()) && strings.Contains(said.String(), "twice")
		if want := name == "forgotten"; (first != second) != want || warned != want {
			t.Errorf("%s: request IDs %s and %s, stderr %q; want a new ID and a warning only if the request was forgotten", name, first, second, &said)
		}
	}
}

// TestDemoGivesUpAtAWrongPort: an HTTP server waits for a request, and so never sends the greeting
// of a NATS server.
func TestDemoGivesUpAtAWrongPort(t *testing.T) {
	t.Parallel()
	web := httptest.NewServer(nil)
	defer web.Close()
	_, said := clitest.MustRun(t, nil, cli.Failed, "demo", "--server", "nats://"+web.Listener.Addr().String())
	if !strings.Contains(said, "cannot connect to") {
		t.Errorf("stderr %q; want the reason", said)
	}
}
