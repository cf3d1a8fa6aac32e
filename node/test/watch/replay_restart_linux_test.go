package watch_test

import (
	"io"
	"log/slog"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestFullDiskCostsOnlyTheSavedEvents: the stop succeeds, leaves no part of the file, and still
// records what was published.
func TestFullDiskCostsOnlyTheSavedEvents(t *testing.T) {
	t.Parallel()
	config, disk := clustertest.OnSmallDisk(t)
	log := new(clustertest.Log)
	config.Logger = slog.New(slog.NewTextHandler(log, nil))
	n := clustertest.StartReady(t, config)
	revisions := clustertest.PutLarge(t, n)
	from := overwriteBeforeSnapshot(t, n)
	disk.Fill(clustertest.MiB)
	last := clustertest.Put(t, n, "last", "x")
	clustertest.Stop(t, n)
	wantNoEventsFile(t, n)
	if lines := log.Lines("cannot save the recent events"); len(lines) != 1 || !strings.Contains(lines[0], "no space left") {
		t.Errorf("the warnings are %q, want one about the full disk", lines)
	}
	if got := clustertest.ReadRecord(t, config).Revision; got != last {
		t.Errorf("revision %d is recorded as published, want %d", got, last)
	}
	n = clustertest.StartReady(t, config)
	clustertest.WantLarge(t, n, revisions)
	wantReplay(t, n, "a.>", from, "gone")
}

// TestHungDiskCostsOnlyTheSavedEvents uses a named pipe, which blocks its writer until it has a
// reader.
func TestHungDiskCostsOnlyTheSavedEvents(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	n := clustertest.StartReady(t, config)
	from := overwriteBeforeSnapshot(t, n)
	if err := syscall.Mkfifo(eventsFile(n), 0o600); err != nil {
		t.Fatal(err)
	}
	clustertest.Stop(t, n)

	pipe, err := os.Open(eventsFile(n))
	if err != nil {
		t.Fatal(err)
	}
	defer pipe.Close()
	if late, err := io.ReadAll(pipe); len(late) > 0 || err != nil {
		t.Errorf("the stopped node wrote %q, %v; want nothing", late, err)
	}
	wait.Eventually(t, "the abandoned file is deleted", func() bool { _, err := os.Stat(eventsFile(n)); return err != nil })
	n = clustertest.StartReady(t, config)
	clustertest.WantEntry(t, n, "a.k", "2")
	wantReplay(t, n, "a.>", from, "gone")
}
