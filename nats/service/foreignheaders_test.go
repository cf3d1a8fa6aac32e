package service_test

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/protocol"
)

// TestForeignHeaders checks that a condition or a time to live under a name that has no effect
// here is refused, and that the error names the right header. Headers that client libraries add
// on their own are accepted.
func TestForeignHeaders(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	for name, says := range map[string]string{
		"Nats-TTL":                            "use Kv-TTL",
		"nats-ttl":                            "use Kv-TTL",
		"Nats-Expected-Last-Subject-Sequence": "use Kv-If-Rev",
		"Nats-Expected-Last-Sequence":         "use Kv-If-Rev",
		"Nats-Expected-Last-Msg-Id":           "use Kv-If-Rev",
		"Nats-Expected-Stream":                "use Kv-If-Rev",
		"Nats-Rollup":                         "omit it",
		"Nats-Incr":                           "omit it",
		"Nats-Schedule":                       "omit it",
		"Nats-Batch-Id":                       "omit it",
		"KV-Operation":                        "it accepts Kv-If-Rev, Kv-Request-Id, Kv-TTL",
		"Kv-If-Revision":                      "it accepts Kv-If-Rev, Kv-Request-Id, Kv-TTL",
		"Kv-Tll":                              "it accepts",
		"Kv_TTL":                              "it accepts",
		"KvIfRev":                             "it accepts",
		"If-Rev":                              "it accepts",
		"TTL":                                 "it accepts",
	} {
		got := k.Request("kv.put.a", "v", nats.Header{name: {"1"}})
		if got.Code != protocol.CodeBadRequest || !strings.Contains(got.Text, name) || !strings.Contains(got.Text, says) {
			t.Errorf("%s: %+v, want 400 that says %s", name, got, says)
		}
	}
	if got := k.Request("kv.get.a", "", nats.Header{"Nats-TTL": {"1s"}}); got.Code != protocol.CodeBadRequest || !strings.Contains(got.Text, "omit it") {
		t.Errorf("get: %+v", got)
	}
	if calls := k.Backend.Writes(); len(calls) != 0 {
		t.Errorf("proposed: %v", calls)
	}
	for _, name := range []string{"Nats-Msg-Id", "Nats-Trace-Dest", "Nats-Stream", "Nats-Sequence", "traceparent", "X-Request-Id", "Content-Type"} {
		if got := k.Request("kv.put.a", "v", nats.Header{name: {"1"}}); got.Code != 0 {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
