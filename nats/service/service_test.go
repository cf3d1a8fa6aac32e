package service_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/service"
)

func TestServiceChecksOptions(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	if _, err := service.Start(nil, service.Options{Conn: k.Client, Version: "1.0.0"}); !errors.Is(err, fanout.ErrBadOption) {
		t.Errorf("no backend: error is %v, want ErrBadOption", err)
	}
	for name, o := range map[string]service.Options{
		"no connection": {Version: "1.0.0"},
		"bad root":      {Conn: k.Client, Version: "1.0.0", Subjects: protocol.Subjects{KV: ">"}},
	} {
		if _, err := service.Start(k.Backend, o); !errors.Is(err, fanout.ErrBadOption) {
			t.Errorf("%s: error is %v, want ErrBadOption", name, err)
		}
	}
	if _, err := service.Start(k.Backend, service.Options{Conn: k.Client, Version: "one"}); err == nil {
		t.Error("an invalid version was accepted")
	}
}

func TestServicePutGetDelete(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	for i, step := range []struct {
		subject, value string
		want           kvtest.Answer
	}{
		{"kv.get.a", "", kvtest.Answer{Code: protocol.CodeNotFound}},
		{"kv.put.a", "one", kvtest.Answer{Revision: 1}},
		{"kv.get.a", "", kvtest.Answer{Value: "one", Revision: 1}},
		{"kv.put.a", "", kvtest.Answer{Revision: 2}},
		{"kv.get.a", "", kvtest.Answer{Value: "", Revision: 2}},
		{"kv.put.a.%2Eb%20%FF", "exotic", kvtest.Answer{Revision: 3}},
		{"kv.get.a.%2Eb%20%FF", "", kvtest.Answer{Value: "exotic", Revision: 3}},
		{"kv.delete.a", "", kvtest.Answer{Revision: 4}},
		{"kv.get.a", "", kvtest.Answer{Code: protocol.CodeNotFound}},
		{"kv.delete.a", "", kvtest.Answer{Code: protocol.CodeNotFound}},
	} {
		got := k.Request(step.subject, step.value, nil)
		got.Text = ""
		if got != step.want {
			t.Fatalf("step %d, %s: got %+v, want %+v", i, step.subject, got, step.want)
		}
	}
	if e, err := k.Backend.Get("a..b \xff"); string(e.Value) != "exotic" {
		t.Errorf("the backend has %+v, %v", e, err)
	}
}

func TestServiceIfRev(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	for i, step := range []struct {
		op     string
		header nats.Header
		want   protocol.Code
	}{
		{"put", kvtest.IfRev("1"), protocol.CodeConflict},
		{"put", kvtest.IfRev("0"), 0}, // revision 1
		{"put", kvtest.IfRev("0"), protocol.CodeConflict},
		{"put", kvtest.IfRev("1"), 0}, // revision 2
		{"put", nats.Header{"kv-if-rev": {"1"}}, protocol.CodeConflict},
		{"put", nats.Header{"kv-if-rev": {"2"}}, 0}, // revision 3
		{"put", nats.Header{"KV-IF-REV": {"2"}}, protocol.CodeConflict},
		{"delete", kvtest.IfRev("2"), protocol.CodeConflict},
		{"delete", kvtest.IfRev("3"), 0},
		{"put", nats.Header{"Other": {"1"}, "Nats-Msg-Id": {"1"}, "Kv": {"1"}}, 0},
	} {
		if got := k.Request("kv."+step.op+".a", "v", step.header); got.Code != step.want {
			t.Fatalf("step %d, %s %v: got %+v, want %d", i, step.op, step.header, got, step.want)
		}
	}
	before, _ := k.Backend.Count()
	for _, header := range []nats.Header{
		kvtest.IfRev(""), kvtest.IfRev("x"), kvtest.IfRev("-1"), kvtest.IfRev("+1"), kvtest.IfRev("1.0"), kvtest.IfRev("0x1"), kvtest.IfRev("18446744073709551616"),
		kvtest.IfRev("5", "5"), kvtest.IfRev("0", "5"), {protocol.HeaderIfRev: {"5"}, "kv-if-rev": {"5"}},
	} {
		for _, op := range []string{"put", "delete"} {
			got := k.Request("kv."+op+".a", "v", header)
			if got.Code != protocol.CodeBadRequest || !strings.Contains(got.Text, protocol.HeaderIfRev) {
				t.Errorf("%s %v: got %+v, want 400 that names the header", op, header, got)
			}
		}
	}
	if after, _ := k.Backend.Count(); after != before {
		t.Errorf("%d of the bad requests were proposed", after-before)
	}
}

// TestServiceRefusesUnknownHeaders checks that headers that may have a meaning in another
// version are refused, in any spelling, so that no condition is ignored.
func TestServiceRefusesUnknownHeaders(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	for _, name := range []string{"Kv-Min-Rev", "kv-request", "KV-LEASE", "Kv-", "kv-if-rev-2"} {
		for _, op := range []string{"put", "delete", "get"} {
			if got := k.Request("kv."+op+".a", "v", nats.Header{name: {"0"}}); got.Code != protocol.CodeBadRequest {
				t.Errorf("%s with header %q: got %+v, want 400", op, name, got)
			}
		}
	}
	// Not every client library normalizes the names of headers.
	r := k.Inbox(10)
	for _, name := range []string{"Kv-If-Rev ", " Kv-If-Rev", "\tkv-if-rev\t", "kv-if-r\u00e9v", "kv-\x00"} {
		k.SendRaw("kv.put.a", r.Prefix+".0", name+": 0")
		if _, got := k.Next(r); got.Code != protocol.CodeBadRequest {
			t.Errorf("put with header %q: got %+v, want 400", name, got)
		}
	}
	if got := k.Request("kv.get.a", "", kvtest.IfRev("0")); got.Code != protocol.CodeBadRequest {
		t.Errorf("a read with a condition: got %+v, want 400", got)
	}
	if writes, proofs := k.Backend.Count(); writes+proofs > 0 {
		t.Errorf("the backend was asked for %d writes and %d proofs", writes, proofs)
	}
}

func TestServiceRefusesBadKeys(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	for _, op := range []string{"put", "delete", "get"} {
		for form, want := range map[string]protocol.Code{
			"":                                      protocol.CodeBadRequest,
			".a%2":                                  protocol.CodeBadRequest,
			".%zz":                                  protocol.CodeBadRequest,
			".%41":                                  protocol.CodeBadRequest,
			".%2e":                                  protocol.CodeBadRequest,
			".a%2Eb":                                protocol.CodeBadRequest, // this dot must not be escaped
			".\x01":                                 protocol.CodeBadRequest,
			".\xff":                                 protocol.CodeBadRequest,
			"." + strings.Repeat("k", 1024):         0,
			"." + strings.Repeat("k", 1025):         protocol.CodeTooLarge,
			"." + strings.Repeat("%FF", 1024):       0,
			"." + strings.Repeat("%FF", 1024) + "k": protocol.CodeTooLarge,
		} {
			if op != "put" && want == 0 {
				continue
			}
			got := k.Request("kv."+op+form, "v", nil)
			if got.Code != want {
				t.Errorf("%s %.20q: got %+v, want %d", op, form, got, want)
			}
		}
		if got := k.Request("kv."+op, "v", nil); !strings.Contains(got.Text, "kv."+op+".<key>") {
			t.Errorf("a missing key is answered with %q", got.Text)
		}
	}
	if writes, _ := k.Backend.Count(); writes != 2 {
		t.Errorf("%d writes were proposed, want 2", writes)
	}
}

func TestServicePassesOnErrors(t *testing.T) {
	t.Parallel()
	backend := kvtest.NewBackend()
	k := kvtest.Start(t, backend)
	for _, c := range []struct {
		err  error
		want kvtest.Answer
	}{
		{&protocol.Error{Code: protocol.CodeBusy, Description: "later"}, kvtest.Answer{Code: protocol.CodeBusy, Text: "later"}},
		{&protocol.Error{Code: protocol.CodeUnknown, Description: "read to know"}, kvtest.Answer{Code: protocol.CodeUnknown, Text: "read to know"}},
		{fmt.Errorf("around: %w", &protocol.Error{Code: protocol.CodeUnavailable, Description: "not here"}), kvtest.Answer{Code: protocol.CodeUnavailable, Text: "not here"}},
		{&protocol.Error{Code: protocol.CodeConflict, Description: "two\r\nlines: x"}, kvtest.Answer{Code: protocol.CodeConflict, Text: "two  lines: x"}},
		{errors.New("disk on fire"), kvtest.Answer{Code: protocol.CodeInternal, Text: "disk on fire"}},
		// Clients recognize an error by its description, so there must be one.
		{&protocol.Error{Code: protocol.CodeConflict}, kvtest.Answer{Code: protocol.CodeConflict, Text: "no details available"}},
		{errors.New(""), kvtest.Answer{Code: protocol.CodeInternal, Text: "no details available"}},
	} {
		backend.Mu.Lock()
		backend.Refuse = c.err
		backend.Mu.Unlock()
		for _, op := range []string{"put", "delete", "get"} {
			if got := k.Request("kv."+op+".a", "v", nil); got != c.want {
				t.Errorf("%s with %q: got %+v, want %+v", op, c.err, got, c.want)
			}
		}
	}
	if log := k.Log.String(); strings.Count(log, "disk on fire") != 3 || strings.Contains(log, "later") {
		t.Errorf("only internal errors should be logged, but the log is:\n%s", log)
	}
}

// TestServiceValueTooLargeForBroker checks that a client gets an error if a stored value exceeds
// the broker's maximum payload.
func TestServiceValueTooLargeForBroker(t *testing.T) {
	t.Parallel()
	const limit = 4096
	backend := kvtest.NewBackend()
	backend.Entries["big"] = protocol.Entry{Value: make([]byte, limit), Revision: 7}
	k := kvtest.Start(t, backend, func(o *server.Options) { o.MaxPayload = limit })
	if got := k.Request("kv.get.big", "", nil); got.Code != protocol.CodeTooLarge {
		t.Errorf("got %+v, want 413", got)
	}
}

func TestServiceIsAMicroService(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	k.Request("kv.put.a", "v", nil)
	k.Request("kv.put.%zz", "v", nil)
	ask := func(verb string, v any) {
		t.Helper()
		for _, subject := range []string{"$SRV." + verb, "$SRV." + verb + ".watchcast"} {
			m, err := k.Client.RequestWithContext(k.Ctx, subject, nil)
			if err != nil {
				t.Fatal(err)
			}
			if err := json.Unmarshal(m.Data, v); err != nil {
				t.Fatal(err)
			}
		}
	}
	var ping micro.Ping
	ask("PING", &ping)
	if ping.Name != "watchcast" || ping.Version != "1.2.3" || ping.Metadata["node"] != "n1" {
		t.Errorf("the reply to a ping is %+v", ping)
	}
	var info micro.Info
	ask("INFO", &info)
	var endpoints []string
	for _, e := range info.Endpoints {
		if e.QueueGroup != "" {
			t.Errorf("endpoint %s is in queue group %q", e.Name, e.QueueGroup)
		}
		endpoints = append(endpoints, e.Name+" "+e.Subject)
	}
	if want := []string{"batch kv.batch", "batch-within kv.batch.>", "put kv.put.>", "delete kv.delete.>", "renew kv.renew.>", "get kv.get.>", "list kv.list", "list-within kv.list.>", "since kv.since", "since-within kv.since.>"}; !slices.Equal(endpoints, want) {
		t.Errorf("the endpoints are %q, want %q", endpoints, want)
	}
	wait.Eventually(t, "the statistics count both requests and the error", func() bool {
		var stats micro.Stats
		ask("STATS", &stats)
		put := stats.Endpoints[2]
		return put.NumRequests == 2 && put.NumErrors == 1 && strings.HasPrefix(put.LastError, "400:")
	})
	k.Service.Stop()
	wait.Eventually(t, "the service is no longer found", func() bool {
		ctx, cancel := context.WithCancel(k.Ctx)
		defer cancel()
		_, err := k.Client.RequestWithContext(ctx, "$SRV.PING.watchcast", nil)
		return errors.Is(err, nats.ErrNoResponders)
	})
}

// FuzzService checks that any request gets exactly one well-formed answer, and none that is an
// internal error.
func FuzzService(f *testing.F) {
	k := kvtest.Start(f, kvtest.NewBackend())
	f.Add("put", "a", "Kv-If-Rev", "0", []byte("v"))
	f.Add("get", "a%20b", "kv-ttl", "", []byte(nil))
	f.Add("delete", "%", "Kv-If-Rev", "99999999999999999999", []byte(nil))
	f.Add("put", "a..b", "x", "y", []byte("v"))
	f.Add("put", "*", "Kv-If-Rev", "\xff", []byte("v"))
	f.Add("get", ">", ":", ":", []byte("v"))
	f.Fuzz(func(t *testing.T, op, form, name, value string, data []byte) {
		if len(form) > 3500 || len(op) > 100 || len(name)+len(value)+len(data) > 1<<19 {
			return // exceeds the broker's limits
		}
		ctx := natstest.Context(t) // the context of k limits the whole fuzzing
		m, err := k.Client.RequestMsgWithContext(ctx, &nats.Msg{Subject: "kv." + op + "." + form, Header: nats.Header{name: {value}}, Data: data})
		if errors.Is(err, nats.ErrBadSubject) || errors.Is(err, nats.ErrBadHeaderMsg) || errors.Is(err, nats.ErrNoResponders) {
			return // the client library does not send such a request, or no endpoint has this subject
		}
		if err != nil {
			t.Fatal(err)
		}
		if a, err := kvtest.ReadAnswer(m); err != nil || a.Code == protocol.CodeInternal {
			t.Fatalf("got %+v, %v", a, err)
		}
	})
}
