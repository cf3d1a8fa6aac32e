package broker

import (
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"strings"

	"github.com/watchcast/watchcast/internal/logging"
)

// logger writes the log of nats-server to a slog.Logger.
type logger struct {
	log   *slog.Logger
	fatal func(string) // called for a fatal error: nats-server does not report it in any other way
}

func (l logger) Noticef(format string, v ...any) { l.write(slog.LevelDebug, format, v) }
func (l logger) Warnf(format string, v ...any) {
	if !strings.HasPrefix(format, unverified) {
		l.write(slog.LevelWarn, format, v)
	}
}
func (l logger) Errorf(format string, v ...any) { l.write(slog.LevelError, format, v) }
func (l logger) Fatalf(format string, v ...any) { l.fatal(fmt.Sprintf(format, v...)) }
func (l logger) Debugf(string, ...any)          {}
func (l logger) Tracef(string, ...any)          {}

// unverified is how nats-server's warning begins that it does not verify certificates. The node verifies
// them itself.
const unverified = "TLS certificate chain and hostname of solicited routes will not be verified"

// routeFailed is how nats-server's message begins when it cannot reach another broker. It is logged as
// a warning, because at the start of a cluster one node is always up before the others.
const routeFailed = "Error trying to connect to route"

// connectionLost is how nats-server's message begins when a client or another broker has gone while it was sent
// something. It is logged as a warning, too.
const connectionLost = "Error flushing: "

// expectedRefusal matches the rejected subscriptions that nats-server logs as errors although clients have a fallback:
// events instead of bundles, and the private inbox instead of the default one.
var expectedRefusal = regexp.MustCompile(`Subscription Violation.*(_bundles\.|"_INBOX\.\w+\.\*")`)

func (l logger) write(level slog.Level, format string, v []any) {
	// The broker writes the client's address in front of " - ". The rest is the same for all
	// clients, and is the key by which repeated lines are suppressed.
	kind := format[strings.LastIndex(format, " - ")+1:]
	if strings.HasPrefix(format, routeFailed) || strings.HasPrefix(kind, "- "+connectionLost) {
		level = slog.LevelWarn
	}
	text := fmt.Sprintf(format, v...)
	if expectedRefusal.MatchString(text) {
		level = slog.LevelDebug
	}
	l.log.Log(logging.Kind(context.Background(), kind), level, text)
}
