package service_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/service"
)

// TestLongReplySubject checks that a request with a very long reply subject is ignored and
// logged in a single line, while all others are answered. The client chooses the reply subject.
// If it makes a line of the answer too long, the broker closes the service's connection for
// good.
func TestLongReplySubject(t *testing.T) {
	const maxReplyBytes = 3072 // documented in docs/protocol.md
	t.Parallel()
	backend, state := kvtest.NewBackend(), kvtest.NewReplicaBackend()
	k := kvtest.Start(t, backend)
	conn := natstest.Dial(t, "", protocol.InProcess(k.Broker))
	var log natstest.LogBuffer
	replica, err := service.StartReplica(state, service.Options{Conn: conn, Version: "1.2.3", Logger: slog.New(slog.NewTextHandler(&log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(replica.Stop)
	backend.Fill(100, 4<<10) // enough for several chunks, each with a subject for its acknowledgement
	state.Fill(100, 4<<10)
	writes := len(backend.Writes())
	tooLong, err := k.Client.SubscribeSync(strings.Repeat("r", maxReplyBytes+1))
	if err != nil {
		t.Fatal(err)
	}
	for _, subject := range []string{
		"kv.put", "kv.put.a", "kv.delete.k.000001", "kv.get.a", "kv.batch", "kv.list", "kv.list.k", "kv.since",
		"kv.stale.get", "kv.stale.get.a", "kv.stale.list", "kv.stale.since",
	} {
		longest := 4096 - len(subject+"  0") // longest reply subject that a broker with default settings accepts in a request
		for _, length := range []int{longest, len(tooLong.Subject)} {
			if err := k.Client.PublishMsg(&nats.Msg{Subject: subject, Reply: strings.Repeat("r", length)}); err != nil {
				t.Fatal(err)
			}
		}
	}
	for op, entries := range map[string]int{"list": 100, "stale.list": 101} {
		listed := k.Ask("kv."+op, "", nil)
		if failure := listed.All(); failure != nil || len(listed.Changes) != entries {
			t.Errorf("after these requests kv.%s returns %d entries, %v", op, len(listed.Changes), failure)
		}
	}
	sub, err := k.Client.SubscribeSync(strings.Repeat("r", maxReplyBytes))
	if err != nil {
		t.Fatal(err)
	}
	if err := k.Client.PublishRequest("kv.list", sub.Subject, nil); err != nil {
		t.Fatal(err)
	}
	if m, err := sub.NextMsgWithContext(k.Ctx); err != nil || m.Reply == "" {
		t.Errorf("a reply subject of %d bytes gets %v, %v", maxReplyBytes, m, err)
	}
	if n := len(backend.Writes()); n != writes {
		t.Errorf("%d writes without a possible answer were carried out", n-writes)
	}
	for name, text := range map[string]string{"service": k.Log.String(), "replica": log.String()} {
		if n := strings.Count(text, "reply subject"); n != 1 {
			t.Errorf("the %s has logged %d lines, want 1:\n%s", name, n, text)
		}
	}

	// When both have stopped and their connections are flushed, every answer has arrived.
	k.Service.Stop()
	replica.Stop()
	for _, c := range []*nats.Conn{k.Service.Conn(), conn, k.Client} {
		if err := c.FlushWithContext(k.Ctx); err != nil {
			t.Fatal(err)
		}
	}
	if n, _, err := tooLong.Pending(); n != 0 || err != nil {
		t.Errorf("a reply subject of %d bytes gets %d answers, %v; want none", len(tooLong.Subject), n, err)
	}
}
