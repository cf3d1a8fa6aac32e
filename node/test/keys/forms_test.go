package keys_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

var blank = form.Fields{Type: form.JSON, Blank: true}.Form()

// TestFormsReachEveryReader: the keys fill several chunks and bundles, and only some have a form.
func TestFormsReachEveryReader(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP))
	ctx, c := wait.Bounded(t), clustertest.NewClient(t, others[0].NATSURL())
	before := clustertest.Put(t, leader, "other", "")
	live, err := c.Mirror(ctx, "app.>")
	if err != nil {
		t.Fatal(err)
	}
	defer live.Close()

	forms := []form.Form{{Type: form.String, Spelling: form.InnerDot(form.MaxDot)}, {}, {}, {Type: form.JSON}, form.Fields{Spelling: form.Variable, Place: form.MaxRank}.Form(), blank}
	want := map[string]form.Form{}
	var puts []nats.Operation
	for i := range 1000 {
		key := fmt.Sprintf("app.%03d", i)
		want[key] = forms[i%len(forms)]
		put := nats.Operation{Key: key, Form: want[key]}
		if !put.IsBlank() {
			put.Value = make([]byte, 250)
		}
		puts = append(puts, put)
	}
	revision, err := c.Batch(ctx, puts)
	if err != nil {
		t.Fatal(err)
	}
	check := func(reader, key string, got form.Form, err error) {
		t.Helper()
		if got != want[key] || err != nil {
			t.Fatalf("%s: %s has the form %+v, %v; want %+v", reader, key, got, err, want[key])
		}
	}

	fresh, err := c.Mirror(ctx, "app.*")
	if err != nil {
		t.Fatal(err)
	}
	defer fresh.Close()
	if err := errors.Join(live.Wait(ctx, revision), fresh.Wait(ctx, revision)); err != nil {
		t.Fatal(err)
	}
	for key := range want {
		check("a running mirror", key, live.State().Entry(key).Form, nil)
		check("a new mirror", key, fresh.State().Entry(key).Form, nil)
	}
	changes, err := c.Since(ctx, "app.>", before)
	if err != nil {
		t.Fatal(err)
	}
	for change, err := range changes.All() {
		check("Since", change.Key, change.Form, err)
	}
	replay, err := c.WatchFrom(ctx, "app.>", fmt.Sprint(before), nats.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer replay.Stop()
	for seen := 0; seen < len(want); {
		u, err := replay.Next(ctx)
		if err != nil {
			t.Fatal(err)
		}
		if u.Kind == nats.Changed {
			check("a replay", u.Event.Key, u.Event.Form, nil)
			seen++
		}
	}
	e, err := c.Get(ctx, "app.000")
	check("Get", "app.000", e.Form, err)
	e, err = c.GetAt(ctx, "app.000", revision)
	check("GetAt", "app.000", e.Form, err)
	stored, err := leader.Get(ctx, "app.000")
	check("an embedded node", "app.000", stored.Form(), err)

	for _, n := range []*node.Node{leader, others[0]} {
		for _, path := range []string{"/v1/kv/app.000", fmt.Sprint("/v1/kv/app.000?rev=", revision)} {
			head := clustertest.Do(t, "GET", n.HTTPURL()+path, "").Head
			f, err := form.Parse(head.Get("Watch-Type"), head.Get("Watch-Spelling"))
			check(path, "app.000", f, err)
		}
		for _, path := range []string{"/v1/kv?match=app.000", "/v1/history/app.000"} {
			if r := clustertest.Do(t, "GET", n.HTTPURL()+path, ""); !strings.Contains(r.Body, `"type":"string","spelling":"30"`) {
				t.Errorf("%s lacks the form: %+v", path, r)
			}
		}
	}
}

// TestTypeAndMessageThroughEveryInterface: an edit keeps the type, and subscribers get plain text.
func TestTypeAndMessageThroughEveryInterface(t *testing.T) {
	t.Parallel()
	_, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP))
	follower, ctx := others[0], wait.Bounded(t)
	conn := clustertest.Connect(t, follower.NATSURL())
	c := clustertest.ClientOn(t, conn)
	overNATS := func(value string, header natsgo.Header) error {
		reply, err := conn.RequestMsgWithContext(ctx, &natsgo.Msg{Subject: "kv.put.zip", Data: []byte(value), Header: header})
		if err != nil {
			return err
		}
		return protocol.AnswerError(reply)
	}
	overHTTP := func(method, path, body string) error {
		if r := clustertest.Do(t, method, follower.HTTPURL()+path, body); r.Code != 200 {
			return &nats.Error{Code: nats.Code(r.Code), Description: r.Body}
		}
		return nil
	}
	want := func(err error, typ nats.Type, message string) {
		t.Helper()
		versions, failure := c.History(ctx, "zip")
		if err != nil || failure != nil || versions[0].Type != typ || versions[0].Author.Message != message {
			t.Fatalf("the write returned %v, and the history is %+v, %v; want the type %q and the message %q", err, versions, failure, typ, message)
		}
	}
	_, err := c.Put(nats.WithMessage(ctx, "Move\n\nto Berlin 👩‍💻\n"), "zip", []byte("1"), nats.WithType(nats.TypeString))
	want(err, nats.TypeString, "Move to Berlin 👩‍💻")
	want(overNATS("2", nil), nats.TypeString, "")
	want(overHTTP("PUT", "/v1/kv/zip?message=%3Cb%3E", "3"), nats.TypeString, "<b>")
	want(overNATS("3", natsgo.Header{"kv-type": {"json"}, "Kv-Message": {"a number"}}), nats.TypeJSON, "a number")
	want(overHTTP("PUT", "/v1/kv/zip?type=none", "3"), 0, "")
	want(overHTTP("POST", "/v1/batch?message=all", `[{"type":"string","op":"put","key":"zip","value":"4"}]`), nats.TypeString, "all")

	for what, err := range map[string]error{
		"an unknown type over NATS": overNATS("5", natsgo.Header{"Kv-Type": {"int"}}),
		"an empty type over HTTP":   overHTTP("PUT", "/v1/kv/zip?type=", "5"),
		"a bad spelling":            overHTTP("PUT", "/v1/kv/zip?spelling=31", "5"),
		"a long message":            overHTTP("PUT", "/v1/kv/zip?message="+strings.Repeat("x", 257), "5"),
		"a delete with a type":      overHTTP("POST", "/v1/batch", `[{"op":"delete","key":"zip","type":"json"}]`),
	} {
		clustertest.WantCode(t, what, err, nats.CodeBadRequest)
	}

	for _, purge := range []func() error{
		func() error { return c.PurgeHistory(ctx, "zip") },
		func() error { return overHTTP("DELETE", "/v1/kv/zip?purge=history", "") },
	} {
		want(errors.Join(overNATS("secret", nil), overNATS("6", nil), purge()), nats.TypeString, "")
		if versions, err := c.History(ctx, "zip"); len(versions) != 2 || string(versions[0].Value) != "6" || versions[1].Kind != nats.VersionPurged {
			t.Errorf("after a purge, the history is %+v, %v; want the current value and a marker", versions, err)
		}
	}
}

// TestLayoutThroughEveryInterface: each can write and read a blank and a place, and a put over a blank
// has no type.
func TestLayoutThroughEveryInterface(t *testing.T) {
	t.Parallel()
	_, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP))
	url, ctx := others[0].HTTPURL(), wait.Bounded(t)
	conn := clustertest.Connect(t, others[0].NATSURL())
	c := clustertest.ClientOn(t, conn)
	overNATS := func(value string, header natsgo.Header) error {
		reply, err := conn.RequestMsgWithContext(ctx, &natsgo.Msg{Subject: "kv.put.tag", Data: []byte(value), Header: header})
		if err != nil {
			return err
		}
		return protocol.AnswerError(reply)
	}
	overHTTP := func(method, path, body string) error {
		if r := clustertest.Do(t, method, url+path, body); r.Code != 200 {
			return &nats.Error{Code: nats.Code(r.Code), Description: r.Body}
		}
		return nil
	}
	want := func(err error, f form.Form) {
		t.Helper()
		e, getErr := c.Get(ctx, "tag")
		versions, historyErr := c.History(ctx, "tag")
		if err := errors.Join(err, getErr, historyErr); err != nil || e.Form != f || versions[0].Form != f {
			t.Fatalf("the key is %+v with the history %+v, %v; want the form %+v", e, versions, err, f)
		}
		if r := clustertest.Do(t, "GET", url+"/v1/kv/tag", ""); (r.Head.Get("Watch-Blank") == "true") != f.IsBlank() || r.Head.Get("Watch-Place") != f.Place().String() {
			t.Errorf("a get returns %+v, want the form %+v", r, f)
		}
		if r := clustertest.Do(t, "GET", url+"/v1/kv?match=tag", ""); strings.Contains(r.Body, `"blank":true`) != f.IsBlank() ||
			strings.Contains(r.Body, `"place":"`+f.Place().String()+`"`) != (f.Place() != 0) {
			t.Errorf("a list returns %+v, want the form %+v", r, f)
		}
	}
	want(overNATS("", natsgo.Header{"Kv-Type": {"json"}, "Kv-Blank": {"true"}}), blank)
	want(overHTTP("PUT", "/v1/kv/tag", "1.20"), form.Form{})
	want(overHTTP("PUT", "/v1/kv/tag?type=json&blank", ""), blank)
	want(overNATS("", natsgo.Header{"Kv-Type": {"json"}}), form.Form{Type: form.JSON})
	want(overHTTP("POST", "/v1/batch", `[{"op":"put","key":"tag","blank":true,"value":"","type":"json"}]`), blank)
	want(overNATS("1.20", nil), form.Form{})

	at := func(p form.Place) form.Form { return form.Fields{Place: p}.Form() }
	want(overNATS("1", natsgo.Header{"Kv-Place": {"7"}}), at(7))
	want(overHTTP("PUT", "/v1/kv/tag", "2"), at(7))
	want(overHTTP("PUT", "/v1/kv/tag?place=file", "2"), at(form.WholeFile))
	want(overHTTP("POST", "/v1/batch", `[{"op":"put","key":"tag","value":"2","place":"9"}]`), at(9))
	want(overHTTP("POST", "/v1/batch", `[{"place":"none","op":"put","key":"tag","value":"2"}]`), form.Form{})

	clustertest.WantCode(t, "the rank 0", overNATS("", natsgo.Header{"Kv-Place": {"0"}}), nats.CodeBadRequest)
	clustertest.WantCode(t, "a blank with a value", overHTTP("PUT", "/v1/kv/tag?type=json&blank", "1"), nats.CodeBadRequest)
	clustertest.WantCode(t, "a blank without a type", overNATS("", natsgo.Header{"Kv-Blank": {"true"}}), nats.CodeBadRequest)
}

func TestEventHasPlainTextAndAType(t *testing.T) {
	t.Parallel()
	n, ctx := clustertest.StartReady(t, clustertest.SingleInMemory(t)), wait.Bounded(t)
	conn := clustertest.Connect(t, n.NATSURL())
	events, err := conn.SubscribeSync("watch.zip")
	if err = errors.Join(err, conn.Flush()); err != nil {
		t.Fatal(err)
	}
	if _, err := n.Put(ctx, "zip", []byte("10115"), node.WithType(nats.TypeString)); err != nil {
		t.Fatal(err)
	}
	m, err := events.NextMsgWithContext(ctx)
	if err != nil || string(m.Data) != "10115" || m.Header.Get("Watch-Type") != "string" {
		t.Errorf("the event is %+v, %v; want 10115 with the type string", m, err)
	}
}

// TestProbesForFormsGetAReply: a command of 0.22 takes a rejection to mean that it must write no forms.
func TestProbesForFormsGetAReply(t *testing.T) {
	t.Parallel()
	conn := natstest.Connect(t, clustertest.StartReady(t, clustertest.SingleInMemory(t)).NATSURL())
	for probe, want := range map[string]string{"forms": "", "layouts": "", "clock": "400"} {
		reply, err := conn.RequestMsg(&natsgo.Msg{Subject: "kv.list", Data: []byte(">"), Header: natsgo.Header{"Kv-Asking": {probe}}}, wait.Timeout)
		if err != nil {
			t.Fatal(err)
		}
		if got := reply.Header.Get("Nats-Service-Error-Code"); got != want {
			t.Errorf("the probe for %s got the error code %q, want %q", probe, got, want)
		}
	}
}
