package consensus

import (
	"bytes"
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

// TestRaftLogger checks that lines have the attribute "part", and that routine ones are hidden.
func TestRaftLogger(t *testing.T) {
	var out bytes.Buffer
	l := RaftLogger(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey {
			return slog.Attr{}
		}
		return a
	}})))
	l.Error(ordinaryElection)
	l.Info("vote")
	l.Warn("text", "a", 1)
	l.Named("transport").Error("text")
	const want = "level=WARN msg=text part=raft a=1\nlevel=ERROR msg=text part=transport\n"
	if out.String() != want {
		t.Errorf("logged\n%swant\n%s", &out, want)
	}
}
