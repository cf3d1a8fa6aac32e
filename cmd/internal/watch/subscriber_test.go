package watch

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
)

func startBroker(t *testing.T) *natsgo.Conn {
	t.Helper()
	return natstest.Connect(t, startBrokerWithUser(t, "", ""))
}

// startBrokerWithUser returns the URL of a NATS server that requires these credentials, or none if
// user is empty.
func startBrokerWithUser(t *testing.T, user, password string) (url string) {
	t.Helper()
	s, _ := natstest.Serve(t, &server.Options{Username: user, Password: password})
	return "nats://" + s.Addr().String()
}

// subscriber is a running subscriber command.
type subscriber struct {
	t      *testing.T
	lines  chan string
	stderr *clitest.Buffer
	code   chan int
	cancel context.CancelFunc
}

type lineWriter struct{ lines chan<- string }

func (w lineWriter) Write(p []byte) (int, error) {
	for line := range strings.Lines(string(p)) {
		w.lines <- strings.TrimSuffix(line, "\n")
	}
	return len(p), nil
}

func startSubscriber(t *testing.T, args ...string) *subscriber {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	s := &subscriber{t: t, lines: make(chan string, 1024), stderr: &clitest.Buffer{}, code: make(chan int, 1), cancel: cancel}
	go func() { s.code <- Subscriber(ctx, args, lineWriter{s.lines}, s.stderr) }()
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("standard error:\n%s", s.stderr)
		}
	})
	return s
}

func (s *subscriber) line() string {
	s.t.Helper()
	select {
	case line := <-s.lines:
		return line
	case <-time.After(clitest.Timeout):
		s.t.Fatalf("no line within %v; on standard error: %s", clitest.Timeout, s.stderr)
		return ""
	}
}

func (s *subscriber) exit() int {
	s.t.Helper()
	select {
	case code := <-s.code:
		return code
	case <-time.After(clitest.Timeout):
		s.t.Fatalf("did not exit within %v", clitest.Timeout)
		return 0
	}
}

// publishUntilPrinted publishes an event as a node would, and retries until it is printed, because
// the subscriber may not have subscribed yet. It returns the line for the last event.
func (s *subscriber) publishUntilPrinted(conn *natsgo.Conn, e *fanout.Event) string {
	s.t.Helper()
	deadline := time.After(clitest.Timeout)
	for {
		publish(s.t, conn, e)
		select {
		case line := <-s.lines:
			for last := regexp.MustCompile(fmt.Sprintf(`(rev |"revision":)%d\b`, e.Revision)); !last.MatchString(line); {
				line = s.line()
			}
			return line
		case <-deadline:
			s.t.Fatalf("not printed within %v; on standard error: %s", clitest.Timeout, s.stderr)
		case <-time.After(20 * time.Millisecond): // not subscribed yet: publish again
			e.Revision++
		}
	}
}

func publish(t *testing.T, conn *natsgo.Conn, e *fanout.Event) {
	t.Helper()
	var subjects nats.Subjects
	if err := subjects.Check(); err != nil {
		t.Fatal(err)
	}
	if err := conn.PublishMsg(subjects.EncodeEvent(e)); err != nil {
		t.Fatal(err)
	}
	if err := conn.Flush(); err != nil {
		t.Fatal(err)
	}
}

var at = time.Date(2026, 11, 23, 12, 0, 0, 5e8, time.UTC)

func TestLineOutput(t *testing.T) {
	conn := startBroker(t)
	s := startSubscriber(t, "-s", conn.ConnectedUrl(), "app.*", "app.>", "other")
	first := s.publishUntilPrinted(conn, &fanout.Event{Op: fanout.Put, Key: "app.color", Value: []byte("blue"), Revision: 5, Time: at})
	clock := at.Local().Format("15:04:05.000")
	if !regexp.MustCompile(`^` + clock + `  put     app\.color  rev \d+  blue$`).MatchString(first) {
		t.Errorf("printed %q, want the put of app.color", first)
	}
	for _, c := range []struct {
		event *fanout.Event
		want  string
	}{
		{&fanout.Event{Op: fanout.Delete, Key: "other", Revision: 1001, PrevRevision: 7, Time: at}, clock + "  delete  other  rev 1001"},
		{&fanout.Event{Op: fanout.Put, Key: "app.a b", Value: []byte("two\nlines"), Revision: 1002, Time: at}, clock + `  put     app.a%20b  rev 1002  "two\nlines"`},
		{&fanout.Event{Op: fanout.Put, Key: "app.raw", Value: []byte{0xff}, Revision: 1003, Time: at}, clock + `  put     app.raw  rev 1003  "\xff"`},
		{&fanout.Event{Op: fanout.Put, Key: "app.empty", Value: nil, Revision: 1004, Time: at}, clock + "  put     app.empty  rev 1004  "},
		{&fanout.Event{Op: fanout.Put, Key: "app.long", Value: bytes.Repeat([]byte("x"), 1000), Revision: 1005, Time: at},
			clock + "  put     app.long  rev 1005  " + strings.Repeat("x", 1000)},
	} {
		publish(t, conn, &fanout.Event{Op: fanout.Put, Key: "unwatched", Revision: 900, Time: at})
		publish(t, conn, c.event)
		if got := s.line(); got != c.want {
			t.Errorf("printed %q, want %q", got, c.want)
		}
	}
	s.cancel()
	if code := s.exit(); code != cli.OK {
		t.Errorf("exit code %d, want 0", code)
	}
}

func TestJSONOutput(t *testing.T) {
	conn := startBroker(t)
	s := startSubscriber(t, "-s", conn.ConnectedUrl(), "--json", ">")
	s.publishUntilPrinted(conn, &fanout.Event{Op: fanout.Put, Key: "k", Revision: 5, Time: at})
	for _, c := range []struct {
		event *fanout.Event
		want  string
	}{
		{&fanout.Event{Op: fanout.Put, Key: "a", Value: []byte("<b>"), Revision: 1001, PrevRevision: 3, Time: at},
			`{"key":"a","op":"put","value":"<b>","revision":1001,"prev_revision":3,"time":"2026-11-23T12:00:00.5Z"}`},
		{&fanout.Event{Op: fanout.Put, Key: "\xff", Value: []byte{0xff}, Revision: 1002, Time: at},
			`{"key":"%FF","op":"put","value_base64":"/w==","revision":1002,"prev_revision":0,"time":"2026-11-23T12:00:00.5Z"}`},
		{&fanout.Event{Op: fanout.Delete, Key: "a", Revision: 1003, PrevRevision: 1001, Time: at},
			`{"key":"a","op":"delete","revision":1003,"prev_revision":1001,"time":"2026-11-23T12:00:00.5Z"}`},
		{&fanout.Event{Op: fanout.Put, Key: "b", Revision: 1004, Batch: 1, BatchSize: 3, Time: at},
			`{"key":"b","op":"put","value":"","revision":1004,"prev_revision":0,"time":"2026-11-23T12:00:00.5Z","batch":"1/3"}`},
	} {
		publish(t, conn, c.event)
		if got := s.line(); got != c.want || !json.Valid([]byte(got)) {
			t.Errorf("printed %s, want %s", got, c.want)
		}
	}
}

func TestCount(t *testing.T) {
	conn := startBroker(t)
	s := startSubscriber(t, "-s", conn.ConnectedUrl(), "--count", "3", ">")
	end := time.Now().Add(clitest.Timeout)
	for revision := uint64(5); len(s.code) == 0 && time.Now().Before(end); revision++ {
		publish(t, conn, &fanout.Event{Op: fanout.Put, Key: "k", Revision: revision, Time: at})
	}
	if code := s.exit(); code != cli.OK {
		t.Errorf("exit code %d, want 0", code)
	}
	if got := len(s.lines); got != 3 {
		t.Errorf("printed %d lines, want 3", got)
	}
}

// TestLossIsReported: announced losses and malformed events are reported on standard error, and the
// subscriber keeps running.
func TestLossIsReported(t *testing.T) {
	conn := startBroker(t)
	s := startSubscriber(t, "-s", conn.ConnectedUrl(), ">")
	first := &fanout.Event{Op: fanout.Put, Key: "k", Revision: 5, Time: at}
	s.publishUntilPrinted(conn, first)
	for _, beacon := range []string{
		`{"cluster":"c","term":2,"seq":1}`,
		`{"cluster":"c","term":2,"seq":2,"after":1,"resets":1,"reset":{"from":7,"to":9}}`,
	} {
		if err := conn.Publish("_watch.beacon", []byte(beacon)); err != nil {
			t.Fatal(err)
		}
	}
	if err := conn.Publish("watch.k", []byte("forged")); err != nil {
		t.Fatal(err)
	}
	publish(t, conn, &fanout.Event{Op: fanout.Put, Key: "k", Value: []byte("on"), Revision: 1000, PrevRevision: 900, Time: at})
	if got := s.line(); !strings.HasSuffix(got, "rev 1000  on") {
		t.Errorf("printed %q, want the value on at revision 1000", got)
	}
	for _, want := range []string{
		"changes may have been missed from revision 7 to 9: the leader may not have published everything\n",
		fmt.Sprintf("changes to k were missed from revision %d to 900: ", first.Revision+1),
		`message on "watch.k" is not an event: header Watch-Op`,
	} {
		s.awaitStderr(want)
	}
}

// awaitStderr waits until standard error contains want.
func (s *subscriber) awaitStderr(want string) {
	s.t.Helper()
	wait.Eventually(s.t, "standard error has "+want, func() bool { return strings.Contains(s.stderr.String(), want) })
}

func TestBadInput(t *testing.T) {
	conn := startBroker(t)
	for _, c := range []struct {
		name string
		args []string
		code int
		want string
	}{
		{"no pattern", nil, cli.Usage, `pattern`},
		{"unknown flag", []string{"--colour", "k"}, cli.Usage, `unknown flag --colour`},
		{"empty token", []string{"a..b"}, cli.Usage, `"a..b" is not the subject .*write "a.%2Eb"`},
		{"empty token beside a wildcard", []string{"a..*"}, cli.Usage, `"a..\*" has an empty token`},
		{"bytes that are no text", []string{"a\xff"}, cli.Usage, `"a\\xff" is not the subject of this key; write "a%FF"`},
		{"wildcard in a token", []string{"a*"}, cli.Usage, `only dots separate tokens, and \* and > match whole tokens`},
		{"wildcard in the middle", []string{"a.>.b"}, cli.Usage, `> may only be the last token`},
		{"negative count", []string{"--count=-1", "k"}, cli.Usage, `--count is -1`},
		{"room for no key", []string{"--max-keys=0", "k"}, cli.Usage, `--max-keys is 0; pass a positive number`},
		{"half a certificate", []string{"--tlscert", "doc.go", "k"}, cli.Usage, `--tlscert and --tlskey must be used together`},
		{"a file that is not there", []string{"--creds", "none.creds", "k"}, cli.Usage, `--creds: stat none.creds: no such file`},
		{"a seed that is none", []string{"--nkey", "doc.go", "k"}, cli.Usage, `--nkey: `},
		{"a seed in a directory", []string{"--nkey", ".", "k"}, cli.Usage, `--nkey: \. does not contain a user seed: .*is a directory`},
		{"credentials that are none", []string{"--creds", "doc.go", "k"}, cli.Usage, `--creds: doc\.go does not contain a user JWT and key`},
		{"credentials in a directory", []string{"--creds", ".", "k"}, cli.Usage, `--creds: read \.: is a directory`},
		{"two identities", []string{"--nkey", "doc.go", "--creds", "doc.go", "k"}, cli.Usage, `--creds and --nkey are mutually exclusive`},
		{"a password of nobody", []string{"--password", "x", "k"}, cli.Usage, `--password needs --user`},
		{"bad root", []string{"--watch-root", "a b", "k"}, cli.Usage, `subject root "a b"`},
		{"one root", []string{"--kv-root", "other", "k"}, cli.Usage, `--kv-root is set without --watch-root`},
		{"changes and figures", []string{"--json", "--stats", "k"}, cli.Usage, `--json and --stats are mutually exclusive; pass only one`},
		{"answers to no subject", []string{"--inbox-prefix", "a b", "k"}, cli.Usage, `--inbox-prefix is "a b"; use tokens`},
		{"answers to nothing", []string{"--inbox-prefix", "", "k"}, cli.Usage, `--inbox-prefix is empty; pass a value, or omit the flag`},
		{"answers to an empty token", []string{"--inbox-prefix", "a..b", "k"}, cli.Usage, `--inbox-prefix is "a\.\.b"; use tokens`},
		{"answers to an empty first token", []string{"--inbox-prefix", ".x", "k"}, cli.Usage, `--inbox-prefix is "\.x"; use tokens`},
		{"answers to an empty last token", []string{"--inbox-prefix", "foo.", "k"}, cli.Usage, `--inbox-prefix is "foo\."; use tokens`},
		{"answers to a wildcard", []string{"--inbox-prefix", "foo.>", "k"}, cli.Usage, `--inbox-prefix is "foo\.>"; use tokens`},
		{"answers among events", []string{"--inbox-prefix", "watch", "k"}, cli.Usage, `--inbox-prefix is "watch", but only nodes may use watch\.>`},
		{"answers to a key", []string{"--inbox-prefix", "watch.a", "k"}, cli.Usage, `"watch\.a", but only nodes may use watch\.>`},
		{"answers among beacons", []string{"--inbox-prefix", "_watch.x", "k"}, cli.Usage, `"_watch\.x", but only nodes may use _watch\.>`},
		{"answers among requests", []string{"--kv-root", "store.one", "--inbox-prefix", "store.one.get", "k"}, cli.Usage, `"store\.one\.get", but only nodes may use store\.one\.>`},
		{"an empty server", []string{"--server", "", "k"}, cli.Usage, `--server is empty; pass a value, or omit the flag`},
		{"nobody's credentials", []string{"--creds", "", "k"}, cli.Usage, `--creds is empty`},
		{"no servers", []string{"--server", " , ", "k"}, cli.Usage, `--server is empty`},
		{"no server", []string{"--server", "nats://127.0.0.1:1", "k"}, cli.Failed, `cannot connect to nats://127.0.0.1:1: .*is a node running there\?`},
	} {
		t.Run(c.name, func(t *testing.T) {
			args := c.args
			if !slices.Contains(args, "--server") {
				args = append([]string{"--server", conn.ConnectedUrl()}, args...)
			}
			var stderr bytes.Buffer
			ctx, cancel := context.WithTimeout(t.Context(), clitest.Timeout)
			defer cancel()
			if code := Subscriber(ctx, args, io.Discard, &stderr); code != c.code {
				t.Errorf("exit code %d, want %d", code, c.code)
			}
			output := stderr.String()
			if strings.Count(output, "\n") != 1 || !strings.HasPrefix(output, "subscriber: ") || !regexp.MustCompile(c.want).MatchString(output) {
				t.Errorf("stderr %q; want one line with %q", output, c.want)
			}
		})
	}
}

func TestHelp(t *testing.T) {
	var stdout bytes.Buffer
	if code := Subscriber(t.Context(), []string{"--help"}, &stdout, io.Discard); code != cli.OK {
		t.Fatalf("--help: exit code %d, want 0", code)
	}
	for _, want := range []string{"subscriber mykey", "--json", fmt.Sprintf("Exit codes: %d stopped", cli.OK)} {
		if !strings.Contains(stdout.String(), want) {
			t.Errorf("--help does not mention %q", want)
		}
	}
}
