package main

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestAccountThatImportsOnlyWrites: its reads have no responders, as during an election, but put
// and hold must not wait for one.
func TestAccountThatImportsOnlyWrites(t *testing.T) {
	t.Parallel()
	o, err := server.ProcessConfigFile(clitest.TempFile(t, "nats.conf", `authorization { timeout: 30 }
		accounts {
			STORE { users = [{user: node, password: n}], exports = [{service: "kv.>", response_type: stream}] }
			APP { users = [{user: app, password: a}], imports = [{service: {account: STORE, subject: "kv.put.>"}}] }
		}`))
	if err != nil {
		t.Fatal(err)
	}
	broker, _ := natstest.Serve(t, o)
	url := func(login string) string { return fmt.Sprintf("nats://%s@%s", login, broker.Addr()) }
	nodetest.Start(t, func(c *node.Config) { c.NATS, c.NATSURL = "", url("node:n") })
	if put := clitest.Start(t, commandOf("put"), url("app:a"), "k", "v"); put.Wait() != cli.OK {
		t.Errorf("put failed: %s", put.Stderr)
	}
	clitest.Start(t, commandOf("hold"), url("app:a"), "held", "up", "--ttl", "10m").Await("the key is held", func() bool {
		return clitest.Start(t, commandOf("get"), url("node:n"), "held").Wait() == cli.OK
	})
}

// TestPutReplacesAValueThatIsTooLargeToRead: that is the remedy after max_payload was lowered.
func TestPutReplacesAValueThatIsTooLargeToRead(t *testing.T) {
	t.Parallel()
	broker, stop := natstest.StartBroker(t)
	url, port := broker.ClientURL(), broker.Addr().(*net.TCPAddr).Port
	n := nodetest.Start(t, func(c *node.Config) { c.NATS, c.NATSURL = "", url })
	clitest.Put(t, n, "k", strings.Repeat("x", 200_000))
	stop()
	natstest.StartBroker(t, func(o *server.Options) { o.Port, o.MaxPayload = port, 128<<10 })
	wait.Eventually(t, "the value is too large to read", func() bool {
		return clitest.Start(t, commandOf("get"), url, "k").Wait() == cli.Usage
	})
	if put := clitest.Start(t, commandOf("put"), url, "k", "small"); put.Wait() != cli.OK {
		t.Errorf("put failed: %s", put.Stderr)
	}
}
