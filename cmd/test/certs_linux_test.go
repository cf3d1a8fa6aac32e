package test

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/base/textfile"
	"github.com/watchcast/watchcast/internal/network/certs"
)

// TestCertsCommand: the command generates a CA and a directory for each node. It can add nodes
// later, and never replaces files.
func TestCertsCommand(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "certs")
	out, _ := clitest.MustRun(t, nil, cli.OK, "certs", dir, "--peers", "n1=10.0.0.1:7000,n2=n2.example.com")
	if !regexp.MustCompile(`n1  created, for n1 at 10\.0\.0\.1\n.*n2  created, for n2 at n2\.example\.com\n`).MatchString(out) {
		t.Errorf("printed %q, want certificates created for n1 and n2", out)
	}
	files := map[string]os.FileMode{"ca.key": 0o600, "ca.pem": 0o644, "n1/node.key": 0o600, "n1/node.pem": 0o644, "n1/ca.pem": 0o644, "n2/node.key": 0o600}
	before := make(map[string]string)
	for name, mode := range files {
		info, err := os.Stat(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		if info.Mode() != mode {
			t.Errorf("%s has the mode %v, want %v", name, info.Mode(), mode)
		}
		data, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		before[name] = string(data)
	}
	unchanged := func() {
		t.Helper()
		for name, want := range before {
			if data, err := os.ReadFile(filepath.Join(dir, name)); err != nil || string(data) != want {
				t.Errorf("%s has changed: %v", name, err)
			}
		}
	}
	out, _ = clitest.MustRun(t, nil, cli.OK, "certs", dir, "--peers", "n1=10.0.0.1,n3=10.0.0.3")
	if !strings.Contains(out, "n1  already exists") || !strings.Contains(out, "n3  created") {
		t.Errorf("printed %q, want n1 kept and n3 created", out)
	}
	unchanged()
	for _, c := range []struct {
		name, peers string
		code        int
		want        string
	}{
		{"another address", "n1=10.0.0.9,n4=10.0.0.4", cli.Failed, `certs/n1 exists, but its certificate is not for n1 at 10\.0\.0\.9; add --renew`},
		{"no node", "a.b=10.0.0.4", cli.Usage, `invalid node ID "a\.b"; use up to 64 letters`},
		{"no host", "n4=:7000", cli.Usage, `":7000" for n4; pass the host name`},
	} {
		_, said := clitest.MustRun(t, nil, c.code, "certs", dir, "--peers", c.peers)
		if strings.Count(said, "\n") != 1 || !regexp.MustCompile(c.want).MatchString(said) {
			t.Errorf("%s: stderr %q; want one line with %q", c.name, said, c.want)
		}
	}
	wantFiles(t, dir, "ca.key", "ca.pem", "n1", "n2", "n3")
	unchanged()

	// The CA has been moved elsewhere. With a new CA, the new node could not connect to the others.
	for _, name := range []string{"ca.key", "ca.pem"} {
		if err := os.Remove(filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	if _, said := clitest.MustRun(t, nil, cli.Failed, "certs", dir, "--peers", "n4=10.0.0.4"); !strings.Contains(said, "contains node certificates but not their CA; restore its ca.pem and ca.key") {
		t.Errorf("without the CA: stderr %q, want advice to restore it", said)
	}
	wantFiles(t, dir, "n1", "n2", "n3")
}

// TestRenewCommand: new certificates replace the old ones, for the same or different addresses.
// Both old and new ones are valid under both the old and the new CA certificate. A copy of the old
// ones is left alone.
func TestRenewCommand(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "certs")
	clitest.MustRun(t, nil, cli.OK, "certs", dir, "--peers", "n1=10.0.0.1:7000,n2=n2.example.com")
	old := filepath.Join(t.TempDir(), "old")
	kept := filepath.Join(dir, "n1.old")
	if err := errors.Join(os.CopyFS(old, os.DirFS(dir)), os.CopyFS(kept, os.DirFS(filepath.Join(dir, "n1")))); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name  string
		args  []string
		hosts map[string]string
	}{
		{"all", nil, map[string]string{"n1": "10.0.0.1", "n2": "n2.example.com"}},
		{"another address, and a new node", []string{"--peers", "n2=10.0.0.2,n3=10.0.0.3"}, map[string]string{"n1": "10.0.0.1", "n2": "10.0.0.2", "n3": "10.0.0.3"}},
	} {
		out, _ := clitest.MustRun(t, nil, cli.OK, append([]string{"certs", dir, "--renew"}, c.args...)...)
		if !strings.Contains(out, "n2  renewed, for n2 at "+c.hosts["n2"]+"\n") || !strings.Contains(out, "No restart is needed") {
			t.Errorf("%s: printed %q, want n2 renewed without a restart", c.name, out)
		}
		for id, host := range c.hosts {
			cert, err := certs.ReadNode(filepath.Join(dir, id))
			if err != nil {
				t.Fatal(err)
			}
			certificates := []*x509.Certificate{cert.Leaf}
			if id != "n3" {
				before, err := certs.ReadNode(filepath.Join(old, id))
				if err != nil {
					t.Fatal(err)
				}
				if before.Leaf.Equal(cert.Leaf) {
					t.Errorf("%s: %s still has its old certificate", c.name, id)
				}
				certificates = append(certificates, before.Leaf)
			}
			if err := cert.Leaf.VerifyHostname(host); err != nil {
				t.Errorf("%s: %v", c.name, err)
			}
			for _, ca := range []string{old, dir} {
				pool, err := textfile.CertPool(filepath.Join(ca, "ca.pem"))
				if err != nil {
					t.Fatal(err)
				}
				for _, one := range certificates {
					if _, err := one.Verify(x509.VerifyOptions{Roots: pool}); err != nil {
						t.Errorf("%s: verify %s against the CA of %s: %v", c.name, id, ca, err)
					}
				}
			}
		}
	}
	wantFiles(t, dir, "ca.key", "ca.pem", "n1", "n1.old", "n2", "n3")
	wantFiles(t, filepath.Join(dir, "n1"), "ca.pem", "node.key", "node.pem")
	if cert, err := certs.ReadNode(kept); err != nil || cert.Leaf.Subject.CommonName != "n1" {
		t.Errorf("the copy of the old files was also changed: %v", err)
	}

	if err := os.MkdirAll(filepath.Join(dir, "n1", "node.pem.new", "in the way"), 0o700); err != nil {
		t.Fatal(err)
	}
	clitest.MustRun(t, nil, cli.Failed, "certs", dir, "--renew")
	if _, err := certs.ReadNode(filepath.Join(dir, "n1")); err != nil {
		t.Errorf("after a failed renewal, the key does not match the certificate: %v", err)
	}

	empty := t.TempDir()
	for _, args := range [][]string{{"certs", empty, "--renew"}, {"certs", empty, "--renew", "--peers", "n1=10.0.0.1"}} {
		if _, said := clitest.MustRun(t, nil, cli.Failed, args...); strings.Count(said, "\n") != 1 || !regexp.MustCompile(` (has|contains) no `).MatchString(said) {
			t.Errorf("%v: stderr %q, want one line that reports what is missing", args, said)
		}
	}
	wantFiles(t, empty)
}

// TestCertsCluster: nodes with certificates need no secret, even on loopback addresses. HTTP
// requires a certificate or a token. A node with a certificate from another CA cannot join.
func TestCertsCluster(t *testing.T) {
	t.Parallel()
	dns, hosts := startDNS(t), machines()
	for i, host := range hosts {
		dns.setText(fmt.Sprintf("n%d.certs.test", i+1), host)
	}
	const peers = "n1=n1.certs.test,n2=n2.certs.test,n3=n3.certs.test"
	ours, theirs := filepath.Join(t.TempDir(), "ours"), filepath.Join(t.TempDir(), "theirs")
	for _, dir := range []string{ours, theirs} {
		if code, _, said := call(t, "certs", dir, "--peers", peers); code != cli.OK {
			t.Fatalf("certs: exit code %d, stderr %q", code, said)
		}
	}
	env := []string{dns.env(), "WATCHCAST_ELECTION_TIMEOUT=1s"}
	dirs := [3]string{t.TempDir(), t.TempDir(), t.TempDir()}
	start := func(i int, certs string) *clitest.Process {
		id := fmt.Sprintf("n%d", i+1)
		return clitest.StartProcess(t, env, "--id", id, "--peers", peers, "--data", dirs[i], "--certs", filepath.Join(certs, id),
			"--nats", hosts[i]+":4222", "--http", "https://"+id+".certs.test:8080")
	}
	nodes := [3]*clitest.Process{start(0, ours), start(1, ours), start(2, ours)}
	for _, n := range nodes {
		n.AwaitReady()
	}
	for i, host := range hosts {
		clitest.PutSome(t, clitest.Dial(t, "nats://"+host+":4222"), fmt.Sprint("k", i), 1)
	}
	resp, err := http.Get("http://" + hosts[0] + ":7000/v1/members")
	if err == nil {
		resp.Body.Close()
		t.Error("a client without a certificate is accepted at the Raft address")
	}

	own, other := "--certs="+filepath.Join(ours, "n2"), "--certs="+filepath.Join(theirs, "n2")
	file := filepath.Join(t.TempDir(), "state")
	for _, args := range [][]string{{"status"}, {"health"}, {"members"}, {"backup", "--stale", file}} {
		if code, _, said := call(t, append(args, own, "--http", hosts[0]+":8080")...); code != cli.OK {
			t.Errorf("node %v: exit code %d, stderr %q", args, code, said)
		}
	}
	ca := filepath.Join(ours, "ca.pem")
	clitest.MustRun(t, env, cli.OK, "health", "--http", "https://n1.certs.test:8080", "--http-ca", ca)
	if _, said := clitest.MustRun(t, env, cli.Failed, "status", "--http", "https://n1.certs.test:8080", "--http-ca", ca); !strings.Contains(said, "or its --http-token-file or --certs") {
		t.Errorf("without a certificate: stderr %q, want advice to pass a token or --certs", said)
	}
	if code, _, said := call(t, "status", other, "--http", hosts[0]+":8080"); code != cli.Failed || !strings.Contains(said, "is not trusted") {
		t.Errorf("with another cluster's certificate: stderr %q, want an error that it is not trusted", said)
	}

	nodes[2].Kill()
	start(2, theirs).AwaitStderr(`unknown authority`)
	nodes[0].AwaitStderr(`refused a connection to the Raft address`)
	clitest.PutSome(t, clitest.Dial(t, "nats://"+hosts[0]+":4222"), "others-go-on", 1)
}
