package access_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// spy subscribes as an ordinary client, and returns all messages that it receives.
func spy(t *testing.T, n *node.Node, subject, queue string) <-chan *natsgo.Msg {
	t.Helper()
	messages := make(chan *natsgo.Msg, 4096)
	conn := clustertest.Connect(t, n.NATSURL())
	if _, err := conn.ChanQueueSubscribe(subject, queue, messages); err != nil {
		t.Fatal(err)
	}
	if err := conn.FlushWithContext(wait.Bounded(t)); err != nil {
		t.Fatal(err)
	}
	return messages
}

// TestClientsCannotForge: a client cannot publish events or beacons.
func TestClientsCannotForge(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	events, beacons := spy(t, n, "watch.>", ""), spy(t, n, "_watch.>", "")
	option, refused := clustertest.Refusals()
	conn := clustertest.Connect(t, n.NATSURL(), option)
	for _, subject := range []string{"watch.x", "watch.a.b", "_watch.beacon", "_watch.reset", "_watch.ack"} {
		m := natsgo.NewMsg(subject)
		m.Header.Set("Watch-Op", "put")
		m.Header.Set("Watch-Rev", "1")
		m.Data = []byte("forged")
		if err := conn.PublishMsg(m); err != nil {
			t.Fatal(err)
		}
		clustertest.WantRefusal(t, refused, "publish", subject)
	}
	revision := clustertest.Put(t, n, "x", "real")
	m := clustertest.Receive(t, events)
	if at, err := clustertest.RevisionOf(m); err != nil || at != revision || string(m.Data) != "real" {
		t.Fatalf("the first event is %q at %d, %v; want the real one at %d", m.Data, at, err, revision)
	}
	for range len(beacons) {
		if m := <-beacons; strings.Contains(string(m.Data), "forged") {
			t.Fatalf("%s contains the forged payload %q", m.Subject, m.Data)
		}
	}
}

// TestClientsCannotListenToRequests: no kind of subscription lets a client receive a request, or
// take it away from the node.
func TestClientsCannotListenToRequests(t *testing.T) {
	t.Parallel()
	const requests = 200
	n := clustertest.StartReady(t, clustertest.Single(t))
	for _, subject := range []string{"kv.>", "kv.*", "kv.put.>", "kv.put.*", "kv.put.k", "kv.get.>", "kv.batch"} {
		for _, queue := range []string{"", "q", "watchcast"} {
			option, refused := clustertest.Refusals()
			conn := clustertest.Connect(t, n.NATSURL(), option)
			if _, err := conn.QueueSubscribe(subject, queue, func(m *natsgo.Msg) { t.Errorf("received an unexpected message on %s", m.Subject) }); err != nil {
				t.Fatal(err)
			}
			clustertest.WantRefusal(t, refused, "subscription", subject)
		}
	}

	// Subscriptions that are wider than the denied subjects are accepted, but must not receive
	// requests.
	var caught []<-chan *natsgo.Msg
	for _, subject := range []string{">", "*.>", "*.*.>", "*.put.>", "*.put.*", "*.*.*", "*.*.k", "*.get.k"} {
		for _, queue := range []string{"", "q", "watchcast"} {
			caught = append(caught, spy(t, n, subject, queue))
		}
	}
	conn := clustertest.Connect(t, n.NATSURL())
	for i := range requests {
		op := [...]string{"put", "get"}[i%2]
		if _, err := clustertest.RevisionOf(clustertest.Request(t, conn, "kv."+op+".k", []byte(fmt.Sprint(i)))); err != nil {
			t.Fatalf("request %d: %v", i, err)
		}
	}
	for _, messages := range caught {
		for range len(messages) {
			if m := <-messages; strings.HasPrefix(m.Subject, "kv.") {
				t.Fatalf("a client's subscription to %s received %s", m.Sub.Subject, m.Subject)
			}
		}
	}
	clustertest.WantValue(t, n, "k", fmt.Sprint(requests-2), n.Revision())
}

// TestNodeCannotBeMadeToForge sends requests with reply subjects on which the node could publish
// for the client.
func TestNodeCannotBeMadeToForge(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	events, control := spy(t, n, "watch.>", ""), spy(t, n, "_watch.>", "")
	planted := clustertest.Put(t, n, "k", "planted")
	clustertest.Receive(t, events)

	conn := clustertest.Connect(t, n.NATSURL())
	for _, reply := range []string{"watch.victim", "_watch.beacon", "_watch.reset", "kv.put.victim", "kv.delete.k"} {
		for _, subject := range []string{"kv.get.k", "kv.get.absent", "kv.get", "kv.put", "kv.put.%zz", "kv.delete.absent", "kv.steal.k", "kv.list", "kv.since", "kv.stale.list", "$SRV.PING", "$SRV.INFO.watchcast", "$SRV.STATS.watchcast"} {
			if err := conn.PublishRequest(subject, reply, []byte("forged")); err != nil {
				t.Fatal(err)
			}
		}
	}
	// One client's requests are served in order, so all earlier ones are done.
	if _, err := clustertest.RevisionOf(clustertest.Request(t, conn, "kv.put.x", []byte("x"))); err != nil {
		t.Fatal(err)
	}
	clustertest.WantValue(t, n, "k", "planted", planted)
	if reply := clustertest.Request(t, conn, "kv.get.victim", nil); reply.Header.Get("Nats-Service-Error-Code") != "404" {
		t.Fatalf("a forged message made the node write: %v %q", reply.Header, reply.Data)
	}
	revision := clustertest.Put(t, n, "victim", "real")
	m := clustertest.Receive(t, events)
	for m.Subject == "watch.x" {
		m = clustertest.Receive(t, events)
	}
	if at, err := clustertest.RevisionOf(m); m.Subject != "watch.victim" || err != nil || at != revision {
		t.Fatalf("received %v %q on %s, want the real event", m.Header, m.Data, m.Subject)
	}
	for range len(control) {
		if m := <-control; m.Subject != "_watch.beacon" && m.Subject != "_watch.ack" || !strings.HasPrefix(string(m.Data), `{"cluster"`) {
			t.Fatalf("received %v %q on %s, want only beacons and acknowledgements", m.Header, m.Data, m.Subject)
		}
	}
}

// TestNodeUsers checks the permissions of the node's own two connections, which clients only notice
// indirectly.
func TestNodeUsers(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	everything := spy(t, n, ">", "")
	for _, c := range []struct {
		user               string
		publish, subscribe []string
	}{
		{"service", []string{"watch.x", "_watch.beacon", "_watch.ack", "kv.put.x"}, []string{"watch.>", ">", "_watch.>", "_watch.*", "_watch.other"}},
		{"publisher", []string{"kv.put.x", "_INBOX.x", "other"}, []string{"watch.>", "kv.>", ">", "_watch.beacon", "_watch.ack"}},
		{"client", []string{"watch.x", "_watch.beacon"}, []string{"kv.>"}},
	} {
		option, refused := clustertest.Refusals()
		conn, err := clustertest.Inside(n).Broker.Connect(c.user, option)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(conn.Close)
		for _, subject := range c.publish {
			if err := conn.Publish(subject, []byte("forged")); err != nil {
				t.Fatal(err)
			}
			clustertest.WantRefusal(t, refused, "publish", subject)
		}
		for _, subject := range c.subscribe {
			if _, err := conn.SubscribeSync(subject); err != nil {
				t.Fatal(err)
			}
			clustertest.WantRefusal(t, refused, "subscription", subject)
		}
	}
	clustertest.Put(t, n, "last", "x")
	for m := clustertest.Receive(t, everything); m.Subject != "watch.last"; m = clustertest.Receive(t, everything) {
		if string(m.Data) == "forged" {
			t.Fatalf("the forged message was published on %s", m.Subject)
		}
	}
}

// TestUnknownUserIsRefused: a client with wrong credentials is refused, even though one without
// credentials is accepted.
func TestUnknownUserIsRefused(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	for _, option := range []natsgo.Option{natsgo.UserInfo("service", "x"), natsgo.UserInfo("route", ""), natsgo.Token("x")} {
		conn, err := natsgo.Connect(n.NATSURL(), option)
		if err == nil {
			conn.Close()
		}
		if !errors.Is(err, natsgo.ErrAuthorization) {
			t.Errorf("connect with made-up credentials = %v, want ErrAuthorization", err)
		}
	}
}

// TestPermissionsUseCustomRoots: the permissions use the configured subject roots.
func TestPermissionsUseCustomRoots(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	config.Subjects.Watch, config.Subjects.KV = "live.watch", "store"
	n := clustertest.StartReady(t, config)
	option, refused := clustertest.Refusals()
	conn := clustertest.Connect(t, n.NATSURL(), option)
	for _, subject := range []string{"live.watch.x", "_live.watch.beacon"} {
		if err := conn.Publish(subject, nil); err != nil {
			t.Fatal(err)
		}
		clustertest.WantRefusal(t, refused, "publish", subject)
	}
	if _, err := conn.SubscribeSync("store.>"); err != nil {
		t.Fatal(err)
	}
	clustertest.WantRefusal(t, refused, "subscription", "store.>")
	sub, err := conn.SubscribeSync("live.watch.>")
	if err != nil {
		t.Fatal(err)
	}
	revision, err := clustertest.RevisionOf(clustertest.Request(t, conn, "store.put.k", []byte("v")))
	if err != nil {
		t.Fatal(err)
	}
	m, err := sub.NextMsgWithContext(wait.Bounded(t))
	if err != nil {
		t.Fatal(err)
	}
	if at, err := clustertest.RevisionOf(m); err != nil || at != revision || m.Subject != "live.watch.k" {
		t.Fatalf("received %s at %d, %v; want live.watch.k at %d", m.Subject, at, err, revision)
	}
}
