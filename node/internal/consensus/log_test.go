package consensus

import (
	"io"
	"log/slog"
	"testing"

	"github.com/hashicorp/raft"
)

func TestSnapshotWithNothingNewIsNoError(t *testing.T) {
	for err, want := range map[error]slog.Level{raft.ErrNothingNewToSnapshot: slog.LevelDebug, io.ErrShortWrite: slog.LevelError} {
		if got, _ := editRaftLine(slog.LevelError, "failed to take snapshot", []any{"error", err}); got != want {
			t.Errorf("%q is logged at level %v, want %v", err, got, want)
		}
	}
}
