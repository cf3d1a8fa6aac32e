package test

import (
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestExternalNATSOutlivesNode: with --nats-url the node uses an existing server, and leaves it
// running when it exits.
func TestExternalNATSOutlivesNode(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.Serve(t, &server.Options{})
	n := clitest.StartProcess(t, nil, "--data", t.TempDir(), "--nats-url", broker.ClientURL(), "--http", "127.0.0.1:0")
	n.AwaitReady()
	conn := natstest.Connect(t, broker.ClientURL())
	events, err := conn.SubscribeSync("watch.k")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.RequestWithContext(wait.Bounded(t), "kv.put.k", []byte("v")); err != nil {
		t.Fatal(err)
	}
	if m, err := events.NextMsgWithContext(wait.Bounded(t)); err != nil || string(m.Data) != "v" {
		t.Errorf("event = %v, %v; want the value v", m, err)
	}
	if err := n.Cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if code := n.Wait(); code != cli.OK {
		t.Errorf("exit code %d, want 0", code)
	}
	if !conn.IsConnected() {
		t.Error("the connection to the external NATS server closed when the node stopped")
	}
}

// TestExitOnPermanentlyClosedConnection: if the server closes the node's connection because of a
// message, and nats.go does not reconnect, the node exits with code 3 and a one-line error.
func TestExitOnPermanentlyClosedConnection(t *testing.T) {
	t.Parallel()
	const longest = 1024
	broker, _ := natstest.Serve(t, &server.Options{MaxControlLine: longest})
	n := clitest.StartProcess(t, nil, "--data", t.TempDir(), "--nats-url", broker.ClientURL(), "--http", "127.0.0.1:0")
	n.AwaitReady()
	conn := natstest.Connect(t, broker.ClientURL())
	for i := range 64 { // so that a list has several chunks
		if _, err := conn.Request("kv.put.k"+strconv.Itoa(i), make([]byte, 4<<10), wait.Timeout); err != nil {
			t.Fatal(err)
		}
	}
	// The protocol line of a chunk also has a reply subject for the acknowledgement, and so becomes
	// too long.
	reply := strings.Repeat("r", longest-len("kv.list  0"))
	wait.Eventually(t, "the node exits", func() bool {
		if err := conn.PublishRequest("kv.list", reply, nil); err != nil {
			t.Fatal(err)
		}
		return n.Exited()
	})
	if code := n.Wait(); code != exitFailed {
		t.Errorf("exit code %d, want %d", code, exitFailed)
	}
	n.WantErrorLine(`^node: the NATS server permanently closed the node's connection, as service: nats: maximum control line exceeded; fix this on the NATS server, then restart the node; no acknowledged write is lost\n$`)
}
