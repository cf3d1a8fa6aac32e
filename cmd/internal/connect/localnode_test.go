package connect

import (
	"os"
	"path/filepath"
	"testing"
)

// TestLocalNodeURL: on a node's host, the commands need no address.
func TestLocalNodeURL(t *testing.T) {
	for _, c := range []struct{ variable, file, want string }{
		{"", "", DefaultServer},
		{"", "id: n1\nhttp: 8081\n", DefaultServer},
		{"", "nats: 4300\n", "nats://127.0.0.1:4300"},
		{"", "nats: 0.0.0.0:4300\npeers: {n1: a}\n", "nats://127.0.0.1:4300"},
		{"", "nats: '[::]:4300'\n", "nats://127.0.0.1:4300"},
		{"", "nats: n1.example.com:4300\n", "nats://n1.example.com:4300"},
		{"127.0.0.1:4301", "nats: 4300\n", "nats://127.0.0.1:4301"},
		{"", "nats: 0.0.0.0\n", DefaultServer},
		{"nats://localhost:4301", "", "nats://localhost:4301"},
		{"", "nats: [\n", DefaultServer},
	} {
		path := filepath.Join(t.TempDir(), "watchcast.yaml")
		if err := os.WriteFile(path, []byte(c.file), 0o600); err != nil {
			t.Fatal(err)
		}
		t.Setenv("WATCHCAST_CONFIG", path)
		t.Setenv("WATCHCAST_NATS", c.variable)
		if got := localNodeURL(); got != c.want {
			t.Errorf("with WATCHCAST_NATS=%s and %q, the server is %s; want %s", c.variable, c.file, got, c.want)
		}
	}
}
