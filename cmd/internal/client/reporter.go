package client

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"sync"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

// reporter prints messages on standard error. Any goroutine may use it.
type reporter struct {
	name  string // name of the command
	mu    sync.Mutex
	w     io.Writer
	spoke bool   // a message was printed since the last draw
	wrong string // last text of complain; empty after well
}

func newReporter(name string, w io.Writer) *reporter { return &reporter{name: name, w: w} }

func (s *reporter) line(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fmt.Fprintf(s.w, s.name+": "+format+"\n", args...)
	s.spoke = true
}

// complain prints an error, unless it is the same as the last one. A client whose credentials are
// refused gets the same error at each reconnect.
func (s *reporter) complain(text string) {
	s.mu.Lock()
	again := s.wrong == text
	s.wrong = text
	s.mu.Unlock()
	if !again {
		s.line("%s", text)
	}
}

func (s *reporter) well() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wrong = ""
}

// draw calls do while no message can be printed. spoke tells whether one was printed since the last
// draw, so that the cursor is no longer where that left it.
func (s *reporter) draw(do func(spoke bool) error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	spoke := s.spoke
	s.spoke = false
	return do(spoke)
}

// Enabled, Handle, WithAttrs and WithGroup make a reporter a [slog.Handler], which prints warnings for people:
// with the values of the attributes, but without their names.

func (s *reporter) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelWarn }

func (s *reporter) Handle(_ context.Context, r slog.Record) error {
	text := r.Message
	r.Attrs(func(a slog.Attr) bool {
		text += ": " + a.Value.String()
		return true
	})
	s.line("%s", text)
	return nil
}

func (s *reporter) WithAttrs([]slog.Attr) slog.Handler { return s }

func (s *reporter) WithGroup(string) slog.Handler { return s }

// update prints a change of a watch's state.
func (s *reporter) update(u nats.Update) {
	switch u.Kind {
	case nats.Synced:
		s.line("at revision %d; changes follow", u.Revision)
	case nats.Stale:
		s.line("may be out of date: %s", u.Cause)
	case nats.Fresh:
		if u.Revision == 0 { // a raw watch knows no revision
			s.line("receiving published changes again")
			return
		}
		s.line("up to date again, at revision %d", u.Revision)
	case nats.Lost:
		s.line("%s: %s", missed(u), u.Cause)
	}
}

func missed(u nats.Update) string {
	text := "changes may have been missed"
	if u.Key != "" {
		text = "changes of " + fanout.SubjectForm(u.Key) + " were missed"
	}
	if u.Range == (nats.Range{}) {
		return text
	}
	return fmt.Sprintf("%s from revision %d to %d", text, u.Range.From, u.Range.To)
}
