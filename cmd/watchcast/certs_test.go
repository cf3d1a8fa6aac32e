package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestCertsForClients: a NATS server can use the certificates of watchcast certs, and the commands
// can log in with them.
func TestCertsForClients(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "certs")
	typed := func(code int, args string) (out, said string) {
		t.Helper()
		var stdout, stderr bytes.Buffer
		if got := dispatch(t.Context(), clitest.Fields(args), &stdout, &stderr); got != code {
			t.Fatalf("%s: exit code %d, want %d: %s", args, got, code, &stderr)
		}
		return stdout.String(), stderr.String()
	}
	typed(cli.OK, "certs "+dir+" --peers n1=127.0.0.1")
	config := filepath.Join(dir, "nats.conf")
	text := `tls { cert_file: "n1/node.pem", key_file: "n1/node.key", ca_file: "n1/ca.pem", verify: true }`
	if err := os.WriteFile(config, []byte(strings.ReplaceAll(text, "n1/", dir+"/n1/")), 0o600); err != nil {
		t.Fatal(err)
	}
	n := nodetest.Start(t, func(c *node.Config) { c.NATSConfig = config })
	typed(cli.OK, "put k v --certs "+dir+"/n1 --server "+n.NATSURL())
	if out, _ := typed(cli.OK, "get k --certs "+dir+"/n1 --server "+n.NATSURL()); out != "v" {
		t.Errorf("get printed %q, want v", out)
	}
	if _, said := typed(cli.Failed, "get k --server "+n.NATSURL()); !strings.Contains(said, "see --certs") {
		t.Errorf("without a certificate: stderr %q, want a pointer to --certs", said)
	}
}
