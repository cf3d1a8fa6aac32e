package broker

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"syscall"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/base/logging"
	"github.com/watchcast/watchcast/internal/client/release"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestServerLogIsLimited: the same error about many clients is logged once. A failed route or a
// lost connection is a warning, not an error.
func TestServerLogIsLimited(t *testing.T) {
	var out bytes.Buffer
	b := logger{log: logging.Limit(slog.New(slog.NewTextHandler(&out, nil)))}
	for i := range 100 {
		b.Errorf(fmt.Sprintf("192.0.2.1:%d - cid:%d - \"a - b\" - authentication error - User %%q", i, i), "u")
	}
	if n := strings.Count(out.String(), "\n"); n != 1 || !strings.Contains(out.String(), "cid:0") {
		t.Errorf("%d lines; want only the first:\n%s", n, &out)
	}
	for _, format := range []string{routeFailed + " (attempt 1): %v", "192.0.2.1:9 - rid:9 - " + connectionLost + "%v"} {
		out.Reset()
		b.Errorf(format, syscall.ECONNREFUSED)
		if !strings.Contains(out.String(), "level=WARN") || !strings.Contains(out.String(), "refused") {
			t.Errorf("logged %q, want a warning about the refusal", &out)
		}
	}
}

// TestOnlyTheGuardsReadIsNotAnError: put and hold try to read the key that they write. Every other
// denied request is an error.
func TestOnlyTheGuardsReadIsNotAnError(t *testing.T) {
	t.Parallel()
	s, _ := natstest.Serve(t, &server.Options{
		Users: []*server.User{{Username: "u", Password: "p", Permissions: &server.Permissions{Publish: &server.SubjectPermission{Deny: []string{">"}}}}},
	})
	var out natstest.LogBuffer
	s.SetLoggerV2(logger{log: slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug})), gets: "eu.kv.get."}, false, false, false)
	for _, c := range []struct{ command, subject, level string }{
		{"put", "eu.kv.get.a", "DEBUG"},
		{"hold", "eu.kv.get.b", "DEBUG"},
		{"get", "eu.kv.get.c", "ERROR"},
		{"put", "eu.kv.put.d", "ERROR"},
		{"put", "eu.kv.put.eu.kv.get.e", "ERROR"},
	} {
		conn := natstest.Dial(t, s.ClientURL(), natsgo.UserInfo("u", "p"), natsgo.Name(release.ClientName("watchcast "+c.command)))
		if err := conn.Publish(c.subject, nil); err != nil {
			t.Fatal(err)
		}
		wait.Eventually(t, "the log contains "+c.subject, func() bool { return strings.Contains(out.String(), c.subject) })
		for line := range strings.Lines(out.String()) {
			if strings.Contains(line, c.subject) && !strings.Contains(line, " level="+c.level+" ") {
				t.Errorf("logged %q, want the level %s", line, c.level)
			}
		}
	}
}

// TestExpectedErrorsAreNotLogged: a real server's errors about a health check, and about
// subscriptions for which clients have a fallback, are debug lines. No key or client name makes
// another violation one of them.
func TestExpectedErrorsAreNotLogged(t *testing.T) {
	t.Parallel()
	s, _ := natstest.Serve(t, &server.Options{
		Port: server.RANDOM_PORT, AllowNonTLS: true, TLSConfig: &tls.Config{},
		Users: []*server.User{{Username: "u", Password: "p", Permissions: &server.Permissions{Subscribe: &server.SubjectPermission{Deny: []string{">"}}}}},
	})
	var out natstest.LogBuffer
	s.SetLoggerV2(logger{log: slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug}))}, false, false, false)
	want := func(level, text string) {
		t.Helper()
		wait.Eventually(t, "the log contains "+text, func() bool { return strings.Contains(out.String(), text) })
		for line := range strings.Lines(out.String()) {
			if strings.Contains(line, text) && !strings.Contains(line, " level="+level+" ") {
				t.Errorf("logged %q, want the level %s", line, level)
			}
		}
	}
	conn := natstest.Connect(t, "nats://"+s.Addr().String(), natsgo.UserInfo("u", "p"), natsgo.Name("Subscription Violation - _watch_bundles.x"),
		natsgo.ErrorHandler(func(*natsgo.Conn, *natsgo.Subscription, error) {}))
	for subject, level := range map[string]string{
		"_watch_bundles.app.*": "DEBUG", "_INBOX.abc.*": "DEBUG", "watch.js_bundles.main": "ERROR", "watch.secret": "ERROR",
	} {
		conn.SubscribeSync(subject)
		want(level, subject)
	}

	check, err := net.Dial("tcp", s.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer check.Close()
	check.Write([]byte{22, 3, 1, 0, 1, 1}) // selects TLS, which is optional here
	check.(*net.TCPConn).CloseWrite()
	io.Copy(io.Discard, check)
	want("DEBUG", "TLS handshake error")
}
