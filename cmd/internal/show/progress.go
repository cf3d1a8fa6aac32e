package show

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

// Progress shows the progress of a long operation on a terminal, on one line that it overwrites.
type Progress struct {
	w     io.Writer // nil if there is no terminal
	next  time.Time
	shown bool
}

// IsTerminal reports whether a person reads w.
func IsTerminal(w io.Writer) bool {
	file, ok := w.(*os.File)
	return ok && term.IsTerminal(int(file.Fd()))
}

// NewProgress returns a Progress that prints nothing unless w is a terminal.
func NewProgress(w io.Writer) *Progress {
	if !IsTerminal(w) {
		w = nil
	}
	return &Progress{w: w, next: time.Now().Add(progressDelay)}
}

// Show replaces the line, unless it did so a moment ago.
func (p *Progress) Show(format string, args ...any) {
	if now := time.Now(); p.w != nil && now.After(p.next) {
		p.next, p.shown = now.Add(progressInterval), true
		fmt.Fprintf(p.w, "\r"+format+"\x1b[K", args...)
	}
}

// End removes the line.
func (p *Progress) End() {
	if p.shown {
		fmt.Fprint(p.w, "\r\x1b[K")
		p.shown = false
	}
}
