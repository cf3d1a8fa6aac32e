package test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/network/certs"
)

// expired writes an expired certificate and its key into one file.
func expired(t *testing.T) string {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	old, err := certs.New("old", key, time.Now().Add(-48*time.Hour), time.Now().Add(-24*time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	return clitest.TempFile(t, "old.pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: old.Cert.Raw}))+
		string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})))
}

// TestCheck: --check reports all errors, one per line. It neither starts nor changes anything.
func TestCheck(t *testing.T) {
	t.Parallel()
	of := t.TempDir()
	n := clitest.StartProcess(t, nil, clitest.NodeArgs(of, "--id", "n1")...)
	n.AwaitReady()
	n.Kill()
	missing := filepath.Join(t.TempDir(), "not", "there")
	ours, theirs, old := certificates(t), certificates(t), expired(t)
	path := func(variable string) string { _, path, _ := strings.Cut(variable, "="); return path }
	config := clitest.TempFile(t, "config.yaml", "natz: x\nidd: y\nring-events: many\nkv-root: watch\n")
	for _, c := range []struct {
		name string
		env  []string
		args []string
		want []string // a regular expression for each line
	}{
		{"nothing", nil, []string{"--data", missing, "--id", "n1"}, nil},
		{"its own directory", nil, []string{"--data", of, "--id", "n1"}, nil},
		{"everywhere", []string{"WATCHCAST_MAX_PAYLOAD=many", "WATCHCAST_NODE_ID=n1"},
			[]string{"--natz", "x", "--max-clients", "few", "--config", config, "--data", of, "--id", "n 2", "--nats", "192.0.2.7:4222", "--log-level=loud", "--http", "localhost:", "--insecure"},
			[]string{
				`unknown flag --natz`, `--max-clients: .*few`, `--max-payload: .*many`, `--ring-events: .*many`, `--log-level must be`,
				`contains "natz", which is not a flag; did you mean "nats"`, `contains "idd", which is not a flag; did you mean "id"`,
				`unknown environment variable WATCHCAST_NODE_ID; rename it to WATCHCAST_ID`, `--id is "n 2"`, `--http is "localhost:"`, `--kv-root`,
				`192\.0\.2\.7:4222 for NATS: this host does not have that address`, `this directory belongs to node "n1", not "n 2"`,
			}},
		{"a cluster without a secret", nil, []string{"--dev", "--id", "n1", "--peers", "n1=127.0.0.1,n2=127.0.0.2"}, []string{`--cluster-secret \(or WATCHCAST_CLUSTER_SECRET\) is 0 bytes; `}},
		{"a secret from a file of Windows", []string{"WATCHCAST_CLUSTER_SECRET=0123456789abcdef\r"}, []string{"--dev", "--id", "n1", "--peers", "n1=127.0.0.1,n2=127.0.0.2"}, []string{`--cluster-secret \(or WATCHCAST_CLUSTER_SECRET\) has leading or trailing whitespace`}},
		{"the key of another certificate", nil, []string{"--dev", "--http-tls-cert", path(ours[0]), "--http-tls-key", path(theirs[1])}, []string{`--http-tls-key: certificate .*private key does not match`}},
		{"a certificate that has expired", nil, []string{"--dev", "--http-tls-cert", old, "--http-tls-key", old}, []string{`--http-tls-key: the certificate of CN=old is valid only from .* to .*; replace it`}},
		{"no directory for backups", nil, []string{"--data", missing, "--backup-dir", missing}, []string{`--backup-dir: cannot keep backups in .*: no such file or directory; create the directory, or mount its disk`}},
		{"a directory below a file", nil, []string{"--data", filepath.Join(config, "x")}, []string{`data directory .*config\.yaml/x: not writable`}},
		{"no room for changes", nil, []string{"--dev", "--ring-events=-1", "--watch-buffer=-1"}, []string{`--ring-events is -1`, `--watch-buffer is -1`}},
		{"a flag in a path", nil, []string{"--dev", "--config", missing + "--max-payload", "--max-payload", "5"}, []string{`no such file`, `--max-payload is 5`}},
		{"no file", nil, []string{"--dev", "--config", missing, "--max-payload", "5"}, []string{`no such file`, `--max-payload is 5`}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			code := cli.OK
			if len(c.want) > 0 {
				code = cli.Usage
			}
			out, said := clitest.MustRun(t, c.env, code, append([]string{"--check"}, c.args...)...)
			if (out == "the configuration is valid\n") != (code == cli.OK) {
				t.Errorf("stdout %q contradicts the exit code", out)
			}
			lines := strings.Split(strings.TrimSuffix(said, "\n"), "\n")
			if code == cli.OK {
				lines = nil
			}
			if len(lines) != len(c.want) {
				t.Errorf("stderr has %d lines, want %d:\n%s", len(lines), len(c.want), said)
			}
			for _, pattern := range c.want {
				if !regexp.MustCompile(`(?m)^node: .*` + pattern).MatchString(said) {
					t.Errorf("stderr does not match %q:\n%s", pattern, said)
				}
			}
		})
	}
	t.Cleanup(func() { // after all subtests
		if _, err := os.Stat(filepath.Dir(missing)); err == nil {
			t.Error("the check created a directory")
		}
	})
}

// TestDocumentedSettings checks the config files in the docs, with loopback addresses in place of
// the hosts'. The one in docs/guide/production.md needs certificates and users, so it is marked yml, and
// TestProduction in e2e runs it. Files that are not a node's have that mark too.
func TestDocumentedSettings(t *testing.T) {
	t.Parallel()
	pages, err := filepath.Glob("../../docs/*/*.md")
	if err != nil {
		t.Fatal(err)
	}
	found := 0
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range regexp.MustCompile("(?ms)^```yaml\n(.*?)^```$").FindAllStringSubmatch(string(text), -1) {
			found++
			settings := clitest.TempFile(t, "watchcast.yaml", strings.ReplaceAll(s[1], "10.0.0.", "127.0.0."))
			clitest.MustRun(t, []string{"WATCHCAST_CLUSTER_SECRET=a secret of the test"}, cli.OK, "--check", "--dev", "--config", settings)
		}
	}
	if found == 0 {
		t.Error("found no config file in the docs")
	}
}

func TestCheckRejectsBypasses(t *testing.T) {
	t.Parallel()
	users := clitest.TempFile(t, "users.conf", `authorization { users = [{user: viewer, password: secret, permissions: {subscribe: "watch.app.>"}}] }`)
	_, said := clitest.MustRun(t, nil, cli.Usage, "--check", "--dev", "--nats-config", users)
	if want := `user "viewer": permissions has no publish rule`; !strings.Contains(said, want) {
		t.Errorf("stderr %q, want %q", said, want)
	}
}
