package writelog

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestUnwritableFile: lines are dropped without blocking. Once the file is writable again, it
// records how many are missing.
func TestUnwritableFile(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "dir", "writes.log")
	if _, err := Open(path, slog.New(slog.DiscardHandler)); err == nil {
		t.Error("Open succeeded in a directory that does not exist")
	}
	l := &Log{path: path, log: slog.New(slog.DiscardHandler), lines: make(chan Line, 2), ended: make(chan struct{})}
	for range 5 { // three more than the queue holds
		l.Add(Line{Op: "put", Key: "lost"})
	}
	l.append(<-l.lines)
	if err := os.Mkdir(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	l.retryAt = time.Time{} // skips the pause after the failure
	l.Add(Line{Op: "put", Key: "kept"})
	l.append(<-l.lines)
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(path)
	lines := strings.Split(string(text), "\n")
	if err != nil || len(lines) != 3 || !strings.Contains(lines[0], `"key":"kept"`) || !strings.Contains(lines[1], `"lost":5`) {
		t.Errorf("the file contains %s, %v; want the kept line, a note of 5 lost lines and one more", text, err)
	}
}
