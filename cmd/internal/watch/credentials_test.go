package watch

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestRefusedIsSaidOnce: a client whose credentials are refused keeps trying, and reports it once.
func TestRefusedIsSaidOnce(t *testing.T) {
	t.Parallel()
	port := freeport.Port(t) // no other connection gets this port while the broker is down
	begin := func(password string) (broker *server.Server, end func()) {
		t.Helper()
		return natstest.Serve(t, &server.Options{Port: port, Username: "u", Password: password})
	}
	broker, end := begin("p")
	s := startSubscriber(t, "-s", "nats://u:p@"+broker.Addr().String(), "k")
	s.saysEventually("may be out of date") // the watch has begun, and there is no leader
	for turn := 1; turn <= 2; turn++ {
		end()
		broker, end = begin("another")
		wait.Eventually(t, "it tries", func() bool {
			v, err := broker.Varz(nil)
			return err == nil && v.TotalConnections > 3
		})
		end()
		_, end = begin("p")
		wait.Eventually(t, "the subscriber reconnects", func() bool { return strings.Count(s.stderr.String(), "reconnected") == turn })
		if n := strings.Count(s.stderr.String(), natsgo.ErrAuthorization.Error()); n != turn {
			t.Errorf("turn %d: it was said %d times:\n%s", turn, n, s.stderr)
		}
	}
}

// TestLeaderAnswersInstead: a user may read only from the leader. The client then asks that, and does not say that the
// others have refused.
func TestLeaderAnswersInstead(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "clients.conf")
	if err := os.WriteFile(file, []byte(`authorization { users = [ {user: app, password: secret, permissions: {
		publish: ["kv.list.app.>", "kv.since.app.>", "kv.ack.>"], subscribe: ["watch.app.>", "_watch.>", "_INBOX.>"]}} ] }`), 0o600); err != nil {
		t.Fatal(err)
	}
	n := nodetest.Start(t, func(c *node.Config) { c.NATSConfig = file })
	clitest.Put(t, n, "app.color", "blue")
	s := startSubscriber(t, "-s", n.NATSURL(), "--user", "app", "--password", "secret", "--state", "app.color")
	if got := s.line(); !strings.HasSuffix(got, "  blue") {
		t.Errorf("printed %q", got)
	}
	s.saysEventually("subscriber: at revision ")
	if said := s.stderr.String(); strings.Contains(strings.ToLower(said), "violation") {
		t.Errorf("said %s", said)
	}
}
