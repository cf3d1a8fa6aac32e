package broker

import (
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"strings"

	"github.com/watchcast/watchcast/internal/base/logging"
)

// logger adapts a slog.Logger to nats-server's logging interface.
type logger struct {
	log   *slog.Logger
	fatal func(string) // called for a fatal error: nats-server does not report it in any other way
	gets  string       // the prefix of the subjects of gets, such as "kv.get."
}

func (l logger) Noticef(format string, v ...any) {
	if slow := slowClient.FindStringSubmatch(format); slow != nil {
		l.log.Warn(slowClientMessage, "client", slow[2], "address", slow[1], "reason", fmt.Sprintf(slow[3], v...))
		return
	}
	l.write(slog.LevelDebug, format, v)
}
func (l logger) Warnf(format string, v ...any) {
	if !strings.HasPrefix(format, unverified) && !strings.HasPrefix(format, slowCallback) {
		l.write(slog.LevelWarn, format, v)
	}
}
func (l logger) Errorf(format string, v ...any) { l.write(slog.LevelError, format, v) }
func (l logger) Fatalf(format string, v ...any) { l.fatal(fmt.Sprintf(format, v...)) }
func (l logger) Debugf(string, ...any)          {}
func (l logger) Tracef(string, ...any)          {}

// WORKAROUND(nats-io/nats-server): remove the matching of text below when its log has typed events.
// Client names and subjects are part of a line, so each pattern is anchored to the server's own
// words at its start or end. TestExpectedErrorsAreNotLogged pins those that hide a line.

// unverified is the start of nats-server's warning that it does not verify certificates. The node
// verifies them itself.
const unverified = "TLS certificate chain and hostname of solicited routes will not be verified"

// slowCallback is the start of nats-server's warning that the [brake] has held a client for seconds. The
// brake logs that itself, with the cause.
const slowCallback = "Internal subscription on "

// routeFailed is the start of nats-server's error for an unreachable route. It is downgraded to a
// warning, because when a cluster starts, one node is always up before the others.
const routeFailed = "Error trying to connect to route"

// connectionLost is the start of nats-server's error for a client or route that disconnects during
// a write. It is also downgraded to a warning.
const connectionLost = "Error flushing: "

// expectedRejection matches the rejected subscriptions that nats-server logs as errors although
// clients have a fallback: events instead of bundles, ordinary beacons instead of slow ones, and
// the private inbox instead of the default one.
var expectedRejection = regexp.MustCompile(`Subscription Violation - Subject "(_\S+_bundles\.\S+|_\S+\.slow|_INBOX\.\w+\.\*)", SID \S+$`)

// deniedToWriter matches the error for a request of put or hold that the user may not send. The
// group is its subject.
var deniedToWriter = regexp.MustCompile(`:go:watchcast (?:put|hold) .* - Publish Violation - Subject "(\S+)"$`)

// isGuardRead reports whether a line is about the read with which put and hold look for a sealed
// value, from a user who may only write.
func (l logger) isGuardRead(text string) bool {
	denied := deniedToWriter.FindStringSubmatch(text)
	return denied != nil && strings.HasPrefix(denied[1], l.gets)
}

// healthCheck matches the errors for a connection that is closed before its TLS handshake, as by
// the TCP health check of a load balancer. A client that rejects the certificate sends an alert,
// which is still logged.
var healthCheck = regexp.MustCompile(`TLS (route )?handshake error( from \S+)?: (EOF|(read|write) tcp \S+ ((read|write): (connection reset by peer|broken pipe)|wsa(recv|send): .+))\s*$`)

// refusedRoute matches what either server logs when [routeGate] refuses a route, as it does in any
// first start. The gate logs it if that persists.
var refusedRoute = regexp.MustCompile(`^\S+ - rid:\d+ - .*` + notMember)

// slowClient matches the format of the notice for a client that nats-server or a group
// disconnects, because it has stopped reading. It captures its address, its name and the format of
// the reason. TestStalledClientIsLogged pins it.
var slowClient = regexp.MustCompile(`^(\S+) - [cwm]id\w*:\d+(?: - "(.*?)")?(?: - ".*")? - (Slow Consumer (?:%s|Detected): [^"]+)$`)

func (l logger) write(level slog.Level, format string, v []any) {
	// nats-server puts the client's address before " - ". The rest is the same for all clients, and
	// is the key by which repeated lines are suppressed.
	kind := format[strings.LastIndex(format, " - ")+1:]
	if strings.HasPrefix(format, routeFailed) || strings.HasPrefix(kind, "- "+connectionLost) {
		level = slog.LevelWarn
	}
	text := fmt.Sprintf(format, v...)
	if expectedRejection.MatchString(text) || l.isGuardRead(text) || healthCheck.MatchString(text) || refusedRoute.MatchString(text) {
		level = slog.LevelDebug
	}
	l.log.Log(logging.Kind(context.Background(), kind), level, text)
}
