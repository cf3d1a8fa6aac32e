package service_test

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/kvtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// TestHeadersAreASCII checks that the headers of a reply are printable ASCII whatever the
// request contains. With other characters, some client libraries take an error for a success.
func TestHeadersAreASCII(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend(), func(o *server.Options) { o.MaxPayload = 4096 })
	k.Request("kv.put.k", "v", nats.Header{protocol.HeaderTTL: {"1h"}})
	for what, m := range map[string]*nats.Msg{
		"an answer":            {Subject: "kv.get.k"},
		"a list":               {Subject: "kv.list"},
		"no such key":          {Subject: "kv.get.Größe"},
		"a spelling of a key":  {Subject: "kv.put.Größe%41"},
		"a value of a header":  {Subject: "kv.put.k", Header: nats.Header{protocol.HeaderIfRev: {"größer"}}},
		"a pattern":            {Subject: "kv.list", Data: []byte("Größe*")},
		"a scope":              {Subject: "kv.list.Größe", Data: []byte("Länge")},
		"a key in a batch":     {Subject: "kv.batch", Data: []byte(`[{"op":"delete","key":"Größe"}]`)},
		"a field in a batch":   {Subject: "kv.batch", Data: []byte(`[{"Größe":1}]`)},
		"much of it":           {Subject: "kv.batch", Data: []byte(`[{"` + strings.Repeat("ß\u2028\U0001F600", 300) + `":1}]`)},
		"control and no UTF-8": {Subject: "kv.batch", Data: []byte(`[{"op":"delete","key":"` + "%ff\xff" + `"}]`)},
	} {
		reply, err := k.Client.RequestMsgWithContext(k.Ctx, m)
		if err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		for name, values := range reply.Header {
			for _, value := range append(values, name) {
				if strings.ContainsFunc(value, func(r rune) bool { return r < ' ' || r > '~' }) {
					t.Errorf("%s: header %s is %q, want only printable ASCII", what, name, value)
				}
			}
		}
		if fails := what != "an answer" && what != "a list"; fails != (reply.Header.Get(micro.ErrorHeader) != "") {
			t.Errorf("%s: the reply has the headers %v; want an error: %t", what, reply.Header, fails)
		}
	}
}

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
		t.Errorf("the connection's error handler was called with %v", err)
	default:
	}
}

// TestOversizedInputGetsAReply checks that the error for a long request fits into a message. The
// error quotes the request, which may become four times as long by that.
func TestOversizedInputGetsAReply(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend(), func(o *server.Options) { o.MaxPayload = 4096 })
	replica, err := service.StartReplica(kvtest.NewReplicaBackend(), service.Options{Conn: natstest.Dial(t, "", protocol.InProcess(k.Broker)), Version: "1.2.3"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(replica.Stop)
	long, name := strings.Repeat("\x01", 3000), strings.Repeat("x", 3900)
	for what, c := range map[string]struct {
		subject, payload string
		header           nats.Header
		says             []string // beginning and end of the error
	}{
		"a header's value":    {"kv.put.a", "v", nats.Header{protocol.HeaderTTL: {long}}, []string{`header Kv-TTL is "\x01`, "or a number of seconds"}},
		"a header's name":     {"kv.put.a", "v", nats.Header{"Kv-" + name: {""}}, []string{`header "Kv-xxx`, "Kv-Spelling, Kv-Place, Kv-Message"}},
		"one of a list":       {"kv.list", ">", nats.Header{"Kv-" + name: {""}}, []string{`header "Kv-xxx`, "it accepts Kv-After, Kv-At"}},
		"one of a stale get":  {"kv.stale.get.a", "", nats.Header{protocol.HeaderMinRev: {long}}, []string{`header Kv-Min-Rev is "\x01`, "last write, or current"}},
		"an unknown field":    {"kv.batch", `[{"` + name + `":1}]`, nil, []string{"the batch cannot be parsed", `"if_rev":7}]`}},
		"one of long letters": {"kv.batch", `[{"` + strings.Repeat("é€", 750) + `":1}]`, nil, []string{"the batch cannot be parsed", `"if_rev":7}]`}},
		"an invalid key":      {"kv.put." + strings.Repeat("%41", 500), "v", nil, []string{"bad key", "if the key itself contains the %"}},
		"an invalid pattern":  {"kv.list", "a*" + name[:3000], nil, []string{"bad pattern", "for the character itself"}},
	} {
		got := k.Request(c.subject, c.payload, c.header)
		if got.Code != protocol.CodeBadRequest || !strings.HasPrefix(got.Text, c.says[0]) || !strings.HasSuffix(got.Text, c.says[1]) ||
			!strings.Contains(got.Text, " ... ") || len(got.Text) > 512 || !utf8.ValidString(got.Text) {
			t.Errorf("%s: got %+v, want a 400 shortened to 512 bytes of UTF-8 that starts with %q and ends with %q", what, got, c.says[0], c.says[1])
		}
	}
}

// TestLongReplySubject checks that a request with a very long reply subject is ignored and
// logged in a single line, while all others are served. The client chooses the reply subject.
// If it makes a line of the reply too long, the broker closes the service's connection for
// good.
func TestLongReplySubject(t *testing.T) {
	const maxReplyBytes = 3072 // documented in docs/reference/protocol.md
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
			t.Errorf("afterwards kv.%s returned %d entries, %v; want %d", op, len(listed.Changes), failure, entries)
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
		t.Errorf("a request with a reply subject of %d bytes got %v, %v; want a chunk to acknowledge", maxReplyBytes, m, err)
	}
	if n := len(backend.Writes()); n != writes {
		t.Errorf("%d writes were applied although no reply was possible", n-writes)
	}
	for name, text := range map[string]string{"service": k.Log.String(), "replica": log.String()} {
		if n := strings.Count(text, "reply subject"); n != 1 {
			t.Errorf("the %s logged %d lines, want 1:\n%s", name, n, text)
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
		t.Errorf("a request with a reply subject of %d bytes got %d replies, %v; want none", len(tooLong.Subject), n, err)
	}
}

// TestNoReplyOnReservedSubjects: the NATS server lets the service publish anywhere, as with one
// user for both connections of a node.
func TestNoReplyOnReservedSubjects(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	k.Request("kv.put.k", "v", nil)
	replies, err := k.Client.SubscribeSync("*.*.forged")
	if err != nil {
		t.Fatal(err)
	}
	for _, subject := range []string{"kv.get.k", "kv.get.missing", "kv.get", "kv.put.other", "kv.batch", "kv.list", "kv.since", "$SRV.PING", "$SRV.INFO.watchcast", "$SRV.STATS"} {
		for _, root := range []string{"kv.put", "kv.ack", "watch.a", "_watch.a", "_watch_bundles.a", "$KV.a", "inbox.a"} {
			if err := k.Client.PublishRequest(subject, root+".forged", nil); err != nil {
				t.Fatal(err)
			}
		}
		if m, err := replies.NextMsgWithContext(k.Ctx); err != nil || m.Subject != "inbox.a.forged" {
			t.Fatalf("%s: the first reply is %+v (%v), want one in the inbox", subject, m, err)
		}
	}
}
