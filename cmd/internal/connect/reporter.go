package connect

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"sync"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/logging"
	"github.com/watchcast/watchcast/nats"
)

// QueueLog returns the standard error for a long-running command, which keeps running if the reader
// stalls or exits. The command must call flush before it returns.
func QueueLog(name string, stderr io.Writer) (_ io.Writer, flush func()) {
	q := logging.NewQueue(WithoutSIGPIPE(stderr), func(w io.Writer, dropped int) {
		fmt.Fprintf(w, "%s: dropped log lines because standard error was not being read: %d\n", name, dropped)
	})
	return q, q.Flush
}

// Reporter prints messages on standard error. It is safe for concurrent use.
type Reporter struct {
	name        string // name of the command
	mu          sync.Mutex
	Output      io.Writer
	interrupted bool   // a message was printed since the last draw
	lastWarning string // suppressed until ClearWarning is called
}

// NewReporter returns a reporter that prefixes each line with the name of the command.
func NewReporter(name string, w io.Writer) *Reporter { return &Reporter{name: name, Output: w} }

// Printf prints one line, with unprintable characters escaped.
func (s *Reporter) Printf(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fmt.Fprintf(s.Output, "%s: %s\n", s.name, cli.JoinLines(fmt.Sprintf(format, args...)))
	s.interrupted = true
}

// WarnOnce prints an error, unless it is the same as the last one. A client whose credentials are
// rejected gets the same error on every reconnect.
func (s *Reporter) WarnOnce(text string) {
	s.mu.Lock()
	again := s.lastWarning == text
	s.lastWarning = text
	s.mu.Unlock()
	if !again {
		s.Printf("%s", text)
	}
}

// ClearWarning forgets the last warning, so that it is printed again if it recurs.
func (s *Reporter) ClearWarning() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastWarning = ""
}

// Draw calls do while holding back other messages. interrupted reports whether one was printed
// since the last draw, which has moved the cursor.
func (s *Reporter) Draw(do func(interrupted bool) error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	interrupted := s.interrupted
	s.interrupted = false
	return do(interrupted)
}

// Enabled, Handle, WithAttrs and WithGroup make a Reporter a [slog.Handler] that prints warnings
// for people, with attribute values but without their names.

func (s *Reporter) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelWarn }

func (s *Reporter) Handle(_ context.Context, r slog.Record) error {
	text := r.Message
	r.Attrs(func(a slog.Attr) bool {
		text += ": " + a.Value.String()
		return true
	})
	s.Printf("%s", text)
	return nil
}

func (s *Reporter) WithAttrs([]slog.Attr) slog.Handler { return s }

func (s *Reporter) WithGroup(string) slog.Handler { return s }

// PrintUpdate prints that a watch is stale, is fresh again, or has lost changes.
func (s *Reporter) PrintUpdate(u nats.Update) {
	switch u.Kind {
	case nats.Stale:
		s.Printf("may be out of date: %s", u.Cause)
	case nats.Fresh:
		if u.Revision == 0 { // a raw watch knows no revision
			s.Printf("receiving published changes again")
			return
		}
		s.Printf("up to date again, at revision %d", u.Revision)
	case nats.Lost:
		s.Printf("%s: %s", describeLoss(u), u.Cause)
	}
}

func describeLoss(u nats.Update) string {
	text := "changes may have been missed"
	if u.Key != "" {
		text = "changes to " + fanout.SubjectForm(u.Key) + " were missed"
	}
	if u.Range == (nats.Range{}) {
		return text
	}
	return fmt.Sprintf("%s from revision %d to %d", text, u.Range.From, u.Range.To)
}
