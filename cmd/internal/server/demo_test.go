package server

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats/protocol"
)

// TestDemoWriteTakesAnotherID: the demo repeats a write with the same request id as long as the cluster
// remembers it. Then it uses a new id, and says so.
func TestDemoWriteTakesAnotherID(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.Serve(t, &server.Options{})
	// This service stands for a leader that gives no result until a request with another id comes.
	ids := make(map[string]int)
	first := ""
	_, err := dial(t, broker.ClientURL()).Subscribe("kv.put.demo.count", func(m *natsgo.Msg) {
		id := m.Header.Get(protocol.HeaderRequestID)
		if ids[id]++; first == "" {
			first = id
		}
		reply := natsgo.NewMsg(m.Reply)
		if id == first {
			reply.Header.Set("Nats-Service-Error-Code", "504")
			reply.Header.Set("Nats-Service-Error", "unknown outcome")
		}
		m.RespondMsg(reply)
	})
	if err != nil {
		t.Fatal(err)
	}
	var said []string
	say := func(format string, args ...any) { said = append(said, fmt.Sprintf(format, args...)) }
	ctx, cancel := context.WithTimeout(bounded(t), 20*time.Second)
	defer cancel()
	remote{dial(t, broker.ClientURL()), "kv", say, 3 * writeRetry}.put(ctx, "demo.count", "7")
	if len(ids) != 2 || ids[first] < 2 {
		t.Errorf("ids were %v; want the first one several times, and then another", ids)
	}
	if len(said) != 3 || !strings.Contains(said[1], "demo.count=7 was not acknowledged within 300ms") || !strings.Contains(said[1], "twice") {
		t.Errorf("said %q", said)
	}
}
