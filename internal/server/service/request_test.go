package service_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/kvtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// TestServiceTTL checks the formats in which a put may state a time to live, and the remaining
// time in the reply to a get.
func TestServiceTTL(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	for text, want := range map[string]time.Duration{
		"30s": 30 * time.Second, "30": 30 * time.Second, "1h30m": 90 * time.Minute, "250ms": 250 * time.Millisecond, "87600h": 87600 * time.Hour,
	} {
		for _, name := range []string{protocol.HeaderTTL, "kv-ttl"} {
			if got := k.Request("kv.put.a", "v", nats.Header{name: {text}}); got.Code != 0 {
				t.Fatalf("put with the TTL %s = %+v, want success", text, got)
			}
			if e, _ := k.Backend.Get("a"); e.TTL != want {
				t.Errorf("put with the TTL %s stored %v, want %v", text, e.TTL, want)
			}
			m, err := k.Client.RequestWithContext(k.Ctx, "kv.get.a", nil)
			if err != nil || m.Header.Get(protocol.HeaderTTL) != want.String() {
				t.Errorf("get after a put with the TTL %s returned the headers %v, %v; want the TTL %v", text, m.Header, err, want)
			}
		}
	}
	if got := k.Request("kv.batch", `[{"op":"put","key":"a","value":""},{"op":"put","key":"b","value":"","ttl":"5m"}]`, nil); got.Code != 0 {
		t.Fatalf("a batch with a TTL = %+v, want success", got)
	}
	for key, want := range map[string]string{"a": "", "b": "5m0s"} {
		m, err := k.Client.RequestWithContext(k.Ctx, "kv.get."+key, nil)
		if err != nil || m.Header.Get(protocol.HeaderTTL) != want {
			t.Errorf("get %s returned the headers %v, %v; want the TTL %q", key, m.Header, err, want)
		}
	}
	k.Backend.Mu.Lock()
	k.Backend.Entries["due"] = protocol.Entry{TTL: 1}
	k.Backend.Mu.Unlock()
	if m, err := k.Client.RequestWithContext(k.Ctx, "kv.get.due", nil); err != nil || m.Header.Get(protocol.HeaderTTL) != "1ms" {
		t.Errorf("get of a key that is about to expire = %v, %v; want the TTL 1ms", m, err)
	}

	before := k.Backend.Writes()
	for _, text := range []string{"", "0", "0s", "-1s", "1 h", "forever", "5000000000", "1e3", "9223372036854775808ns"} {
		got := k.Request("kv.put.a", "v", nats.Header{protocol.HeaderTTL: {text}})
		if got.Code != protocol.CodeBadRequest || !strings.Contains(got.Text, protocol.HeaderTTL) || !strings.Contains(got.Text, "30s") {
			t.Errorf("put with the TTL %q = %+v, want a 400 with the header's name and an example", text, got)
		}
		got = k.Request("kv.batch", `[{"op":"put","key":"a","value":"","ttl":"`+text+`"}]`, nil)
		if got.Code != protocol.CodeBadRequest || !strings.Contains(got.Text, "ttl") || !strings.Contains(got.Text, "30s") {
			t.Errorf("a batch with the TTL %q = %+v, want a 400 with the field's name and an example", text, got)
		}
	}
	for what, got := range map[string]kvtest.Answer{
		"two of a put":      k.Request("kv.put.a", "", nats.Header{protocol.HeaderTTL: {"1s", "1s"}}),
		"of a delete":       k.Request("kv.delete.a", "", nats.Header{protocol.HeaderTTL: {"1s"}}),
		"of a get":          k.Request("kv.get.a", "", nats.Header{protocol.HeaderTTL: {"1s"}}),
		"of a batch":        k.Request("kv.batch", "[]", nats.Header{protocol.HeaderTTL: {"1s"}}),
		"of a delete in it": k.Request("kv.batch", `[{"op":"delete","key":"a","ttl":"1s"}]`, nil),
	} {
		if got.Code != protocol.CodeBadRequest {
			t.Errorf("the TTL %s: got %+v, want 400", what, got)
		}
	}
	if after := k.Backend.Writes(); !slices.Equal(before, after) {
		t.Errorf("rejected requests proposed the writes %q", after[len(before):])
	}
}

// TestServiceRequestID checks that the backend gets the ID of each request.
func TestServiceRequestID(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	k.Request("kv.put.a", "v", nats.Header{protocol.HeaderRequestID: {"one"}})
	k.Request("kv.batch", `[{"op":"put","key":"a","value":""}]`, nats.Header{"kv-request-id": {"two"}})
	k.Request("kv.delete.a", "", nats.Header{protocol.HeaderRequestID: {"three"}, protocol.HeaderIfRev: {"2"}})
	k.Request("kv.put.a", "v", nil)
	want := []string{"one", "two", "three", ""}
	for what, header := range map[string]nats.Header{"empty": {protocol.HeaderRequestID: {""}}, "two": {protocol.HeaderRequestID: {"a", "b"}}} {
		for _, subject := range []string{"kv.put.a", "kv.delete.a", "kv.batch", "kv.get.a"} {
			if got := k.Request(subject, "[]", header); got.Code != protocol.CodeBadRequest || !strings.Contains(got.Text, protocol.HeaderRequestID) {
				t.Errorf("%s, %s: got %+v, want a 400 that mentions the header", subject, what, got)
			}
		}
	}
	k.Backend.Mu.Lock()
	defer k.Backend.Mu.Unlock()
	if !slices.Equal(k.Backend.Requests, want) {
		t.Errorf("the request IDs are %q, want %q", k.Backend.Requests, want)
	}
}

// TestForeignHeaders checks that a condition or a time to live under a name that has no effect
// here is rejected, and that the error names the right header. Headers that client libraries add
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
			t.Errorf("%s: got %+v, want a 400 that mentions the header and %s", name, got, says)
		}
	}
	if got := k.Request("kv.get.a", "", nats.Header{"Nats-TTL": {"1s"}}); got.Code != protocol.CodeBadRequest || !strings.Contains(got.Text, "omit it") {
		t.Errorf("get with Nats-TTL = %+v, want a 400 that advises omitting it", got)
	}
	if calls := k.Backend.Writes(); len(calls) != 0 {
		t.Errorf("rejected requests proposed the writes %v", calls)
	}
	for _, name := range []string{"Nats-Msg-Id", "Nats-Trace-Dest", "Nats-Stream", "Nats-Sequence", "traceparent", "X-Request-Id", "Content-Type"} {
		if got := k.Request("kv.put.a", "v", nats.Header{name: {"1"}}); got.Code != 0 {
			t.Errorf("put with the header %s = %+v, want success", name, got)
		}
	}
}

// TestBrokenHeadersAreRejected checks that every operation refuses a request if the client library
// has dropped some of its headers, so that no condition is ignored. The library drops all headers
// if it cannot parse a line, and those after an empty line, such as one from a value that ends with
// a line feed.
func TestBrokenHeadersAreRejected(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	replica, err := service.StartReplica(kvtest.NewReplicaBackend(), service.Options{
		Conn: natstest.Dial(t, "", protocol.InProcess(k.Broker)), Version: "1.2.3",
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
				t.Errorf("%s with the headers %q = %+v, want a 400 about unparsable headers", subject, lines, a)
			}
		}
	}
	if len(k.Backend.Writes()) != 0 {
		t.Error("a request with broken headers was applied")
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
		t.Errorf("a request without headers = %+v, want success", a)
	}
	for _, lines := range []string{"X-Other: y", "X-Other:y", "X-Other:\ty \r\nX-Other:    z", "X-Other: y\nX-More:z", "X-Other:"} {
		k.SendRaw("kv.get.a", r.Prefix+".2", lines)
		if _, a := k.Next(r); a.Code != 0 || a.Value != "v" {
			t.Errorf("get with the headers %q = %+v, want the value v", lines, a)
		}
	}
}

// TestBothSpellingsOfWhiteSpace checks that a request may contain blanks beyond ASCII either as
// they are or percent-encoded. Lists contain them as they are, and subjects of events
// percent-encoded.
func TestBothSpellingsOfWhiteSpace(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	const key, raw, escaped = "app.a\u00a0b\u3000c", "app.a\u00a0b\u3000c", "app.a%C2%A0b%E3%80%80c"
	revision := k.Request("kv.put."+raw, "v", nil).Revision
	for _, form := range []string{raw, escaped} {
		if got := k.Request("kv.get."+form, "", nil); got != (kvtest.Answer{Value: "v", Revision: revision}) {
			t.Errorf("get %q = %+v, want the value v at revision %d", form, got, revision)
		}
		for subject, pattern := range map[string]string{"kv.list": form, "kv.list.app": "app.>", "kv.list." + form: escaped, "kv.list." + escaped: raw} {
			m, err := k.Client.RequestWithContext(k.Ctx, subject, []byte(pattern))
			if err != nil || !strings.Contains(string(m.Data), " 1 "+raw+"\nv\n") {
				t.Errorf("%q with the pattern %q = %v, %v; want the key's entry", subject, pattern, m, err)
			}
		}
		if got := k.Request("kv.batch", `[{"op":"put","key":"`+form+`","value":"v"}]`, nil); got.Code != 0 {
			t.Errorf("a batch with the key %q = %+v, want success", form, got)
		}
		revision++
	}
	var s protocol.Subjects
	if got := s.Event(key); got != "watch."+escaped {
		t.Errorf("Event() = %q, want the escaped spelling", got)
	}
	if got := s.Events(raw); got != "watch."+escaped {
		t.Errorf("Events() = %q, want the escaped spelling", got)
	}
	if got := s.Request("get", key); got != "kv.get."+raw {
		t.Errorf("Request() = %q, want the raw spelling", got)
	}
	for _, form := range []string{raw, escaped} {
		if got, err := s.DecodeEvent(protocol.EventMessage("watch."+form, &fanout.Event{Op: fanout.Put, Revision: 1})); err != nil || got.Key != key {
			t.Errorf("the event on %q decodes to %+v, %v; want the key %q", form, got, err, key)
		}
	}
}
