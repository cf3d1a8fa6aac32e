//go:build released

package e2e

import (
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/watchcast/watchcast/nats/lock"
)

// TestLocksExcludeReleasedClients: this version's client and the release's exclude each other, on a
// node of either version.
func TestLocksExcludeReleasedClients(t *testing.T) {
	t.Parallel()
	for _, program := range []string{released(t, "node"), filepath.Join(bin, "node")} {
		n := startProgram(t, program, t.TempDir())
		client := n.client()
		tryReleased := func() *process {
			return start(t, released(t, "watchcast"), "lock", "jobs", "--wait", "0", "--ttl", "10m", "--server", n.url, "--", "sh", "-c", "echo running; exec sleep 600")
		}
		ours, err := lock.TryAcquire(t.Context(), client, "jobs", nil, time.Hour)
		if err != nil {
			t.Fatalf("%s: TryAcquire() of a free lock = %v", program, err)
		}
		if code := tryReleased().exit(); code != 75 {
			t.Errorf("%s: the release's lock command exited with %d, want 75, because the lock is held", program, code)
		}
		ours.Release()
		theirs := tryReleased()
		theirs.waitFor("running")
		if _, err := lock.TryAcquire(t.Context(), client, "jobs", nil, time.Hour); !errors.Is(err, lock.ErrHeld) {
			t.Errorf("%s: TryAcquire() = %v, want ErrHeld", program, err)
		}
		theirs.stop()
	}
}
