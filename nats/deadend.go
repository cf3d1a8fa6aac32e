package nats

import (
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
)

const (
	// embeddedCluster is the name of the NATS cluster that the nodes' embedded servers form.
	embeddedCluster = "watchcast"

	deadEndTime     = 1500 * time.Millisecond // longer than an election
	deadEndPause    = 30 * time.Second        // once the quick moves have not helped; doubles each time
	deadEndMaxPause = 10 * time.Minute
)

// deadEnd decides when to leave an embedded NATS server at which no leader responds.
//
// A node that reaches no other node cannot tell whether they are down, so it disconnects its clients only at long
// intervals. A client that connects in between would wait for the next one, although the other nodes are serving.
type deadEnd struct {
	mu         sync.Mutex
	connection uint64    // on which requests have found no responder
	since      time.Time // of the first such request
	moves      int       // since the last reply
}

// served records that a node has replied.
func (d *deadEnd) served() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.connection, d.moves = 0, 0
}

// due records that a request has found no responder, and reports whether to try another server now. The first moves are
// quick, enough of them to get past a minority of the servers.
func (d *deadEnd) due(now time.Time, connection uint64, servers int) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.connection != connection {
		d.connection, d.since = connection, now
	}
	stay := deadEndTime
	if slow := d.moves - servers/2; slow >= 0 {
		stay = min(deadEndPause<<min(slow, 8), deadEndMaxPause)
	}
	if servers < 2 || now.Sub(d.since) < stay {
		return false
	}
	d.since = now
	d.moves++
	return true
}

// leaveDeadEnd reconnects to another server if err, the result of an attempt, shows that this is due. It leaves external
// NATS alone, where another server would be no better and the application may share the connection.
func (c *Client) leaveDeadEnd(err error) {
	conn := c.o.Conn
	if !errors.Is(err, nats.ErrNoResponders) || conn.ConnectedClusterName() != embeddedCluster || conn.Opts.InProcessServer != nil {
		return
	}
	c.reconnect(slog.LevelDebug, "no leader responds at this NATS server; trying another one", func() bool {
		return c.deadEnd.due(time.Now(), c.connection(), len(conn.Servers()))
	})
}
