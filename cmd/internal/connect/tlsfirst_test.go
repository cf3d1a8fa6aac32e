package connect_test

import (
	"crypto/tls"
	"encoding/json"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/watch"
	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats"
)

// localhostTLS returns a server's configuration with a certificate for localhost only, and the file
// of its CA.
func localhostTLS(t *testing.T) (config *tls.Config, ca string) {
	dir := t.TempDir()
	authority, err := certs.OpenAuthority(dir)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := authority.Issue("balancer", "localhost")
	if err != nil {
		t.Fatal(err)
	}
	return &tls.Config{Certificates: []tls.Certificate{cert}}, filepath.Join(dir, "ca.pem")
}

// terminateTLS starts a balancer in front of a NATS server, and returns its port.
func terminateTLS(t *testing.T, config *tls.Config, url string) (port string) {
	l, err := tls.Listen("tcp", "127.0.0.1:0", config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	pipe := func(to, from net.Conn) {
		io.Copy(to, from)
		to.Close()
	}
	go func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			if node, err := net.Dial("tcp", strings.TrimPrefix(url, "nats://")); err == nil {
				go pipe(client, node)
				go pipe(node, client)
			}
		}
	}()
	_, port, _ = net.SplitHostPort(l.Addr().String())
	return port
}

// TestTLSFirst: a command reaches a node without TLS through a balancer that terminates TLS, and
// verifies the balancer.
func TestTLSFirst(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "app.color", "blue")
	config, ca := localhostTLS(t)
	_, otherCA := localhostTLS(t)
	port := terminateTLS(t, config, n.NATSURL())
	for name, c := range map[string]struct {
		url  string
		args []string
		code int
		want string
	}{
		"balancer":     {"localhost:" + port, []string{"--tlsfirst", "--tlsca", ca}, cli.OK, "blue"},
		"tls scheme":   {"tls://localhost:" + port, []string{"--tlsfirst", "--tlsca", ca}, cli.OK, "blue"},
		"other CA":     {"localhost:" + port, []string{"--tlsfirst", "--tlsca", otherCA}, cli.Failed, "certificate"},
		"system's CAs": {"localhost:" + port, []string{"--tlsfirst"}, cli.Failed, "certificate"},
		"other name":   {"127.0.0.1:" + port, []string{"--tlsfirst", "--tlsca", ca}, cli.Failed, "certificate"},
		"flag missing": {"localhost:" + port, []string{"--tlsca", ca}, cli.Failed, "pass --tlsfirst"},
		"no balancer":  {n.NATSURL(), []string{"--tlsfirst"}, cli.Failed, "omit --tlsfirst"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := clitest.Start(t, watch.Watch, c.url, append(c.args, "app.>", "--count", "1")...)
			if code := s.Wait(); code != c.code || !strings.Contains(s.Stdout.String()+s.Stderr.String(), c.want) {
				t.Errorf("exit code = %d, want %d and %q", code, c.code, c.want)
			}
		})
	}
}

// TestTLSFirstFromContext: tls_first in a nats CLI context works, here with an external NATS server
// that has handshake_first.
func TestTLSFirstFromContext(t *testing.T) {
	config, ca := localhostTLS(t)
	s, _ := natstest.Serve(t, &server.Options{Port: -1, TLSConfig: config, TLSHandshakeFirst: true})
	_, port, _ := net.SplitHostPort(s.Addr().String())
	home := t.TempDir()
	t.Setenv("XDG_CONFIG_HOME", home)
	dir := filepath.Join(home, "nats", "context")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	text, _ := json.Marshal(map[string]any{"url": "localhost:" + port, "ca": ca, "tls_first": true})
	clitest.WriteFile(t, filepath.Join(dir, "prod.json"), string(text))
	f := connect.ContextFlags{Context: "prod", ServerFlags: connect.ServerFlags{InboxPrefix: "_INBOX"}}
	if err := f.Locate(); err != nil {
		t.Fatal(err)
	}
	session, err := connect.Open(f.ServerFlags, connect.SubjectFlags{}, connect.NewReporter("get", io.Discard), nats.ClientOptions{})
	if err != nil {
		t.Fatal(err)
	}
	session.Close()
}
