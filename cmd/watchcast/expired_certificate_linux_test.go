package main

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestRunOutlivesAnExpiredCertificate: run starts from its cache file, warns once, and catches up
// after the renewal. Without a file, commands fail.
func TestRunOutlivesAnExpiredCertificate(t *testing.T) {
	t.Parallel()
	n, dir := newTLSNode(t), t.TempDir()
	n.start()
	run := func(cache string, command ...string) []string {
		return append([]string{"run", "app.>", "--cache", filepath.Join(dir, cache), "--"}, command...)
	}
	clitest.MustRun(t, n.client(), cli.OK, "put", "app.color", "blue")
	clitest.MustRun(t, n.client(), cli.OK, run("keys", "true")...)
	clitest.MustRun(t, n.client(), cli.OK, "put", "app.color", "red")

	// A node does not load an expired certificate, so the CA in the client's file expires instead.
	valid := clitest.ReadFile(n.ca)
	ca, err := tls.LoadX509KeyPair(n.ca, strings.TrimSuffix(n.ca, "pem")+"key")
	if err != nil {
		t.Fatal(err)
	}
	ca.Leaf.NotAfter = time.Now().Add(-time.Minute)
	expired, err := x509.CreateCertificate(rand.Reader, ca.Leaf, ca.Leaf, ca.Leaf.PublicKey, ca.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	clitest.WriteFile(t, n.ca, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: expired})))

	for _, args := range [][]string{run("none", "true"), {"sync", "app.>", filepath.Join(dir, "app.env")}, {"hold", "app.address", "here"}} {
		if _, said := clitest.MustRun(t, n.client(), cli.Failed, args...); !strings.Contains(said, "renew it") {
			t.Errorf("%s printed %q, want advice to renew the certificate", args[0], said)
		}
	}
	p := clitest.StartProcess(t, n.client(), run("keys", "sh", "-c", "echo $COLOR; exec sleep 600")...)
	p.AwaitStdout("blue")
	clitest.WriteFile(t, n.ca, valid)
	p.AwaitStdout("red")
	p.Stop()
	if said := p.Stderr.String(); strings.Count(said, "renew it") != 1 {
		t.Errorf("run printed %q, want one warning", said)
	}
}
