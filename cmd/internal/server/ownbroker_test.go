package server

import (
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/testing/natstest"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

// TestBrokerOfOnesOwn: with --nats-url the node uses an existing broker, and leaves it running when it
// ends.
func TestBrokerOfOnesOwn(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.Serve(t, &server.Options{})
	n := startProcess(t, nil, "--data", t.TempDir(), "--nats-url", broker.ClientURL(), "--http", "127.0.0.1:0")
	n.ready()
	conn := natstest.Connect(t, broker.ClientURL())
	events, err := conn.SubscribeSync("watch.k")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.RequestWithContext(bounded(t), "kv.put.k", []byte("v")); err != nil {
		t.Fatal(err)
	}
	if m, err := events.NextMsgWithContext(bounded(t)); err != nil || string(m.Data) != "v" {
		t.Errorf("the event: %v, %v", m, err)
	}
	if err := n.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if code := n.exit(); code != cli.OK {
		t.Errorf("exit code %d", code)
	}
	if !conn.IsConnected() {
		t.Error("the broker has gone with the node")
	}
}

// TestBrokerClosesForGood: if the broker closes the node's connection because of a message, and nats.go
// does not reconnect, the node ends with exit code 3 and one line.
func TestBrokerClosesForGood(t *testing.T) {
	t.Parallel()
	const longest = 1024
	broker, _ := natstest.Serve(t, &server.Options{MaxControlLine: longest})
	n := startProcess(t, nil, "--data", t.TempDir(), "--nats-url", broker.ClientURL(), "--http", "127.0.0.1:0")
	n.ready()
	conn := natstest.Connect(t, broker.ClientURL())
	for i := range 64 { // so that a list has several chunks
		if _, err := conn.Request("kv.put.k"+strconv.Itoa(i), make([]byte, 4<<10), limit); err != nil {
			t.Fatal(err)
		}
	}
	// The protocol line of a chunk also has a reply subject for the acknowledgement, and so becomes
	// too long.
	reply := strings.Repeat("r", longest-len("kv.list  0"))
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	late := time.After(limit)
	for ended := false; !ended; {
		if err := conn.PublishRequest("kv.list", reply, nil); err != nil {
			t.Fatal(err)
		}
		select {
		case <-tick.C:
		case <-n.done:
			ended = true
		case <-late:
			t.Fatal("the node keeps running")
		}
	}
	if code := n.exit(); code != exitItself {
		t.Errorf("exit code %d, want %d", code, exitItself)
	}
	n.oneLine(`^node: the broker has closed the node's connection for good, as service: nats: maximum control line exceeded; correct this at the broker, then start the node again: no acknowledged write is lost\n$`)
}
