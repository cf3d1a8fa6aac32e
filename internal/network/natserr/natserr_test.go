package natserr_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/network/natserr"
	"github.com/watchcast/watchcast/internal/network/reload"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestDenied: the action and the subject are read from a real server's error, whatever the subject
// contains.
func TestDenied(t *testing.T) {
	t.Parallel()
	nothing := &server.SubjectPermission{Deny: []string{">"}}
	s, _ := natstest.Serve(t, &server.Options{Port: -1, Users: []*server.User{
		{Username: "u", Password: "p", Permissions: &server.Permissions{Publish: nothing, Subscribe: nothing}},
	}})
	conn := natstest.Connect(t, s.ClientURL(), nats.UserInfo("u", "p"), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	for _, subject := range []string{"a.b", `Subscription"to'\.é`, "Publish\u00a0to\u00a0'"} {
		want := func(action natserr.Action) {
			t.Helper()
			natstest.Flush(t, wait.Bounded(t), conn)
			if a, s := natserr.Denied(conn.LastError()); a != action || s != subject {
				t.Errorf("Denied(%v) = %q, %q, want %q, %q", conn.LastError(), a, s, action, subject)
			}
		}
		conn.Publish(subject, nil)
		want(natserr.Publish)
		conn.QueueSubscribeSync(subject, "group")
		want(natserr.Subscribe)
	}
	if a, s := natserr.Denied(fmt.Errorf("key %q: %w", `Permissions Violation for Publish to "a"`, nats.ErrPermissionViolation)); a != "" || s != "" {
		t.Errorf("Denied of a key's name = %q, %q, want nothing", a, s)
	}
}

// TestIsTLSRejection: only a real disagreement about TLS is a rejection. An outage is none, even
// during the handshake.
func TestIsTLSRejection(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	authority, err := certs.OpenAuthority(dir)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := authority.Issue("n1", "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}
	trusted := reload.TLS("", "", filepath.Join(dir, "ca.pem"))
	// serve greets a client, and passes its connection to then.
	serve := func(then func(net.Conn)) string {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
		go func() {
			if conn, err := l.Accept(); err == nil {
				defer conn.Close()
				fmt.Fprint(conn, "INFO {\"tls_required\":true}\r\n")
				then(conn)
			}
		}()
		return l.Addr().String()
	}
	silent := func(conn net.Conn) { io.Copy(io.Discard, conn) }
	handshake := func(config *tls.Config) string {
		config.Certificates = []tls.Certificate{cert}
		return serve(func(conn net.Conn) { silent(tls.Server(conn, config)); silent(conn) })
	}
	for name, c := range map[string]struct {
		address  string
		option   nats.Option
		rejected bool
	}{
		"no server":             {freeport.Address(t), trusted, false},
		"hangs up":              {serve(func(net.Conn) {}), trusted, false},
		"hangs up in a record":  {serve(func(c net.Conn) { c.Read(make([]byte, 1<<16)); c.Write([]byte{22, 3, 3}) }), trusted, false},
		"hangs up afterward":    {serve(func(c net.Conn) { tls.Server(c, &tls.Config{Certificates: []tls.Certificate{cert}}).Handshake() }), trusted, false},
		"frozen":                {serve(silent), nats.Timeout(50 * time.Millisecond), false},
		"unknown CA":            {handshake(&tls.Config{}), nil, true},
		"no client certificate": {handshake(&tls.Config{ClientAuth: tls.RequireAnyClientCert}), trusted, true},
		"old TLS version":       {handshake(&tls.Config{MinVersion: tls.VersionTLS10, MaxVersion: tls.VersionTLS10}), trusted, true},
		"no TLS":                {serve(func(c net.Conn) { c.Read(make([]byte, 1)); fmt.Fprint(c, "-ERR unknown\r\n"); silent(c) }), trusted, true},
		"invalid CA file":       {freeport.Address(t), reload.TLS("", "", filepath.Join(dir, "ca.key")), true},
		"invalid key pair":      {freeport.Address(t), reload.TLS(filepath.Join(dir, "ca.pem"), filepath.Join(dir, "ca.pem"), ""), true},
	} {
		_, err := nats.Connect("tls://"+c.address, nats.Timeout(wait.Timeout), c.option)
		if got := natserr.IsTLSRejection(fmt.Errorf("tls://certificate-db: %w", err)); err == nil || got != c.rejected {
			t.Errorf("%s: IsTLSRejection(%v) = %v, want %v", name, err, got, c.rejected)
		}
	}
}
