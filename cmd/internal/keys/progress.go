package keys

import (
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/term"
)

const (
	firstProgress = time.Second // after which work is long enough for a line about it
	nextProgress  = 100 * time.Millisecond
)

// progress shows on a terminal how far long work is, on one line that it overwrites.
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
	return &progress{w: w, next: time.Now().Add(firstProgress)}
}

func (p *progress) show(format string, args ...any) {
	if now := time.Now(); p.w != nil && now.After(p.next) {
		p.next, p.shown = now.Add(nextProgress), true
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
