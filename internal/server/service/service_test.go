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
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/kvtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

func TestServiceChecksOptions(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	if _, err := service.Start(nil, service.Options{Conn: k.Client, Version: "1.0.0"}); !errors.Is(err, fanout.ErrBadOption) {
		t.Errorf("Start without a backend = %v, want ErrBadOption", err)
	}
	for name, o := range map[string]service.Options{
		"no connection": {Version: "1.0.0"},
		"bad root":      {Conn: k.Client, Version: "1.0.0", Subjects: protocol.Subjects{KV: ">"}},
	} {
		if _, err := service.Start(k.Backend, o); !errors.Is(err, fanout.ErrBadOption) {
			t.Errorf("%s: Start() = %v, want ErrBadOption", name, err)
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
		t.Errorf("the backend holds %+v, %v; want the value exotic", e, err)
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
				t.Errorf("%s %v: got %+v, want a 400 that mentions the header", op, header, got)
			}
		}
	}
	if after, _ := k.Backend.Count(); after != before {
		t.Errorf("%d of the bad requests were proposed", after-before)
	}
}

// TestServiceRejectsUnknownHeaders checks that headers that may have a meaning in another
// version are rejected, in any spelling, so that no condition is ignored.
func TestServiceRejectsUnknownHeaders(t *testing.T) {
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
		t.Errorf("the backend received %d writes and %d leadership checks, want none", writes, proofs)
	}
}

func TestServiceRejectsBadKeys(t *testing.T) {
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
			t.Errorf("the error for a missing key is %q, want it to show the subject's form", got.Text)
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
// the NATS server's maximum payload.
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
		t.Errorf("the reply to a ping is %+v, want watchcast 1.2.3 on node n1", ping)
	}
	var info micro.Info
	ask("INFO", &info)
	var endpoints []string
	for _, e := range info.Endpoints {
		if e.QueueGroup != "" {
			t.Errorf("endpoint %s is in queue group %q, want none", e.Name, e.QueueGroup)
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

// FuzzService checks that any request gets exactly one well-formed reply, and none that is an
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
			t.Fatalf("got %+v, %v; want a well-formed reply and no internal error", a, err)
		}
	})
}

func TestServiceBatch(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	batch := `[{"op":"put","key":"a","value":"text","if_rev":0}, {"op":"put","key":"b.%2Ec","base64":"AP8="}, {"op":"put","key":"d","value":""}]`
	if got := k.Request("kv.batch", batch, nil); got != (kvtest.Answer{Revision: 1}) {
		t.Fatalf("batch = %+v, want revision 1", got)
	}
	for key, want := range map[string]string{"a": "text", "b.%2Ec": "\x00\xff", "d": ""} {
		if got := k.Request("kv.get."+key, "", nil); got != (kvtest.Answer{Value: want, Revision: 1}) {
			t.Errorf("get %s = %+v, want %q at revision 1", key, got, want)
		}
	}
	got := k.Request("kv.batch", `[{"op":"delete","key":"d"},{"op":"put","key":"a","value":"late","if_rev":7}]`, nil)
	if got.Code != protocol.CodeConflict {
		t.Errorf("a batch with a failing condition = %+v, want CodeConflict", got)
	}
	if got := k.Request("kv.get.d", "", nil); got.Code != 0 {
		t.Errorf("get d = %+v, want the key to survive the rejected batch", got)
	}
	if got := k.Request("kv.batch", `[{"op":"delete","key":"d"}]`, nil); got != (kvtest.Answer{Revision: 2}) {
		t.Errorf("a batch of one delete = %+v, want revision 2", got)
	}
}

// TestServiceRejectsBadBatches checks that a malformed batch is not proposed, and gets an error
// of one line that says what is wrong.
func TestServiceRejectsBadBatches(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	for name, c := range map[string]struct{ payload, says string }{
		"nothing":            {"", "send ["},
		"no JSON":            {"hello", "send ["},
		"an object":          {`{"op":"put","key":"a","value":""}`, "send ["},
		"cut short":          {`[{"op":"put","key":"a","value":""}`, "send ["},
		"two batches":        {`[] []`, "unexpected data"},
		"an unknown field":   {`[{"op":"put","key":"a","value":"","ttl":5}]`, "ttl"},
		"no operation":       {`[{"key":"a","value":""}]`, "put, delete, renew, check or unchanged"},
		"another operation":  {`[{"op":"delete","key":"b"},{"op":"get","key":"a"}]`, "operation 1"},
		"no key":             {`[{"op":"delete"}]`, "key"},
		"a malformed key":    {`[{"op":"delete","key":"a%zz"}]`, "key"},
		"no value":           {`[{"op":"put","key":"a"}]`, "one value"},
		"two values":         {`[{"op":"put","key":"a","value":"","base64":"AA=="}]`, "one value"},
		"a value to delete":  {`[{"op":"delete","key":"a","value":""}]`, "no value"},
		"a bad base64":       {`[{"op":"put","key":"a","base64":"!"}]`, "base64"},
		"not UTF-8":          {"[{\"op\":\"put\",\"key\":\"a\",\"value\":\"\xff\"}]", "UTF-8"},
		"half of a pair":     {`[{"op":"put","key":"a","value":"x\ud83d"}]`, `\ud83d, an unpaired surrogate; send binary values as base64`},
		"the other half":     {`[{"op":"put","key":"a","value":"\\\uDE00\ud83d\ude00"}]`, `\uDE00, an unpaired surrogate`},
		"halves in disorder": {`[{"op":"put","key":"a","value":"\ude00\ud83d"}]`, `\ude00, an unpaired surrogate`},
		"half, and text":     {`[{"op":"put","key":"a","value":"\ud83dude00"}]`, `\ud83d, an unpaired surrogate`},
		"half in a key":      {`[{"op":"put","key":"a\ud800","value":""}]`, `\ud800, an unpaired surrogate`},
		"a bad condition":    {`[{"op":"delete","key":"a","if_rev":-1}]`, "if_rev"},
		"a condition twice":  {`[{"op":"delete","key":"b"},{"op":"delete","key":"a","if_rev":7,"if_rev":null}]`, `operation 1 of the batch has the field "if_rev" twice; specify it once`},
		"one in other case":  {`[{"op":"delete","key":"a","if_rev":7,"IF_REV":null}]`, `operation 0 of the batch has the unknown field "IF_REV"; write "if_rev"`},
		"other case alone":   {`[{"op":"delete","\u212aey":"a"}]`, `write "key"`},
		"one in escapes":     {`[{"op":"delete","key":"a","if_rev":7 , "if\u005frev" : null}]`, `the field "if_rev" twice`},
		"behind a quote":     {`[{"op":"put","key":"a","value":"\\\"{","base64":null,"if_rev":7,"if_rev":null}]`, `the field "if_rev" twice`},
		"a condition's text": {`[{"op":"delete","key":"b"},{"op":"delete","key":"a","if_rev":"1"}]`, "operation 1: if_rev is a string, but should be a non-negative integer"},
		"a value's number":   {`[{"op":"put","key":"a","value":1}]`, "value is a number, but should be a string"},
		"a name alone":       {`["a"]`, "it is a string, but should be an object"},
	} {
		got := k.Request("kv.batch", c.payload, nil)
		if got.Code != protocol.CodeBadRequest || !strings.Contains(got.Text, c.says) || strings.Contains(got.Text, "\n") {
			t.Errorf("%s: got %+v, want a one-line 400 that mentions %s", name, got, c.says)
		}
	}
	if got := k.Request("kv.batch", `[]`, nats.Header{protocol.HeaderIfRev: {"1"}}); got.Code != protocol.CodeBadRequest {
		t.Errorf("a batch with a condition in its header = %+v, want 400", got)
	}
	if calls := k.Backend.Writes(); len(calls) != 0 {
		t.Errorf("rejected batches proposed the writes %v", calls)
	}
	long := `[{"op":"delete","key":"` + strings.Repeat("k", 2000) + `"}]`
	if got := k.Request("kv.batch", long, nil); got.Code != protocol.CodeTooLarge {
		t.Errorf("a batch with an oversized key = %+v, want 413", got)
	}
}

// TestServiceKeepsOrder checks that requests from one client to one endpoint are proposed and
// served in the order in which they were sent.
func TestServiceKeepsOrder(t *testing.T) {
	t.Parallel()
	const n = 1000
	k := kvtest.Start(t, kvtest.NewBackend())
	r := k.Inbox(n)
	for i := range n {
		k.Send(r, i, fmt.Sprintf("kv.put.k%d", i), "v")
	}
	for want := range n {
		i, got := k.Next(r)
		if i != want || got.Revision != uint64(want+1) {
			t.Fatalf("got %+v for request %d, want revision %d for request %d", got, i, want+1, want)
		}
	}
	for i, call := range k.Backend.Writes() {
		if want := fmt.Sprintf("put k%d", i); call != want {
			t.Fatalf("write %d is %q, want %q", i, call, want)
		}
	}
}

// TestServiceSharesLeadershipChecks checks that all reads that arrive during a proof of leadership
// share the next one. No read may be served by a proof that began before it arrived.
func TestServiceSharesLeadershipChecks(t *testing.T) {
	t.Parallel()
	const sharing = 50
	backend := kvtest.NewBackend()
	backend.Proof = make(chan error)
	backend.Entered = make(chan struct{}, 10)
	backend.Entries["a"] = protocol.Entry{Value: []byte("old"), Revision: 1}
	k := kvtest.Start(t, backend)
	r := k.Inbox(sharing + 1)

	k.Send(r, 0, "kv.get.a", "")
	natstest.Receive(t, k.Ctx, "the first proof begins", backend.Entered)
	for i := range sharing {
		k.Send(r, i+1, "kv.get.a", "")
	}
	wait.Eventually(t, "the others wait", func() bool { return k.Service.WaitingReads() == sharing })
	backend.Proof <- nil
	if i, got := k.Next(r); i != 0 || got.Value != "old" {
		t.Fatalf("after the first leadership check, request %d got %+v; want request 0 to get the old value", i, got)
	}
	natstest.Receive(t, k.Ctx, "the second proof begins", backend.Entered)
	natstest.Flush(t, k.Ctx, k.Client)
	if len(r.Messages) > 0 {
		t.Fatal("a read was served by a leadership check that started before it arrived")
	}
	backend.Mu.Lock()
	backend.Entries["a"] = protocol.Entry{Value: []byte("new"), Revision: 2}
	backend.Mu.Unlock()
	backend.Proof <- nil
	for want := 1; want <= sharing; want++ {
		if i, got := k.Next(r); i != want || got.Value != "new" {
			t.Fatalf("got %+v for request %d, want the new value for request %d", got, i, want)
		}
	}
	if _, proofs := backend.Count(); proofs != 2 {
		t.Errorf("leadership was checked %d times, want 2", proofs)
	}

	k.Send(r, 0, "kv.get.a", "")
	backend.Proof <- &protocol.Error{Code: protocol.CodeUnavailable, Description: "another node leads"}
	if _, got := k.Next(r); got.Code != protocol.CodeUnavailable {
		t.Errorf("after a failed leadership check, a read got %+v, want 503", got)
	}
}

func TestServiceBoundsReads(t *testing.T) {
	t.Parallel()
	const extra = 100
	backend := kvtest.NewBackend()
	backend.Proof = make(chan error)
	backend.Entered = make(chan struct{}, 10)
	k := kvtest.Start(t, backend)
	r := k.Inbox(1 + service.MaxReads + extra)
	k.Send(r, 0, "kv.get.a", "")
	natstest.Receive(t, k.Ctx, "the proof begins", backend.Entered)
	for i := range service.MaxReads + extra {
		k.Send(r, 1+i, "kv.get.a", "")
	}
	for range extra {
		if i, got := k.Next(r); got.Code != protocol.CodeBusy || i <= service.MaxReads {
			t.Fatalf("while the leadership check hangs, request %d got %+v; want 429, and only past the limit", i, got)
		}
	}
	backend.Proof <- nil
	backend.Proof <- nil
	for range 1 + service.MaxReads {
		if i, got := k.Next(r); got.Code != protocol.CodeNotFound {
			t.Fatalf("request %d got %+v, want 404", i, got)
		}
	}
}

// TestServiceWithoutReply checks that requests without a reply subject are carried out and not
// served.
func TestServiceWithoutReply(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	for _, subject := range []string{"kv.put.a", "kv.put", "kv.get", "kv.delete", "kv.get.a", "kv.get.none", "kv.delete.none", "kv.put.%zz"} {
		if err := k.Client.PublishMsg(&nats.Msg{Subject: subject, Data: []byte("v")}); err != nil {
			t.Fatal(err)
		}
		if err := k.Client.PublishMsg(&nats.Msg{Subject: subject, Header: kvtest.IfRev("x")}); err != nil {
			t.Fatal(err)
		}
	}
	for _, op := range []string{"put", "delete", "get"} { // each is processed after the earlier requests to its endpoint
		k.Request("kv."+op+".b", "v", nil)
	}
	if got := k.Request("kv.get.a", "", nil); got.Value != "v" {
		t.Errorf("get = %+v, want the value of the write that had no reply subject", got)
	}
}

// TestServiceStopRepliesToWrites checks that Stop waits until the backend has results for all
// proposed writes and they are served.
func TestServiceStopRepliesToWrites(t *testing.T) {
	const n = 10
	backend := kvtest.NewBackend()
	backend.Results = make(chan struct{})
	apply := wait.Release(t, func() { close(backend.Results) })
	k := kvtest.Start(t, backend)
	r := k.Inbox(n)
	for i := range n {
		k.Send(r, i, "kv.put.a", "v")
	}
	wait.Eventually(t, "all writes were proposed", func() bool { writes, _ := backend.Count(); return writes == n })
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		k.Service.Stop()
	}()
	wait.Eventually(t, "clients get ErrNoResponders", func() bool {
		_, err := k.Client.RequestWithContext(k.Ctx, "kv.get.a", nil)
		return errors.Is(err, nats.ErrNoResponders)
	})
	select {
	case <-stopped:
		t.Fatal("Stop returned before the proposed writes got their replies")
	default:
	}
	apply()
	for want := range n {
		if i, got := k.Next(r); i != want || got.Revision != uint64(want+1) {
			t.Fatalf("got %+v for request %d, want revision %d for request %d", got, i, want+1, want)
		}
	}
	natstest.Receive(t, k.Ctx, "Stop returns", stopped)
	natstest.WantNoGoroutineIn(t, "service.(*Service)")
}

// TestServiceStopRepliesToReads checks that reads that wait for a proof of leadership are rejected
// when the service stops.
func TestServiceStopRepliesToReads(t *testing.T) {
	for range 10 { // a select among several ready channels chooses at random
		stopWithWaitingReads(t)
	}
}

func stopWithWaitingReads(t *testing.T) {
	const n = 10
	backend := kvtest.NewBackend()
	backend.Proof = make(chan error)
	backend.Entered = make(chan struct{}, n)
	k := kvtest.Start(t, backend)
	r := k.Inbox(n)
	k.Send(r, 0, "kv.get.a", "")
	natstest.Receive(t, k.Ctx, "the proof begins", backend.Entered)
	for i := 1; i < n; i++ {
		k.Send(r, i, "kv.get.a", "")
	}
	wait.Eventually(t, "the others wait", func() bool { return k.Service.WaitingReads() == n-1 })
	k.Service.Stop()
	for want := range n {
		if i, got := k.Next(r); i != want || got.Code != protocol.CodeUnavailable {
			t.Fatalf("got %+v for request %d, want 503 for request %d", got, i, want)
		}
	}
	if log := k.Log.String(); strings.Contains(log, "request failed") {
		t.Errorf("stopping the service was logged as a failure:\n%s", log)
	}
	natstest.WantNoGoroutineIn(t, "service.(*Service)")
}

// TestServiceStopRejectsReads checks the same for reads that have arrived but were not
// processed yet.
func TestServiceStopRejectsReads(t *testing.T) {
	t.Parallel()
	const n = 50
	backend := kvtest.NewBackend()
	backend.Proof = make(chan error)
	k := kvtest.Start(t, backend)
	r := k.Inbox(n)
	release := wait.Release(t, k.Service.Hold()) // the handler has to wait
	for i := range n {
		k.Send(r, i, "kv.get.a", "")
	}
	natstest.Flush(t, k.Ctx, k.Client)
	natstest.Flush(t, k.Ctx, k.Service.Conn()) // all requests have arrived
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		k.Service.Stop()
	}()
	wait.Eventually(t, "the service is stopping", func() bool { return k.Service.Left() })
	release()
	natstest.Receive(t, k.Ctx, "Stop returns", stopped)
	answered := make(map[int]bool)
	for range n {
		i, got := k.Next(r)
		if answered[i] || got.Code != protocol.CodeUnavailable {
			t.Fatalf("request %d got %+v, want a single 503", i, got)
		}
		answered[i] = true
	}
}

// TestServiceStopRejectsWaitingWrites checks that writes that were not proposed when the service
// stops are rejected, and are not proposed later.
func TestServiceStopRejectsWaitingWrites(t *testing.T) {
	t.Parallel()
	const n = 1000
	backend := kvtest.NewBackend()
	backend.Accept = make(chan struct{})
	proposeAll := wait.Release(t, func() { close(backend.Accept) })
	k := kvtest.Start(t, backend)
	r := k.Inbox(n)
	for i := range n {
		k.Send(r, i, "kv.put.a", "v")
	}
	natstest.Flush(t, k.Ctx, k.Client)
	natstest.Flush(t, k.Ctx, k.Service.Conn()) // all requests have arrived,
	backend.Accept <- struct{}{}               // and one was proposed
	if i, got := k.Next(r); i != 0 || got.Revision != 1 {
		t.Fatalf("request %d got %+v, want revision 1 for request 0", i, got)
	}
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		k.Service.Stop()
	}()
	wait.Eventually(t, "the service is stopping", func() bool { return k.Service.Left() })
	proposeAll()
	natstest.Receive(t, k.Ctx, "Stop returns", stopped)
	proposed, _ := backend.Count()
	answered := make(map[int]bool)
	for range n - 1 {
		i, got := k.Next(r)
		if answered[i] || (got.Code != protocol.CodeUnavailable) != (i < proposed) {
			t.Fatalf("%d writes were proposed, and request %d got %+v; want one reply each, and 503 for exactly the unproposed writes", proposed, i, got)
		}
		answered[i] = true
	}
	if after, _ := backend.Count(); after != proposed {
		t.Errorf("%d writes had been proposed when Stop returned, but %d later", proposed, after)
	}
}

// reportsAlone sends a write that asks whether its key is a lock's only contender.
func reportsAlone(k *kvtest.KV, subject string) bool {
	k.T.Helper()
	m, err := k.Client.RequestMsgWithContext(k.Ctx, &nats.Msg{Subject: subject, Header: nats.Header{"Watch-Alone": {"?"}}})
	if err != nil {
		k.T.Fatal(err)
	}
	if a, err := kvtest.ReadAnswer(m); err != nil || a.Code != 0 {
		k.T.Fatalf("%s = %+v, %v", subject, a, err)
	}
	return m.Header.Get("Watch-Alone") == "true"
}

func TestPutReportsTheOnlyContender(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	for _, step := range []struct {
		write string
		want  bool
	}{
		{"put.jobs.lock.m", true},
		{"put.jobs.lock.a", false}, // before the holder in key order
		{"delete.jobs.lock.a", false},
		{"put.jobs.lock.z", false},
		{"put.job.lock.a", true},
		{"put.jobs.nightly.lock.a", true},
		{"put.jobs.lock.lock.a", true},
		{"put.odd%20%2A.%2Elock.b", true},
		{"put.odd%20%2A.%2Elock.a", false},
		{"put.inner.lock.x.lock.a", true},
		{"put.inner.lock.a", false}, // free, but only a list can tell
		{"put.secret.a", false},     // no lock, so the writer learns nothing about other keys
		{"put.a", false},
	} {
		if got := reportsAlone(k, "kv."+step.write); got != step.want {
			t.Errorf("%s: alone = %t, want %t", step.write, got, step.want)
		}
	}
	before := listsOpened(k.Backend)
	k.Request("kv.put.other.lock.a", "", nil)
	if listsOpened(k.Backend) != before {
		t.Error("a put without the header has opened a list")
	}
}
