// Package logging rate-limits a node's log. [Limit] suppresses repeated warnings and errors, so a
// package needs its own limiter only for lines that sum up a period or follow a state.
package logging

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// Period is the minimum time between two warnings or errors of the same kind.
const Period = 10 * time.Second

const maxKinds = 256 // kinds tracked per period; all others count as a single kind

// Limit returns a logger that passes at most one warning or error of each kind to log in a
// [Period]. The next line of that kind has an attribute "repeated" with the number of suppressed
// lines. Lines below [slog.LevelWarn] are not limited.
//
// Lines are of the same kind if they have the same message and come from loggers with the same
// attributes. Use [slog.Logger.With] for an attribute that distinguishes causes, such as a peer's
// name, and put one that varies, such as an error, on the line itself. If the message is not
// constant, use [Kind].
func Limit(log *slog.Logger) *slog.Logger {
	return slog.New(&limiter{next: log.Handler(), lines: &lines{kinds: make(map[string]*count)}})
}

// Unlimited returns the logger that [Limit] has wrapped, with the attributes of log. Use it for
// lines that report a change of state, because the last one must not be suppressed, and for
// packages that limit their own lines.
func Unlimited(log *slog.Logger) *slog.Logger {
	if l, ok := log.Handler().(*limiter); ok {
		return slog.New(l.next)
	}
	return log
}

type kindKey struct{}

// Kind returns a context for log lines. All lines with this context are of the given kind,
// whatever their messages are.
func Kind(ctx context.Context, kind string) context.Context {
	return context.WithValue(ctx, kindKey{}, kind)
}

// limiter implements [slog.Handler].
type limiter struct {
	next   slog.Handler
	source string // attributes and groups of the logger, as text
	lines  *lines // shared by all loggers that were derived from the same one
}

func (l *limiter) Enabled(ctx context.Context, level slog.Level) bool {
	return l.next.Enabled(ctx, level)
}

func (l *limiter) Handle(ctx context.Context, r slog.Record) error {
	if r.Level < slog.LevelWarn {
		return l.next.Handle(ctx, r)
	}
	kind, ok := ctx.Value(kindKey{}).(string)
	if !ok {
		kind = r.Message
	}
	suppressed, ok := l.lines.admit(l.source+kind, time.Now())
	if !ok {
		return nil
	}
	if suppressed > 0 {
		r = r.Clone()
		r.AddAttrs(slog.Int("repeated", suppressed))
	}
	return l.next.Handle(ctx, r)
}

func (l *limiter) WithAttrs(attrs []slog.Attr) slog.Handler {
	source := l.source
	for _, a := range attrs {
		source += a.String() + "\n"
	}
	return &limiter{l.next.WithAttrs(attrs), source, l.lines}
}

func (l *limiter) WithGroup(name string) slog.Handler {
	return &limiter{l.next.WithGroup(name), l.source + name + "\n", l.lines}
}

// lines counts log lines by their kind.
type lines struct {
	mu    sync.Mutex
	kinds map[string]*count
}

type count struct {
	last       time.Time // when a line of this kind was last passed on
	suppressed int       // number of lines that were suppressed since then
}

// admit reports whether a line may pass, and how many were suppressed since the last one.
func (l *lines) admit(kind string, now time.Time) (suppressed int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.kinds[kind]
	if c == nil && len(l.kinds) >= maxKinds {
		l.forget(now)
		if len(l.kinds) >= maxKinds {
			kind = ""
			c = l.kinds[kind]
		}
	}
	if c == nil {
		c = &count{}
		l.kinds[kind] = c
	}
	if !c.last.IsZero() && now.Sub(c.last) < Period {
		c.suppressed++
		return 0, false
	}
	suppressed, c.suppressed, c.last = c.suppressed, 0, now
	return suppressed, true
}

// forget removes the kinds with no line in the last period, so that clients cannot exhaust memory
// by causing new kinds.
func (l *lines) forget(now time.Time) {
	for kind, c := range l.kinds {
		if now.Sub(c.last) >= Period {
			delete(l.kinds, kind)
		}
	}
}
