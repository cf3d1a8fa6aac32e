//go:build cli

package e2e

import (
	"regexp"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// measured matches what differs between runs in the tables of clients and top: hosts, sizes and
// padding.
var measured = regexp.MustCompile(`( on \S+| [\d.]+ (?:[KM]i)?B\b| )+`)

// TestClientsAndTopSessions starts the clients that docs/guide/monitoring.md shows, and types its
// sessions about them.
func TestClientsAndTopSessions(t *testing.T) {
	page := readPage(t, "docs/guide/monitoring.md")
	n := startNode(t, t.TempDir())
	furnish(t, "")
	t.Setenv("NATS_URL", n.url)
	t.Setenv("WATCHCAST_HTTP", n.HTTPAddr())
	typeCommands(t, "$ watchcast put app.db.host db1\n$ watchcast put app.color blue\n$ watchcast put flags.beta true")
	start(t, "watchcast", "sync", "app.>", "app.env").waitFor("written")
	start(t, "curl", "-sN", n.HTTPAddr()+"/v1/watch?match=app.*.host&initial").waitFor("synced")
	leaker := natstest.Connect(t, n.url, natsgo.Name("cart on web-7 (0.20.0)"))
	for range 500 {
		if _, err := leaker.Subscribe("watch.flags.>", func(*natsgo.Msg) {}); err != nil {
			t.Fatal(err)
		}
	}
	natstest.Flush(t, wait.Bounded(t), leaker)
	start(t, "curl", "-sN", "-A", "poll.sh", "--rate", "50/s", "-w", `\n`, n.HTTPAddr()+"/v1/kv/app.color#[1-100000]").waitFor("blue")

	for _, text := range []string{"clients app.db.host\n", "watchcast clients\n", "watchcast top\n"} {
		for _, step := range prompt.Split(sessionWith(t, page, text), -1)[1:] {
			command, printed := cutCommand(step)
			p := start(t, "bash", "-c", "exec "+command)
			if code := p.exit(); code != 0 {
				t.Fatalf("%s: exit code %d", command, code)
			}
			for row := range strings.Lines(printed) { // their order depends on the rates
				mustMatch(t, command, measured.ReplaceAllString(p.output(), " "), wanted(measured.ReplaceAllString(row, " ")))
			}
		}
	}
}
