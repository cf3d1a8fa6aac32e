package service_test

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/service"
)

// TestLongInputIsAnswered checks that the error for a long request fits into a message. The
// error quotes the request, which may become four times as long by that.
func TestLongInputIsAnswered(t *testing.T) {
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
		"a header's name":     {"kv.put.a", "v", nats.Header{"Kv-" + name: {""}}, []string{`header "Kv-xxx`, "it accepts Kv-If-Rev, Kv-Request-Id, Kv-TTL"}},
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
			t.Errorf("%s: got %+v", what, got)
		}
	}
}
