//go:build unix

package access_test

import (
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestExposedSecretFilesWarning: at startup, a node logs each secret file that other users can
// change, with the remedy.
func TestExposedSecretFilesWarning(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	save := func(name string, mode fs.FileMode) string {
		t.Helper()
		file := filepath.Join(dir, name)
		if err := os.WriteFile(file, []byte("secret-of-the-test"), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(file, mode); err != nil { // whatever the umask is
			t.Fatal(err)
		}
		return file
	}
	var log clustertest.Log
	c := clustertest.SingleInMemory(t)
	c.Raft, c.Logger = "127.0.0.1:0", slog.New(slog.NewTextHandler(&log, nil))
	c.ClusterSecretFile, c.HTTPTokenFile = save("secrets", 0o666), save("tokens", 0o666)
	clustertest.Start(t, c)
	for _, file := range []string{c.ClusterSecretFile, c.HTTPTokenFile} {
		lines := log.Lines(file)
		if len(lines) != 1 || !strings.Contains(lines[0], "level=WARN") || !strings.Contains(lines[0], "run chmod 600 ") {
			t.Errorf("logged %q about %s; want one warning with chmod 600", lines, file)
		}
	}
	if lines := log.Lines("secret-of-the-test"); len(lines) > 0 {
		t.Errorf("logged a secret: %q", lines)
	}
}
