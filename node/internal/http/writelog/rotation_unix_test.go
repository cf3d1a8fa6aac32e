//go:build unix

package writelog

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// withLog runs a test in simulated time, with an open log.
func withLog(t *testing.T, test func(t *testing.T, l *Log)) {
	synctest.Test(t, func(t *testing.T) {
		l, err := Open(filepath.Join(t.TempDir(), "writes.log"), slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		test(t, l)
	})
}

// add adds a line, and lets some time pass.
func add(l *Log, key string, pause time.Duration) {
	l.Add(Line{Op: "put", Key: key})
	time.Sleep(pause)
	synctest.Wait()
}

func wantOnce(t *testing.T, path, key string) {
	t.Helper()
	if text, err := os.ReadFile(path); strings.Count(string(text), `"key":"`+key+`"`) != 1 {
		t.Errorf("%s contains %q, %v; want one line for %s", filepath.Base(path), text, err, key)
	}
}

// TestRotationLosesNoLine: logrotate compresses and deletes the old file immediately, so the next
// line must go to the new one, however recent the previous line or rotation was.
func TestRotationLosesNoLine(t *testing.T) {
	withLog(t, func(t *testing.T, l *Log) {
		for i := range 3 {
			add(l, "before", 0)
			wantOnce(t, l.path, "before")
			if err := os.Remove(l.path); err != nil {
				t.Fatal(err)
			}
			key := fmt.Sprint("after.", i)
			add(l, key, rotationTime)
			wantOnce(t, l.path, key)
		}
	})
}

// TestRotationLetsLogrotateCreateTheFile: with the option create, logrotate moves a file that is in
// its way aside.
func TestRotationLetsLogrotateCreateTheFile(t *testing.T) {
	withLog(t, func(t *testing.T, l *Log) {
		if err := os.Rename(l.path, l.path+".1"); err != nil {
			t.Fatal(err)
		}
		add(l, "during", 100*time.Millisecond)
		created, err := os.OpenFile(l.path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
		if err != nil {
			t.Fatalf("logrotate cannot create the next file: %v", err)
		}
		created.Close()
		add(l, "after", rotationTime)
		wantOnce(t, l.path, "during")
		wantOnce(t, l.path, "after")
	})
}

// TestFailedRotationKeepsUp: while the next file cannot be opened, lines go to the previous one
// without a pause.
func TestFailedRotationKeepsUp(t *testing.T) {
	withLog(t, func(t *testing.T, l *Log) {
		if err := os.Rename(l.path, l.path+".1"); err != nil {
			t.Fatal(err)
		}
		if err := os.Mkdir(l.path, 0o700); err != nil {
			t.Fatal(err)
		}
		add(l, "first", rotationTime)
		add(l, "second", 0)
		wantOnce(t, l.path+".1", "first")
		wantOnce(t, l.path+".1", "second")
		if err := os.Remove(l.path); err != nil {
			t.Fatal(err)
		}
		time.Sleep(retryPause)
		add(l, "third", rotationTime)
		wantOnce(t, l.path, "third")
	})
}

// TestFailedRotationCountsLostLines: once logrotate has compressed and deleted the previous file,
// lines must not vanish in it.
func TestFailedRotationCountsLostLines(t *testing.T) {
	withLog(t, func(t *testing.T, l *Log) {
		if err := errors.Join(os.Remove(l.path), os.Mkdir(l.path, 0o700)); err != nil {
			t.Fatal(err)
		}
		add(l, "first", rotationTime)
		add(l, "second", 0)
		if err := os.Remove(l.path); err != nil {
			t.Fatal(err)
		}
		time.Sleep(retryPause)
		add(l, "third", rotationTime)
		wantOnce(t, l.path, "third")
		if text, _ := os.ReadFile(l.path); !strings.Contains(string(text), `"lost":2}`) {
			t.Errorf("the file contains %q; want a count of 2 lost lines", text)
		}
	})
}

// TestCloseCountsLostLines: the count reaches the file even if no line follows it.
func TestCloseCountsLostLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "writes.log")
		l, err := Open(path, slog.New(slog.DiscardHandler))
		if err := errors.Join(err, os.Remove(path), os.Mkdir(path, 0o700)); err != nil {
			t.Fatal(err)
		}
		add(l, "first", rotationTime)
		if err := errors.Join(os.Remove(path), l.Close()); err != nil {
			t.Fatal(err)
		}
		if text, err := os.ReadFile(path); !strings.Contains(string(text), `"lost":1}`) {
			t.Errorf("the file contains %q, %v; want a count of 1 lost line", text, err)
		}
	})
}

// TestStdoutIsNeverRotated: it needs no name, and /dev/stdout need not lead to it.
func TestStdoutIsNeverRotated(t *testing.T) {
	out, err := os.Create(filepath.Join(t.TempDir(), "out"))
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	stdout := os.Stdout
	os.Stdout = out
	defer func() { os.Stdout = stdout }()
	l, err := Open("/dev/stdout", slog.New(slog.DiscardHandler))
	if err := errors.Join(err, os.Remove(out.Name())); err != nil {
		t.Fatal(err)
	}
	l.Add(Line{Op: "put", Key: "first"})
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if text, err := io.ReadAll(io.NewSectionReader(out, 0, 1<<10)); !strings.Contains(string(text), `"first"`) {
		t.Errorf("stdout contains %q, %v; want the line", text, err)
	}
}
