package writelog

import (
	"encoding/json"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/smalldisk"
)

// TestFullDisk: a full disk may truncate a line. Later lines are complete, and report how many were
// lost.
func TestFullDisk(t *testing.T) {
	t.Parallel()
	disk := smalldisk.New(t, 1<<20)
	path := filepath.Join(disk.Dir, "writes.log")
	l, err := Open(path, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	l.Close() // from here on, the test writes the lines itself
	if l.file, err = open(path); err != nil {
		t.Fatal(err)
	}
	disk.Fill(4096)
	const added = 100
	for range added {
		l.Add(Line{Op: "put", Key: "a"})
	}
	for len(l.lines) > 0 {
		l.append(<-l.lines)
	}
	disk.MakeRoom()
	l.append(Line{Op: "put", Key: "after"})
	if err := l.release(); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	whole, cut, after, lost := 0, 0, false, 0
	for one := range strings.Lines(string(text)) {
		var line struct {
			Key  string
			Lost int
		}
		if json.Unmarshal([]byte(one), &line) != nil {
			cut++
			continue
		}
		after, lost = after || line.Key == "after", lost+line.Lost
		if line.Key == "a" {
			whole++
		}
	}
	if cut > 1 || !after || whole == 0 || whole+lost != added {
		t.Errorf("of %d lines, %d are intact, %d reported as lost and %d truncated (later line present: %v); want all accounted for", added, whole, lost, cut, after)
	}
}
