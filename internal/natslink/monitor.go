package natslink

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/timing"
)

const (
	// DefaultLimit is a limit for [Link.Monitor] that leaves half of five seconds for a reconnect.
	DefaultLimit = 2500 * time.Millisecond

	tick       = 250 * time.Millisecond
	pingPeriod = 2 * tick
	calm       = time.Minute // without a late reply, after which a raised limit is lowered again
)

// Monitor pings the server of a connection over TCP until ctx ends. If nothing at all arrives for limit and the
// connection knows another server, Monitor closes the socket, so that nats.go reconnects there.
//
// The pings of nats.go have a fixed limit, and [nats.Conn.ForceReconnect] waits for a write that is blocked.
//
// A server that is merely overloaded costs a reconnect, and duplicates of the unconfirmed events. The limit doubles each
// time, so that does not repeat until the servers have kept up for a while. A connection stays with its only server.
func (l *Link) Monitor(ctx context.Context, conn *nats.Conn, limit time.Duration, log *slog.Logger) {
	var hasOthers atomic.Bool
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { // apart from the loop below, because any call of conn may block
		for ctx.Err() == nil {
			hasOthers.Store(len(conn.Servers()) > 1)
			attempt, cancel := context.WithTimeout(ctx, limit)
			if conn.IsConnected() {
				_ = conn.FlushWithContext(attempt) // the socket notes the reply
			}
			cancel()
			timing.Sleep(ctx, pingPeriod)
		}
	})
	l.leaveSilent(ctx, limit, hasOthers.Load, log)
}

// leaveSilent counts ticks instead of reading the clock, so that a pause of this process is not blamed on the server.
func (l *Link) leaveSilent(ctx context.Context, limit time.Duration, hasOthers func() bool, log *slog.Logger) {
	var current *socket
	var silence, onSocket, keptUp time.Duration // the first two: since anything arrived, and of that on the current socket
	raised := limit
	for timing.Sleep(ctx, tick) {
		silence, onSocket, keptUp = silence+tick, onSocket+tick, keptUp+tick
		s := l.socket.Load()
		if s == nil || s.heard.Swap(false) {
			silence, onSocket = 0, 0
		}
		if s != current {
			current, onSocket = s, 0
		}
		l.silence.Store(int64(max(silence-pingPeriod, 0)))
		if silence >= limit {
			keptUp = 0
		} else if keptUp > calm {
			raised = limit
		}
		if onSocket >= raised && hasOthers() && current.Close() == nil { // it may be closed already
			log.Warn("the NATS server does not respond, so this node is reconnecting to another one",
				"server", current.RemoteAddr().String(), "waited", onSocket)
			raised *= 2
		}
	}
}

// Silence returns how long a reply has been owed without anything arriving, even across reconnects, while
// [Link.Monitor] runs. It does not block.
func (l *Link) Silence() time.Duration { return time.Duration(l.silence.Load()) }
