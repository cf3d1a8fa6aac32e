package transport

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

const ourSecret = "sixteen bytes..."

// authorities caches the CA of each secret, because deriving one is slow.
// [TestTLSRequiresSameSecret] derives one twice.
var authorities sync.Map

func secretTLS(t *testing.T, log io.Writer, secrets ...string) *TLS {
	t.Helper()
	return sharedTLS(t, "", log, secrets...)
}

func sharedTLS(t *testing.T, dir string, log io.Writer, secrets ...string) *TLS {
	t.Helper()
	made := make(map[string]*derivedCert)
	for _, secret := range secrets {
		derive, _ := authorities.LoadOrStore(secret, sync.OnceValues(func() (*certs.Authority, error) { return secretAuthority(secret) }))
		ca, err := derive.(func() (*certs.Authority, error))()
		if err != nil {
			t.Fatal(err)
		}
		made[secret] = &derivedCert{ca: ca}
	}
	s := &shared{dir: dir, secrets: func() ([]string, error) { return secrets, nil }, derived: made}
	secure, err := s.tls(slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug})))
	if err != nil {
		t.Fatal(err)
	}
	return secure
}

// exchange connects with dial to a node that listens with secure, sends "hello", and expects it
// back.
func exchange(t *testing.T, secure *TLS, dial func(net.Conn, string) (net.Conn, error)) error {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if conn, err := l.Accept(); err == nil {
			conn = secure.server(conn)
			io.CopyN(conn, conn, 5)
			conn.Close()
		}
	}()
	defer func() { wait.Within(t, "the listener", func() error { <-ended; return nil }) }()
	plain, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer plain.Close()
	conn, err := dial(plain, l.Addr().String())
	if err != nil {
		return err
	}
	if _, err := conn.Write([]byte("hello")); err != nil {
		return err
	}
	answer, err := io.ReadAll(conn)
	if err == nil && string(answer) != "hello" {
		err = errors.New("the response is not hello")
	}
	return err
}

func as(node *TLS) func(net.Conn, string) (net.Conn, error) {
	return func(conn net.Conn, addr string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(context.Background(), wait.Timeout)
		defer cancel()
		return node.client(ctx, conn, addr)
	}
}

// TestTLSRequiresSameSecret: only nodes with the same secret can connect to each other. The log
// contains the reason for a refusal, but never the secret.
func TestTLSRequiresSameSecret(t *testing.T) {
	var log bytes.Buffer
	ours, other := secretTLS(t, &log, ourSecret), secretTLS(t, &log, ourSecret+"!")
	same, err := SharedTLS("", func() ([]string, error) { return []string{ourSecret}, nil }, slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	by := func(config *tls.Config) func(net.Conn, string) (net.Conn, error) {
		return func(conn net.Conn, _ string) (net.Conn, error) { return tls.Client(conn, config), nil }
	}
	if err := exchange(t, ours, as(same)); err != nil {
		t.Errorf("a node with the same secret: %v", err)
	}
	if err := exchange(t, ours, by(ours.Brokers())); err != nil {
		t.Errorf("a NATS server with the same secret: %v", err)
	}
	if log.Len() > 0 {
		t.Errorf("logged %q, want nothing", &log)
	}
	if err := exchange(t, ours, as(other)); err == nil || !strings.Contains(err.Error(), "it has a different cluster secret") {
		t.Errorf("connecting from a node with another secret: %v; want the reason", err)
	}
	trusting := other.clientConfig("") // accepts any server certificate
	trusting.VerifyConnection = nil
	old := ours.clientConfig("")
	old.MinVersion, old.MaxVersion = tls.VersionTLS12, tls.VersionTLS12
	for name, dial := range map[string]func(net.Conn, string) (net.Conn, error){
		"another secret": by(trusting),
		"no certificate": by(&tls.Config{InsecureSkipVerify: true}),
		"TLS 1.2":        by(old),
		"no TLS":         func(conn net.Conn, _ string) (net.Conn, error) { return conn, nil },
	} {
		log.Reset()
		if err := exchange(t, ours, dial); err == nil {
			t.Errorf("%s: the connection is accepted", name)
		}
		if !strings.Contains(log.String(), "refused a connection to the Raft address") || strings.Contains(log.String(), ourSecret) {
			t.Errorf("%s: logged %q; want the refusal without the secret", name, &log)
		}
	}
}

// TestHandshakeTimeoutDoesNotBlameTheSecret: a peer that stalls in the handshake has shown nothing
// about its secret.
func TestHandshakeTimeoutDoesNotBlameTheSecret(t *testing.T) {
	var log bytes.Buffer
	ours := secretTLS(t, &log, ourSecret)
	ours.HandshakeTimeout = time.Millisecond
	exchange(t, ours, func(conn net.Conn, _ string) (net.Conn, error) {
		_, _ = io.ReadAll(conn) // until the node gives up
		return nil, io.EOF
	})
	if got := log.String(); !strings.Contains(got, "timed out") || strings.Contains(got, "secret") {
		t.Errorf("logged %q; want a timeout, and no mention of the secret", got)
	}
}

// TestSecretCertificates: the certificates are valid whatever the clocks of the nodes show, and
// each process has its own key.
func TestSecretCertificates(t *testing.T) {
	a, b := secretTLS(t, io.Discard, ourSecret).files.Read(), secretTLS(t, io.Discard, ourSecret).files.Read()
	leaf, err := x509.ParseCertificate(b.cert.Certificate[0])
	if err != nil {
		t.Fatal(err)
	}
	for _, year := range []int{1971, 2026, 2300} {
		if _, err := leaf.Verify(x509.VerifyOptions{
			Roots:       a.ca,
			DNSName:     certs.NodeName,
			CurrentTime: time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC),
		}); err != nil {
			t.Errorf("the certificate is not valid in %d: %v", year, err)
		}
	}
	other, err := x509.ParseCertificate(a.cert.Certificate[0])
	if err != nil {
		t.Fatal(err)
	}
	// Certificates for one key would still differ in their serial numbers.
	if bytes.Equal(leaf.RawSubjectPublicKeyInfo, other.RawSubjectPublicKeyInfo) {
		t.Error("two processes have the same key")
	}
}

// TestOverlappingCredentials: a node with two secrets, or with a secret and certificates, can
// connect in both directions with nodes that have either one. Nodes with nothing in common cannot
// connect. This holds for both Raft and NATS routes.
func TestOverlappingCredentials(t *testing.T) {
	t.Parallel()
	ca, err := certs.OpenAuthority(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(t.TempDir(), "n1")
	if err := ca.WriteNode(dir, "n1", "127.0.0.1"); err != nil {
		t.Fatal(err)
	}
	const newSecret = "another sixteen bytes"
	before, after := secretTLS(t, io.Discard, ourSecret), secretTLS(t, io.Discard, newSecret)
	twoSecrets := secretTLS(t, io.Discard, ourSecret, newSecret)
	certified, either := sharedTLS(t, dir, io.Discard), sharedTLS(t, dir, io.Discard, ourSecret)
	for _, c := range []struct {
		name string
		a, b *TLS
		ok   bool
	}{
		{"old and both", before, twoSecrets, true},
		{"both and new", twoSecrets, after, true},
		{"old and new", before, after, false},
		{"secret and both", before, either, true},
		{"both and certificates", either, certified, true},
		{"secret and certificates", before, certified, false},
	} {
		for _, ends := range [][2]*TLS{{c.a, c.b}, {c.b, c.a}} {
			if err := exchange(t, ends[0], as(ends[1])); (err == nil) != c.ok {
				t.Errorf("%s: %v", c.name, err)
			}
			broker := func(conn net.Conn, _ string) (net.Conn, error) { return tls.Client(conn, ends[1].Brokers()), nil }
			if err := exchange(t, ends[0], broker); (err == nil) != c.ok {
				t.Errorf("%s, NATS servers: %v", c.name, err)
			}
		}
	}
}

// TestCertificateRequiresItsKey: anyone who connects sees a node's certificates, and could append
// them to their own. A certificate is only valid together with its key.
func TestCertificateRequiresItsKey(t *testing.T) {
	t.Parallel()
	ours, other := secretTLS(t, io.Discard, ourSecret), secretTLS(t, io.Discard, ourSecret+"!")
	thief := other.files.Read()
	thief.cert.Certificate = append(thief.cert.Certificate, ours.files.Read().cert.Certificate...)
	config := other.clientConfig("")
	config.VerifyConnection = nil
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &thief.cert, nil }
	if err := exchange(t, ours, func(conn net.Conn, _ string) (net.Conn, error) { return tls.Client(conn, config), nil }); err == nil {
		t.Error("the certificate of another node is accepted")
	}
}

// A list that was read before a rotation must not reach the cache after one that was read later.
func TestSecretsAreReadInTheOrderOfTheirUse(t *testing.T) {
	s := &shared{}
	s.secrets = func() ([]string, error) {
		if s.mu.TryLock() {
			s.mu.Unlock()
			t.Error("another read could overtake this one")
		}
		return nil, nil
	}
	if _, err := s.read(); err != nil {
		t.Fatal(err)
	}
}
