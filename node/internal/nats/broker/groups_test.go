package broker

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/nats/delivery"
	"github.com/watchcast/watchcast/node/internal/nats/unexported"
)

func TestClientDroppedByAGroupIsLoggedAndCounted(t *testing.T) {
	t.Parallel()
	b := slowServer(t, func(o *server.Options) { o.MaxPayload, o.MaxPending = 1<<20, 1<<20 })
	s := natsServer(b)
	var log natstest.LogBuffer
	s.SetLoggerV2(logger{log: slog.New(slog.NewTextHandler(&log, nil))}, false, false, false)
	b.auth().groups = delivery.New(s, []string{"watch.>"})
	natstest.NeverRead(t, s.ClientURL())
	all := connections(t, b, server.ConnOpen)
	stuck := all[len(all)-1]
	wait.Eventually(t, "the client's backlog is empty", func() bool { return listConnections(b, server.ConnzOptions{CID: stuck.Cid})[0].Pending == 0 })
	b.groups().Adopt(unexported.ClientOf(s.GetClient(stuck.Cid)))
	b.groups().Regroup(1)
	for range 2 * large >> 12 {
		if err := b.Publisher.Publish("watch.k", make([]byte, 1<<12)); err != nil {
			t.Fatal(err)
		}
	}
	natstest.Flush(t, wait.Bounded(t), b.Publisher)
	wait.Eventually(t, "the client is disconnected", func() bool { return s.GetClient(stuck.Cid) == nil })
	if b.groups().Sent() == 0 {
		t.Fatal("no group has delivered anything")
	}
	if text := log.String(); b.SlowClients() != 1 || strings.Count(text, slowClientMessage) != 1 || !strings.Contains(text, "address="+addressOf(stuck)) {
		t.Errorf("%d clients count as slow, and the log is %.500q; want one, with a line for %s", b.SlowClients(), text, addressOf(stuck))
	}
}

func TestAnotherVersionIsLogged(t *testing.T) { // not parallel, because it changes the supported version
	defer func(before string) { unexported.Version = before }(unexported.Version)
	for supported, lines := range map[string]int{server.VERSION: 0, "1.2.3": 1} {
		unexported.Version = supported
		var log natstest.LogBuffer
		b, err := Start(wait.Bounded(t), Options{
			ID: "n1", Subjects: nats.Subjects{Watch: "watch", KV: "kv"}, Logger: slog.New(slog.NewTextHandler(&log, nil)),
			Embedded: Embedded{MaxPayload: 1 << 20, MaxClients: 10},
		})
		if err != nil {
			t.Fatal(err)
		}
		b.Close()
		if strings.Count(log.String(), groupsOffMessage+`" version=`+server.VERSION+" supported="+supported) != lines {
			t.Errorf("with %s as the supported version, the log is %q; want %d lines with both versions", supported, log.String(), lines)
		}
	}
}
