package broker_test

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestJetStream runs the documented configuration on a server with JetStream. The account of the
// nodes and clients has no JetStream, so no client can make a stream publish events or receive
// requests. Another account stores the events, and can do neither.
func TestJetStream(t *testing.T) {
	t.Parallel()
	text := func(name string) string {
		data, err := os.ReadFile(clustertest.SampleConfig(t, name))
		if err != nil {
			t.Fatal(err)
		}
		return string(data)
	}
	_, accounts, _ := strings.Cut(text("broker.conf"), "accounts {\n")
	accounts, _, found := strings.Cut(accounts, "tls {\n")
	if !found {
		t.Fatal("broker.conf has no accounts before tls")
	}
	addr, _ := reloadable(t, fmt.Sprintf("jetstream { store_dir: %q }\naccounts {\n%s%s", t.TempDir(), text("history.conf"), accounts))
	config := clustertest.Single(t)
	config.NATS, config.NATSURL, config.NATSPublisherURL = "", "nats://service:change-this-2@"+addr, "nats://publisher:change-this-1@"+addr
	clustertest.StartReady(t, config)

	republishes := jetstream.StreamConfig{Name: "forger", Subjects: []string{"x.>"}, RePublish: &jetstream.RePublish{Source: "x.>", Destination: "y.>"}}
	hears := jetstream.StreamConfig{Name: "spy", Subjects: []string{"kv.>"}}
	admin := clustertest.Connect(t, "nats://admin:change-this-3@"+addr)
	js, err := jetstream.New(admin)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []jetstream.StreamConfig{republishes, hears} {
		if _, err := js.CreateStream(wait.Bounded(t), c); !errors.Is(err, jetstream.ErrJetStreamNotEnabled) && !errors.Is(err, jetstream.ErrJetStreamNotEnabledForAccount) {
			t.Errorf("a client creating the stream %s got %v, want JetStream to be disabled", c.Name, err)
		}
	}

	history := clustertest.Connect(t, "nats://history:change-this-6@"+addr)
	if js, err = jetstream.New(history); err != nil {
		t.Fatal(err)
	}
	changes, err := js.CreateStream(wait.Bounded(t), jetstream.StreamConfig{Name: "changes", Subjects: []string{"watch.>"}})
	if err != nil {
		t.Fatal(err)
	}
	spy, err := js.CreateStream(wait.Bounded(t), hears)
	if err != nil {
		t.Fatal(err)
	}
	republishes.RePublish.Destination = "watch.>"
	if _, err := js.CreateStream(wait.Bounded(t), republishes); err != nil {
		t.Fatalf("create the stream %s: %v", republishes.Name, err)
	}
	events := clustertest.Subscribe(t, admin, ">")
	if err := history.Publish("x.k", []byte("forged")); err != nil {
		t.Fatal(err)
	}
	if err := history.Publish("watch.k", []byte("forged")); err != nil {
		t.Fatal(err)
	}
	if err := history.FlushWithContext(wait.Bounded(t)); err != nil {
		t.Fatal(err)
	}
	revision, err := clustertest.RevisionOf(clustertest.Request(t, admin, "kv.put.k", []byte("v")))
	if err != nil {
		t.Fatal(err)
	}
	if heard := events.Seen(revision); len(heard) != 1 { // subscribe fails the test for any message that is not an event
		t.Errorf("clients received %d events, want 1", len(heard))
	}
	wait.Eventually(t, "the event is stored", func() bool {
		for sequence := uint64(1); ; sequence++ { // a forged message may come later
			m, err := changes.GetMsg(wait.Bounded(t), sequence)
			if err != nil || string(m.Data) == "v" {
				return err == nil
			}
		}
	})
	if info, err := spy.Info(wait.Bounded(t)); err != nil || info.State.Msgs > 0 {
		t.Errorf("the other account received %d requests, %v; want none", info.State.Msgs, err)
	}
}

// TestHistory: a JetStream stream of the events stores each change once, even though the node
// publishes some events twice.
func TestHistory(t *testing.T) {
	t.Parallel()
	addr := freeport.Address(t)
	clustertest.NATSServers(t)(clustertest.NATSConfigFile(t, fmt.Sprintf(`listen: %q, jetstream { store_dir: %q }`, addr, t.TempDir())), addr)
	conn := clustertest.Connect(t, "nats://"+addr)
	js, err := jetstream.New(conn)
	if err != nil {
		t.Fatal(err)
	}
	stream, err := js.CreateStream(wait.Bounded(t), jetstream.StreamConfig{Name: "changes", Subjects: []string{"watch.>"}})
	if err != nil {
		t.Fatal(err)
	}
	events := clustertest.Subscribe(t, conn, ">")

	config := clustertest.Single(t)
	config.NATS, config.NATSURL = "", "nats://"+addr
	n := clustertest.StartReady(t, config)
	for i := range 20 {
		clustertest.Put(t, n, fmt.Sprint("k", i%7), fmt.Sprint(i))
	}
	if _, err := clustertest.RevisionOf(clustertest.Request(t, conn, "kv.batch", []byte(`[{"op":"put","key":"a","value":"1"},{"op":"put","key":"b","value":"2"},{"op":"delete","key":"k0"}]`))); err != nil {
		t.Fatal(err)
	}
	written := events.Collect(23)
	clustertest.Stop(t, n)

	// As after a crash, the record covers only half of what was published.
	known := clustertest.ReadRecord(t, config)
	known.Revision = written[9].Revision
	clustertest.SetRecord(t, config, clustertest.AsJSON(t, known))
	n = clustertest.StartReady(t, config)
	last := clustertest.Put(t, n, "last", "x")
	if got := len(events.Seen(last)); got != 23+13+1 {
		t.Fatalf("%d events were published; want 23, 13 duplicates and the last one", got)
	}

	consumer, err := stream.OrderedConsumer(wait.Bounded(t), jetstream.OrderedConsumerConfig{})
	if err != nil {
		t.Fatal(err)
	}
	var stored []string
	for {
		m, err := consumer.Next(jetstream.FetchContext(wait.Bounded(t)))
		if err != nil {
			t.Fatal(err)
		}
		e, err := clustertest.ConfigOf(n).Subjects.DecodeEvent(&natsgo.Msg{Subject: m.Subject(), Header: m.Headers(), Data: m.Data()})
		if err != nil {
			t.Fatal(err)
		}
		stored = append(stored, fmt.Sprint(e.Revision, e.Key, e.Op, string(e.Value)))
		if e.Revision == last {
			break
		}
	}
	var want []string
	for _, e := range append(written, events.Seen(last)[36:]...) {
		want = append(want, fmt.Sprint(e.Revision, e.Key, e.Op, string(e.Value)))
	}
	if !slices.Equal(stored, want) {
		t.Errorf("the stream contains %q; want each change once: %q", stored, want)
	}
}
