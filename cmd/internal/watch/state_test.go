package watch

import (
	"bytes"
	"io"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
)

// TestState: the command prints the current values first, each key once even if two patterns match
// it, and then the changes.
func TestState(t *testing.T) {
	n := clitest.StartNode(t)
	ctx, conn, published := natstest.Context(t), natstest.Dial(t, n.NATSURL()), make(chan *natsgo.Msg, 2)
	if _, err := conn.ChanSubscribe("watch.other", published); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, conn)
	clitest.Put(t, n, "app.color", "blue")
	clitest.Put(t, n, "app.size", "1")
	clitest.Put(t, n, "other", "x")
	natstest.Receive(t, ctx, "the last event", published) // a late one would be printed ahead of the list
	s := startSubscriber(t, "-s", n.NATSURL(), "--state", "app.*", "app.color")
	for _, want := range []string{`put     app\.color  rev \d+  blue$`, `put     app\.size   ?rev \d+  1$`} {
		if got := s.line(); !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("printed %q, want %q", got, want)
		}
	}
	s.awaitStderr("subscriber: at revision ")
	clitest.Put(t, n, "other", "y")
	clitest.Put(t, n, "app.color", "red")
	if got := s.line(); !strings.HasSuffix(got, "  red") {
		t.Errorf("printed %q, want the value red", got)
	}
	s.cancel()
	if code := s.exit(); code != cli.OK {
		t.Errorf("exit code %d: %s", code, s.stderr)
	}
	if len(s.lines) > 0 {
		t.Errorf("printed the extra line %q", <-s.lines)
	}
}

// TestTooManyKeys: above --max-keys, the command exits and explains how to raise the limit. A
// higher limit works.
func TestTooManyKeys(t *testing.T) {
	n := clitest.StartNode(t)
	for _, key := range []string{"a", "b", "c"} {
		clitest.Put(t, n, key, "1")
	}
	s := startSubscriber(t, "-s", n.NATSURL(), "--state", "--max-keys", "2", ">")
	if code := s.exit(); code != cli.Failed {
		t.Errorf("exit code %d, want 1", code)
	}
	s.awaitStderr("subscriber: more than 2 keys match a pattern; raise --max-keys (each key takes about 200 bytes of memory), or watch fewer keys\n")
	s = startSubscriber(t, "-s", n.NATSURL(), "--state", "--max-keys", "3", ">")
	s.awaitStderr("subscriber: at revision ")
	s.cancel()
	if code := s.exit(); code != cli.OK {
		t.Errorf("with a sufficient --max-keys: exit code %d: %s", code, s.stderr)
	}
}

// TestStats: --stats prints statistics instead of changes, as one line per second without a
// terminal.
func TestStats(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "a", "1")
	s := startSubscriber(t, "-s", n.NATSURL(), "--state", "--stats", ">")
	s.awaitStderr("subscriber: at revision ")
	clitest.Put(t, n, "a", "2")
	want := regexp.MustCompile(`^changes 2 rate \d+/s delay p50 \S+ p99 \S+ max \S+ losses 0 healed 0 catch-ups \d+ keys 1 waiting 0 fresh$`)
	wait.Eventually(t, "it prints "+want.String(), func() bool { return want.MatchString(s.line()) })
	s.cancel()
	if code := s.exit(); code != cli.OK {
		t.Errorf("exit code %d: %s", code, s.stderr)
	}
}

// TestMeter checks the values in the statistics, and that a terminal redraws them in place.
func TestMeter(t *testing.T) {
	now := at
	var out bytes.Buffer
	m := &meter{
		w: &out, reporter: connect.NewReporter("subscriber", io.Discard), from: &watchSet{}, redraw: true,
		now: func() time.Time { return now }, since: at,
		lag: hdrhistogram.New(1, maxLag.Microseconds(), lagDigits),
	}
	for i := range 100 {
		now = at.Add(time.Duration(i+1) * time.Millisecond)
		m.change(nats.Update{Event: &fanout.Event{Time: at}})
	}
	m.change(nats.Update{Event: &fanout.Event{}, Asked: true}) // read, not published, so its age is not a delay
	m.note(nats.Update{Kind: nats.Stale})
	now = at.Add(2 * time.Second)
	if err := m.print(); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"changes   101, 50/s\n", "p50 50.", "p99 99.", "max 100.", "0 updates pending, stale\n"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("printed %q; want %q in it", out.String(), want)
		}
	}
	drawn := out.Len()
	now = now.Add(time.Second)
	if err := m.print(); err != nil {
		t.Fatal(err)
	}
	again := out.String()[drawn:]
	if !strings.HasPrefix(again, "\x1b[4A\x1b[2Kchanges   101, 0/s\n") || !strings.Contains(again, "p50 -, p99 -, max -\n") {
		t.Errorf("printed %q, want the table redrawn with 101 changes and no latencies", again)
	}
}

// TestCredentials: the flags for credentials work with a server that requires them.
func TestCredentials(t *testing.T) {
	url := startBrokerWithUser(t, "app", "secret")
	conn := natstest.Connect(t, url, natsgo.UserInfo("app", "secret"))
	s := startSubscriber(t, "-s", url, "--user", "app", "--password", "secret", "k")
	s.publishUntilPrinted(conn, &fanout.Event{Op: fanout.Put, Key: "k", Revision: 5, Time: at})
	s.cancel()
	s.exit()

	var stderr bytes.Buffer
	code := Subscriber(t.Context(), []string{"-s", url, "k"}, io.Discard, &stderr)
	if output := stderr.String(); code != cli.Failed || strings.Count(output, "\n") != 1 || !strings.Contains(output, "Authorization Violation; pass --user") {
		t.Errorf("exit code %d, stderr %q", code, output)
	}
}
