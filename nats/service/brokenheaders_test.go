package service_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/service"
)

// TestBrokenHeadersAreRefused checks that every operation refuses a request if the client
// library has dropped some of its headers, so that no condition is ignored. The library drops
// all headers if it cannot parse a line, and those after an empty line, such as one from a value
// that ends with a line feed. However many such requests arrive, the log has a single line.
func TestBrokenHeadersAreRefused(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	var log natstest.LogBuffer
	replica, err := service.StartReplica(kvtest.NewReplicaBackend(), service.Options{
		Conn: natstest.Dial(t, "", protocol.InProcess(k.Broker)), Version: "1.2.3", Logger: slog.New(slog.NewTextHandler(&log, nil)),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(replica.Stop)
	r := k.Inbox(64)
	for _, subject := range []string{
		"kv.put.a", "kv.delete.a", "kv.get.a", "kv.batch", "kv.list", "kv.list.a", "kv.since",
		"kv.stale.get.a", "kv.stale.list", "kv.stale.since",
	} {
		for _, lines := range []string{"Kv-If-Rev: 7\r\ngarbage", "garbage\r\nKv-Request-Id: x", "Kv-If-Rev 7",
			"X-Other: y\r\n\r\nKv-If-Rev: 7", "\r\nKv-If-Rev: 7", "X-Other: y\n\r\nKv-TTL:1",
			"A:1\r\nB:2\r\nC:3\r\nD:4\r\n\r\nKv-TTL:1", "A:1\r\nB:2\r\nC:3\r\nD:4\r\nE:5\r\nF:6\r\nG:7\r\n\r\nKv-If-Rev:7",
			"A:1\nB:2\n\nKv-TTL:1", strings.Repeat("X-Other: y\r\n", 40) + "X-More: y\n\r\nKv-TTL: 1"} {
			k.SendRaw(subject, r.Prefix+".1", lines)
			if _, a := k.Next(r); a.Code != protocol.CodeBadRequest || !strings.Contains(a.Text, "headers cannot be parsed") {
				t.Errorf("%s with %q: %+v", subject, lines, a)
			}
		}
	}
	if len(k.Backend.Writes()) != 0 {
		t.Error("a request was carried out")
	}
	for name, text := range map[string]string{"service": k.Log.String(), "replica": log.String()} {
		if n := strings.Count(text, "cannot receive"); n != 1 {
			t.Errorf("the %s has logged %d lines, want 1:\n%s", name, n, text)
		}
	}
}

// TestMissingHeadersAreAccepted checks that requests without headers, or with an empty header
// block, are accepted.
func TestMissingHeadersAreAccepted(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	r := k.Inbox(4)
	if err := k.Client.PublishRequest("kv.put.a", r.Prefix+".1", []byte("v")); err != nil {
		t.Fatal(err)
	}
	if _, a := k.Next(r); a.Code != 0 {
		t.Errorf("without headers: %+v", a)
	}
	for _, lines := range []string{"X-Other: y", "X-Other:y", "X-Other:\ty \r\nX-Other:    z", "X-Other: y\nX-More:z", "X-Other:"} {
		k.SendRaw("kv.get.a", r.Prefix+".2", lines)
		if _, a := k.Next(r); a.Code != 0 || a.Value != "v" {
			t.Errorf("with %q: %+v", lines, a)
		}
	}
}
