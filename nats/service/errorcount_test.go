package service_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/service"
)

// TestStatisticsCountErrors checks that "nats micro stats" counts every error answer of an
// endpoint, even one that is sent after the handler has returned, and that the error handler of
// the connection's owner gets none of them.
func TestStatisticsCountErrors(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t, func(o *server.Options) { o.MaxPayload = 1 << 16 })
	ctx, client := natstest.Context(t), natstest.Dial(t, broker.ClientURL())
	heard := make(chan error, 64)
	options := append([]nats.Option{nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { heard <- err })}, service.ConnOptions()...)
	conn := natstest.Dial(t, "", append(options, protocol.InProcess(broker))...)
	backend := kvtest.NewBackend()
	leader, err := service.Start(backend, service.Options{Conn: conn, Version: "1.2.3"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(leader.Stop)
	replica, err := service.StartReplica(kvtest.NewReplicaBackend(), service.Options{Conn: conn, Version: "1.2.3"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(replica.Stop)

	ask := func(subject, payload string, header nats.Header) {
		t.Helper()
		m, err := client.RequestMsgWithContext(ctx, &nats.Msg{Subject: subject, Data: []byte(payload), Header: header})
		if err != nil || m.Header.Get(micro.ErrorHeader) == "" {
			t.Fatalf("%s: %v, %v; want an error", subject, m, err)
		}
	}
	ask("kv.get.none", "", nil) // answered after the handler has returned
	ask("kv.get.none", "", kvtest.IfRev("1"))
	ask("kv.delete.none", "", nil)
	ask("kv.put.a", "", kvtest.IfRev("7"))
	ask("kv.batch", `[{"op":"delete","key":"none"}]`, nil)
	backend.Mu.Lock()
	backend.Refuse = &protocol.Error{Code: protocol.CodeUnavailable, Description: "not now"}
	backend.Mu.Unlock()
	ask("kv.list", "", nil)
	ask("kv.list.a", "", nil)
	ask("kv.since", "", nats.Header{protocol.HeaderSince: {"1"}})
	ask("kv.since.a", "", nats.Header{protocol.HeaderSince: {"1"}})
	ask("kv.stale.get.none", "", nil)

	want := map[string]string{
		"get": "2 400", "delete": "1 404", "put": "1 409", "batch": "1 404", "stale-get": "1 404",
		"list": "1 503", "list-within": "1 503", "since": "1 410", "since-within": "1 410",
	}
	wait.Eventually(t, "each error is counted once, and the last one is shown", func() bool {
		for _, name := range []string{"watchcast", "watchcast-replica"} {
			for _, e := range natstest.ServiceStats(t, ctx, client, name).Endpoints {
				code, _, _ := strings.Cut(e.LastError, ":")
				if want[e.Name] != "" && want[e.Name] != fmt.Sprintf("%d %s", e.NumErrors, code) {
					return false
				}
			}
		}
		return true
	})
	select {
	case err := <-heard:
		t.Errorf("the connection's error handler was told %v", err)
	default:
	}
}
