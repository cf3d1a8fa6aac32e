package test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/freeport"
)

// certificates writes a CA, and a certificate and key for 127.0.0.1. It returns the environment
// variables with their paths.
func certificates(t *testing.T) []string {
	t.Helper()
	dir := t.TempDir()
	write := func(name, kind string, der []byte) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	// A self-signed certificate serves as both the CA and the node's certificate.
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true,
		KeyUsage:    x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	path := write("cert.pem", "CERTIFICATE", cert)
	return []string{
		"WATCHCAST_RAFT_CERT=" + path,
		"WATCHCAST_RAFT_KEY=" + write("key.pem", "PRIVATE KEY", private),
		"WATCHCAST_RAFT_CA=" + path,
	}
}

// TestRaftTLS: nodes with certificates from one CA form a cluster. A node that restarts with a
// certificate from another CA cannot rejoin.
func TestRaftTLS(t *testing.T) {
	t.Parallel()
	ours, theirs := certificates(t), certificates(t)
	raft := []string{freeport.Address(t), freeport.Address(t), freeport.Address(t)}
	peers := fmt.Sprintf("n1=%s,n2=%s,n3=%s", raft[0], raft[1], raft[2])
	var nodes []*clitest.Process
	var args [][]string
	for i := range raft {
		args = append(args, clitest.NodeArgs(t.TempDir(), "--id", fmt.Sprintf("n%d", i+1), "--raft", raft[i], "--peers", peers, "--election-timeout", "1s"))
		nodes = append(nodes, clitest.StartProcess(t, ours, args[i]...))
	}
	for _, p := range nodes {
		p.AwaitReady()
	}
	nodes[2].Kill()
	nodes[2] = clitest.StartProcess(t, theirs, args[2]...)
	nodes[2].AwaitStderr("refused a connection to the Raft address")
	if said := nodes[2].Stdout.String(); strings.Contains(said, "ready") {
		t.Errorf("the third node is ready: %s", said)
	}
}
