package raftwatch

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
)

// TestReadOnly: writes over NATS are refused, and reads include everything applied.
func TestReadOnly(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.apply("db=1")
	client := c.client()
	_, err := client.Put(c.ctx, "service.db", []byte("2"))
	if !errors.Is(err, &nats.Error{Code: nats.CodeBadRequest}) || !strings.Contains(err.Error(), "read-only") {
		t.Errorf("a put is answered with %v", err)
	}
	_, err = client.Batch(c.ctx, []nats.Operation{{Key: "service.db", Delete: true}})
	if !errors.Is(err, &nats.Error{Code: nats.CodeBadRequest}) {
		t.Errorf("a batch is answered with %v", err)
	}
	if e, err := client.Get(c.ctx, "service.db"); err != nil || string(e.Value) != "1" {
		t.Errorf("the value is %q, %v", e.Value, err)
	}
	if _, err := client.Get(c.ctx, "service.web"); !errors.Is(err, &nats.Error{Code: nats.CodeNotFound}) {
		t.Errorf("a key that is not there is answered with %v", err)
	}
}

// TestEventsOnly: without State there are events, and requests for the state get an error that says
// why.
func TestEventsOnly(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 1, broker.ClientURL())
	c.nodes[0].machineOptions = func(o *Options) { o.State = nil }
	c.start()
	c.waitForBeacons()
	l, m := c.listen(), c.mirror()
	raw, err := c.client().Watch(c.ctx, "service.>", nats.WatchOptions{Raw: true})
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Stop()
	c.apply("db=1")
	c.apply("db=2")
	if resets := l.complete(); len(resets) > 0 {
		t.Errorf("events were announced as lost: %v", resets)
	}
	for changes := 0; changes < 2; {
		u, err := raw.Next(c.ctx)
		if err != nil || u.Kind == nats.Lost {
			t.Fatalf("after %d changes a raw watch has %+v, %v", changes, u, err)
		}
		if u.Kind == nats.Changed {
			changes++
		}
	}
	wait.Eventually(t, "a watch of the state ends", func() bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.err != nil
	})
	if !strings.Contains(m.err.Error(), "no state to read") {
		t.Errorf("a watch of the state ends with %v", m.err)
	}
}

// TestPublishRefuses: if the options cannot work, Publish returns at once. The error says what is
// wrong, and contains no password.
func TestPublishRefuses(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n, r := c.nodes[0], c.nodes[0].raft.Load().Raft
	c.leader()
	var log bytes.Buffer
	m, _ := newMachine(t, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
	good := PublishOptions{Cluster: "services", Node: n.id}
	if err := m.Publish(c.ctx, r, c.url, good); !errors.Is(err, fanout.ErrBadOption) || !strings.Contains(err.Error(), "Machine.FSM") {
		t.Errorf("with a Raft that has the inner state machine, Publish returns %v", err)
	}
	if !strings.Contains(log.String(), "Machine.FSM") {
		t.Errorf("the log does not say why Publish has ended: %s", &log)
	}
	m.FSM()
	for _, test := range []struct {
		name string
		r    *raft.Raft
		url  string
		o    PublishOptions
		want string
	}{
		{"no Raft", nil, c.url, good, "raft.NewRaft"},
		{"no URL", r, " ,", good, "nats://host:4222"},
		{"a malformed URL", r, "nats://user:secret%@host:4222", good, "malformed"},
		{"another scheme", r, "http://user:secret@host:8222", good, "http://user:xxxxx@host:8222"},
		{"a malformed publisher URL", r, c.url, PublishOptions{Cluster: "c", Node: "n1", PublisherURL: "nats://"}, "PublisherURL"},
		{"no cluster", r, c.url, PublishOptions{Node: n.id}, "PublishOptions.Cluster"},
		{"no node", r, c.url, PublishOptions{Cluster: "services"}, "PublishOptions.Node"},
		{"another node", r, c.url, PublishOptions{Cluster: "others", Node: "n9", Subjects: nats.Subjects{Watch: "others", KV: "other"}}, `the LocalID in Raft is "n1"`},
		{"an option", r, c.url, PublishOptions{Cluster: "c", Node: "n1", Conn: []natsgo.Option{natsgo.RootCAs("/nowhere")}}, "/nowhere"},
		{"subjects", r, c.url, PublishOptions{Cluster: "c", Node: "n1", Subjects: nats.Subjects{Watch: "a b"}}, "subject root"},
	} {
		err := m.Publish(c.ctx, test.r, test.url, test.o)
		if err == nil || !strings.Contains(err.Error(), test.want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v; want it to have %q, and no password", test.name, err, test.want)
		}
	}
	if err := n.machine.Publish(c.ctx, r, c.url, good); !errors.Is(err, fanout.ErrBadOption) || !strings.Contains(err.Error(), "already") {
		t.Errorf("a second Publish returns %v", err)
	}
}

// TestLoginRefused: if the broker refuses the login at the start, Publish returns an error.
func TestLoginRefused(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t, func(o *server.Options) { o.Username, o.Password = "known", "secret" })
	c := newCluster(t, 1, broker.ClientURL())
	c.start()
	if err := natstest.Receive(t, c.ctx, "Publish ends", c.nodes[0].published); !errors.Is(err, natsgo.ErrAuthorization) {
		t.Errorf("Publish returns %v", err)
	}
	c.nodes[0].published <- nil // for the node's stop, which waits for a result
}

// TestShutdown: Publish returns if Raft is shut down before.
func TestShutdown(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.waitForBeacons()
	if err := c.nodes[0].raft.Load().Shutdown().Error(); err != nil {
		t.Fatal(err)
	}
	if err := natstest.Receive(t, c.ctx, "Publish ends", c.nodes[0].published); !errors.Is(err, raft.ErrRaftShutdown) {
		t.Errorf("Publish returns %v", err)
	}
	c.nodes[0].published <- nil // for the node's stop, which waits for a result
}
