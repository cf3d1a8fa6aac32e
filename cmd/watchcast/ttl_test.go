package main

import (
	"bytes"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

// TestTTL: the command accepts the same TTLs as NATS and HTTP, and rejects 0, which would mean
// forever.
func TestTTL(t *testing.T) {
	t.Setenv("NATS_URL", startNode(t))
	for ttl, want := range map[string]int{"0": cli.Usage, "0s": cli.Usage, "-1s": cli.Usage, "soon": cli.Usage, "60": cli.OK, "1h30m": cli.OK} {
		var stdout, stderr bytes.Buffer
		code := dispatch(t.Context(), []string{"put", "k", "v", "--ttl=" + ttl}, &stdout, &stderr)
		if code != want || code != cli.OK && !strings.Contains(stderr.String(), "--ttl is "+ttl+"; pass a time to live above 0") {
			t.Errorf("--ttl=%s: exit code %d, stderr %q; want %d", ttl, code, &stderr, want)
		}
	}
}
