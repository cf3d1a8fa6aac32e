package access_test

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// certificateUse is a place in the configuration for a certificate and, except for HTTPTLS, a CA.
type certificateUse struct {
	name      string
	configure func(*testing.T, *node.Config, node.RaftTLS)
}

var certificateUses = []certificateUse{
	{"Certs", func(t *testing.T, c *node.Config, f node.RaftTLS) {
		c.Certs, c.HTTP = filepath.Dir(f.Cert), "127.0.0.1:0"
	}},
	{"RaftTLS", func(t *testing.T, c *node.Config, f node.RaftTLS) { c.Raft, c.RaftTLS = freeport.Address(t), f }},
	{"HTTPTLS", func(t *testing.T, c *node.Config, f node.RaftTLS) {
		c.HTTP, c.HTTPTLS = "127.0.0.1:0", node.HTTPTLS{Cert: f.Cert, Key: f.Key}
	}},
	{"NATS", func(t *testing.T, c *node.Config, f node.RaftTLS) {
		c.NATSConfig = clustertest.NATSConfigFile(t, clustertest.TLSBlock(f, true))
	}},
	{"WebSocket", func(t *testing.T, c *node.Config, f node.RaftTLS) {
		c.NATSConfig = websocketConfig(t, freeport.Address(t), f)
	}},
	{"routes", func(t *testing.T, c *node.Config, f node.RaftTLS) {
		c.Routes, c.ClusterSecret = freeport.Address(t), "not a secret"
		c.NATSConfig = clustertest.NATSConfigFile(t, "cluster { "+clustertest.TLSBlock(f, true)+" }")
	}},
	{"external NATS", func(t *testing.T, c *node.Config, f node.RaftTLS) {
		addr := freeport.Address(t)
		clustertest.NATSServers(t)(clustertest.NATSConfigFile(t, fmt.Sprintf("listen: %q, %s", addr, clustertest.TLSBlock(f, true))), addr)
		c.NATS, c.NATSURL, c.NATSTLS = "", "tls://"+addr, node.NATSTLS(f)
	}},
}

func websocketConfig(t *testing.T, addr string, f node.RaftTLS) string {
	return clustertest.NATSConfigFile(t, fmt.Sprintf("%swebsocket { listen: %q, %s }", clustertest.OneUser, addr, clustertest.TLSBlock(f, true)))
}

// expiring returns a change for [clustertest.Authority.Issue] that also makes the certificate fit
// for Config.Certs.
func expiring(at time.Time) func(*x509.Certificate) {
	return func(c *x509.Certificate) { c.NotAfter, c.DNSNames = at, []string{certs.NodeName} }
}

// start starts a node with these files.
func (u certificateUse) start(t *testing.T, f node.RaftTLS) (*node.Node, *clustertest.Log) {
	t.Helper()
	config, log := clustertest.SingleInMemory(t), &clustertest.Log{}
	config.Logger = slog.New(slog.NewTextHandler(log, nil))
	u.configure(t, &config, f)
	return clustertest.StartReady(t, config), log
}

// reportedExpiry returns the value of the expiry metric.
func reportedExpiry(t *testing.T, n *node.Node) float64 {
	t.Helper()
	return gauge(t, n, "watchcast_certificate_expiry_timestamp_seconds")
}

// gauge scrapes a node without HTTP, and returns the value of a gauge.
func gauge(t *testing.T, n *node.Node, name string) float64 {
	t.Helper()
	registry := prometheus.NewRegistry()
	registry.MustRegister(n.Collector())
	families, err := registry.Gather()
	for _, f := range families {
		if f.GetName() == name {
			return f.Metric[0].Gauge.GetValue()
		}
	}
	t.Fatalf("the metric is missing: %v", err)
	return 0
}

func wantExpiry(t *testing.T, n *node.Node, want time.Time) {
	t.Helper()
	if got := reportedExpiry(t, n); got != float64(want.Unix()) {
		t.Errorf("the node reports the expiry %.0f; want %d", got, want.Unix())
	}
}

// TestFailedRenewalKeepsExpiry: while a node cannot use a renewed certificate, the metric reports
// the one in use.
func TestFailedRenewalKeepsExpiry(t *testing.T) {
	t.Parallel()
	for _, use := range certificateUses {
		t.Run(use.name, func(t *testing.T) {
			t.Parallel()
			ca, soon, later := clustertest.NewAuthority(t), time.Now().Add(20*time.Minute), time.Now().Add(40*time.Minute)
			files := ca.Issue(expiring(soon))
			n, log := use.start(t, files)
			wantExpiry(t, n, soon)

			renewed := ca.Issue(expiring(later))
			rename(t, renewed.Cert, files.Cert)
			wait.Eventually(t, "the node logs that it does not use the new certificate", func() bool {
				reportedExpiry(t, n) // some files are read only on demand
				return len(log.Lines("keeping the previous ones"))+len(log.Lines("cluster.tls.cert_file")) > 0
			})
			wantExpiry(t, n, soon)

			rename(t, renewed.Key, files.Key)
			if use.name == "routes" { // they need a restart
				wantExpiry(t, n, soon)
				return
			}
			wait.Eventually(t, "the metric reports the new certificate", func() bool { return reportedExpiry(t, n) == float64(later.Unix()) })
		})
	}
}

func rename(t *testing.T, from, to string) {
	t.Helper()
	if err := os.Rename(from, to); err != nil {
		t.Fatal(err)
	}
}

// TestCAExpiry: a certificate is useless once its CA has expired, and deleting the file does not
// hide that.
func TestCAExpiry(t *testing.T) {
	t.Parallel()
	for _, use := range certificateUses {
		t.Run(use.name, func(t *testing.T) {
			t.Parallel()
			ca := clustertest.NewAuthority(t)
			files := ca.Issue(expiring(ca.Cert.NotAfter.Add(time.Hour)))
			if use.name == "HTTPTLS" { // the issuer follows the certificate
				leaf, err := os.ReadFile(files.Cert)
				if err != nil {
					t.Fatal(err)
				}
				files.Cert = clustertest.WriteTemp(t, "chain.pem", append(leaf, ca.PEM...))
			}
			n, _ := use.start(t, files)
			wantExpiry(t, n, ca.Cert.NotAfter)
			rename(t, files.CA, files.CA+".old")
			wantExpiry(t, n, ca.Cert.NotAfter)
		})
	}
}

// TestWebSocketCertificateReloads: new connections get a renewed certificate. A new CA takes a
// restart, which is logged.
func TestWebSocketCertificateReloads(t *testing.T) {
	t.Parallel()
	ca, addr, later := clustertest.NewAuthority(t), freeport.Address(t), time.Now().Add(40*time.Minute)
	files, client := ca.Issue(), ca.Issue()
	_, log := certificateUse{configure: func(t *testing.T, c *node.Config, f node.RaftTLS) { c.NATSConfig = websocketConfig(t, addr, f) }}.start(t, files)
	renewed := ca.Issue(expiring(later))
	rename(t, renewed.Cert, files.Cert)
	rename(t, renewed.Key, files.Key)
	own, err := tls.LoadX509KeyPair(client.Cert, client.Key)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"", certs.NodeName} {
		wait.Eventually(t, fmt.Sprintf("a client that sends the host name %q gets the new certificate", name), func() bool {
			shown, err := peerOf(addr, &tls.Config{RootCAs: certs.CAs{ca.Cert}.Pool(), ServerName: name, Certificates: []tls.Certificate{own}})
			return err == nil && shown.NotAfter.Unix() == later.Unix()
		})
	}
	wait.Eventually(t, "the node logs the reload", func() bool { return len(log.Lines("reloaded the WebSocket TLS files")) > 0 })
	if lines := log.Lines("after a restart"); len(lines) > 0 {
		t.Errorf("the node asks for a needless restart: %s", lines)
	}
	rename(t, clustertest.NewAuthority(t).Issue().CA, files.CA)
	wait.Eventually(t, "the node asks for a restart", func() bool { return len(log.Lines("settings=websocket.tls.ca_file")) > 0 })
}

// TestIdleWebSocketReadsNoFiles: only a handshake or a scrape rereads the listener's files, because
// that parses every user.
func TestIdleWebSocketReadsNoFiles(t *testing.T) {
	t.Parallel()
	var file string
	_, log := certificateUse{configure: func(t *testing.T, c *node.Config, f node.RaftTLS) {
		file = websocketConfig(t, freeport.Address(t), f)
		c.NATSConfig = file
	}}.start(t, clustertest.NewAuthority(t).Issue())
	for i := range 3 { // each edit takes a poll, and any read of the file now logs an error
		rename(t, clustertest.NATSConfigFile(t, fmt.Sprintf("broken%d {", i)), file)
		wait.Eventually(t, "the node rejects the edit", func() bool { return len(log.Lines("cannot use the new NATS users")) > i })
	}
	if lines := log.Lines("WebSocket TLS files"); len(lines) > 0 {
		t.Errorf("the node read the files without a client: %s", lines)
	}
}
