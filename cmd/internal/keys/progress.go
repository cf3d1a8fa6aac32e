package keys

import (
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/term"
)

const (
	progressDelay    = time.Second // shorter operations show no progress
	progressInterval = 100 * time.Millisecond
)

// progress shows the progress of a long operation on a terminal, on one line that it overwrites.
type progress struct {
	w     io.Writer // nil if there is no terminal
	next  time.Time
	shown bool
}

func isTerminal(w io.Writer) bool {
	file, ok := w.(*os.File)
	return ok && term.IsTerminal(int(file.Fd()))
}

func newProgress(w io.Writer) *progress {
	if !isTerminal(w) {
		w = nil
	}
	return &progress{w: w, next: time.Now().Add(progressDelay)}
}

func (p *progress) show(format string, args ...any) {
	if now := time.Now(); p.w != nil && now.After(p.next) {
		p.next, p.shown = now.Add(progressInterval), true
		fmt.Fprintf(p.w, "\r"+format+"\x1b[K", args...)
	}
}

// end removes the line.
func (p *progress) end() {
	if p.shown {
		fmt.Fprint(p.w, "\r\x1b[K")
		p.shown = false
	}
}
