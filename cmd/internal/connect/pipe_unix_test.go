//go:build unix

package connect

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// TestPollRequestsEvents: macOS ignores a descriptor for which no event is requested, so a piped
// watch would never exit.
func TestPollRequestsEvents(t *testing.T) {
	system := poll
	defer func() { poll = system }()
	poll = func(files []unix.PollFd, timeout int) error {
		for _, f := range files {
			if f.Events == 0 {
				t.Errorf("no event is requested for descriptor %d", f.Fd)
			}
		}
		return system(files, timeout)
	}
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	ExitWithReader(w)()
	if UnlessClosed(w) == nil {
		t.Error("UnlessClosed dropped a pipe that has a reader")
	}
	r.Close()
	if UnlessClosed(w) != nil {
		t.Error("UnlessClosed returned a pipe without a reader")
	}
}
