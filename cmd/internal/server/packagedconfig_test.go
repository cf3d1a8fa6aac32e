package server

import (
	"os"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

// A node accepts the config file that the packages install. A test in cmd/watchcast generates the file.
func TestPackagedConfigIsValid(t *testing.T) {
	t.Parallel()
	f, code, done := parseNode("node", "", []string{"--config", "../../../deploy/watchcast.yaml"}, os.Stdout, os.Stderr)
	if done || code != cli.OK || f.Data != "/var/lib/watchcast" {
		t.Errorf("exit code %d, data directory %q; want 0 and /var/lib/watchcast", code, f.Data)
	}
}
