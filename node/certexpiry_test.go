package node

import (
	"crypto/x509"
	"math"
	"os"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/certs"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/node/internal/broker"
)

// TestCertificateExpiry: the node reports when the first of its certificates expires, also after it was
// replaced.
func TestCertificateExpiry(t *testing.T) {
	t.Parallel()
	until := func(end time.Time) func(*x509.Certificate) {
		return func(c *x509.Certificate) { c.NotAfter = end }
	}
	expires := func(n *Node) float64 { return measured(t, n, `watchcast_certificate_expiry_timestamp_seconds\{.*\}`) }
	if at := expires(lead(t, serving(t))); !math.IsInf(at, 1) {
		t.Errorf("a node without certificates says %v", at)
	}
	authority, now := newAuthority(t), time.Now()
	raft, clients := authority.issue(until(now.Add(10*time.Minute))), authority.issue(until(now.Add(20*time.Minute)))
	config := serving(t)
	config.Raft, config.RaftTLS = freeport.Address(t), raft
	config.NATSConfig = natsConfigFile(t, tlsBlock(clients, false))
	n := lead(t, config)
	if at, want := expires(n), now.Add(10*time.Minute).Unix(); at != float64(want) {
		t.Errorf("the certificate for Raft expires at %d, and the node says %v", want, at)
	}
	authority.into(raft, until(now.Add(40*time.Minute)))
	if at, want := expires(n), now.Add(20*time.Minute).Unix(); at != float64(want) {
		t.Errorf("the certificate for clients expires at %d, and the node says %v", want, at)
	}
	authority.into(clients, until(now.Add(30*time.Minute)))
	want := now.Add(30 * time.Minute).Unix()
	eventually(t, "the new certificate for clients counts", func() bool { return expires(n) == float64(want) })
}

// TestEveryCertificateExpires: the certificate that expires first counts, whatever it is for.
func TestEveryCertificateExpires(t *testing.T) {
	t.Parallel()
	authority, first := newAuthority(t), time.Now().Add(10*time.Minute)
	soon := authority.issue(func(c *x509.Certificate) { c.NotAfter = first })
	later := authority.issue()
	dir := t.TempDir()
	cert, key, _ := certs.Files(dir)
	for from, to := range map[string]string{soon.Cert: cert, soon.Key: key} {
		if err := os.Link(from, to); err != nil {
			t.Fatal(err)
		}
	}
	for name, c := range map[string]Config{
		"Certs":   {Certs: dir, HTTPTLS: HTTPTLS{Cert: later.Cert, Key: later.Key}},
		"RaftTLS": {RaftTLS: soon},
		"HTTPTLS": {HTTPTLS: HTTPTLS{Cert: soon.Cert, Key: soon.Key}},
		"NATSTLS": {NATSTLS: NATSTLS{Cert: soon.Cert, Key: soon.Key}, HTTPTLS: HTTPTLS{Cert: later.Cert, Key: later.Key}},
	} {
		if at := c.certificateExpiry(); at != float64(first.Unix()) {
			t.Errorf("%s: the first certificate expires at %d, and the node says %v", name, first.Unix(), at)
		}
	}
}

// TestAuthorityExpires: a certificate is of no use after its CA has expired.
func TestAuthorityExpires(t *testing.T) {
	t.Parallel()
	authority := newAuthority(t)
	end := authority.cert.NotAfter
	files := authority.issue(func(c *x509.Certificate) { c.NotAfter = end.Add(time.Hour) })
	for name, c := range map[string]Config{"RaftTLS": {RaftTLS: files}, "NATSTLS": {NATSTLS: NATSTLS{CA: files.CA}}} {
		if at := c.certificateExpiry(); at != float64(end.Unix()) {
			t.Errorf("%s: the CA expires at %d, and the node says %v", name, end.Unix(), at)
		}
	}
}

// TestAuthorityOfBrokerExpires: each CA that the file of NATSConfig names counts, too.
func TestAuthorityOfBrokerExpires(t *testing.T) {
	t.Parallel()
	authority := newAuthority(t)
	end := authority.cert.NotAfter
	mutual := tlsBlock(authority.issue(func(c *x509.Certificate) { c.NotAfter = end.Add(time.Hour) }), true)
	for name, text := range map[string]string{
		"clients":  mutual,
		"browsers": oneUser + `websocket { listen: "` + freeport.Address(t) + `", ` + mutual + ` }`,
		"brokers":  `cluster { ` + mutual + ` }`,
	} {
		clients, err := broker.ReadConfig(natsConfigFile(t, text))
		if err != nil {
			t.Fatal(name, err)
		}
		c := Config{clients: clients}
		if at := c.certificateExpiry(); at != float64(end.Unix()) {
			t.Errorf("%s: the CA expires at %d, and the node says %v", name, end.Unix(), at)
		}
	}
}
