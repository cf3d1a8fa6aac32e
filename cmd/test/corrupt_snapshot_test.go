package test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestCorruptSnapshotPreventsStart: a stopped node's newest snapshot is corrupt, and its log does
// not reach back to the previous one. The node does not start, prints one line, and changes
// nothing.
func TestCorruptSnapshotPreventsStart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	args := clitest.NodeArgs(dir, "--max-log-bytes", "1048576")
	p := clitest.StartProcess(t, nil, args...)
	p.AwaitReady()
	conn := clitest.Dial(t, p.NATSURL())
	value := strings.Repeat("x", 4<<10)
	var revision string
	for newest, older := newestSnapshot(t, dir); newest == "" || older == ""; newest, older = newestSnapshot(t, dir) {
		revision = putKey(t, conn, "k", value)
	}
	p.Signal(os.Interrupt)
	p.Wait()
	newest, _ := newestSnapshot(t, dir)
	state := filepath.Join(dir, "snapshots", newest, "state.bin")
	flip := func() {
		t.Helper()
		data, err := os.ReadFile(state)
		if err != nil {
			t.Fatal(err)
		}
		data[len(data)/2] ^= 1
		if err := os.WriteFile(state, data, 0o640); err != nil {
			t.Fatal(err)
		}
	}
	flip()
	for range 2 {
		p = clitest.StartProcess(t, nil, args...)
		if code := p.Wait(); code != cli.Failed {
			t.Errorf("exit code %d, want %d", code, cli.Failed)
		}
		p.WantErrorLine(`^node: corrupt data: .*nothing was changed; keep ` + dir + `; .*snapshot is corrupt: ` + newest)
	}
	flip()
	p = clitest.StartProcess(t, nil, args...)
	p.AwaitReady()
	wantKey(t, clitest.Dial(t, p.NATSURL()), "k", value, revision)
}

// newestSnapshot returns the names of the two newest snapshots in a data directory, or "".
func newestSnapshot(t *testing.T, dir string) (newest, older string) {
	t.Helper()
	files, err := os.ReadDir(filepath.Join(dir, "snapshots"))
	if err != nil {
		t.Fatal(err)
	}
	var high, low uint64
	for _, f := range files {
		var term, index, ms uint64
		if _, err := fmt.Sscanf(f.Name(), "%d-%d-%d", &term, &index, &ms); err != nil || strings.HasSuffix(f.Name(), ".tmp") {
			continue
		}
		switch {
		case index > high:
			newest, older, high, low = f.Name(), newest, index, high
		case index > low:
			older, low = f.Name(), index
		}
	}
	return newest, older
}
