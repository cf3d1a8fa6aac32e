package nats

import "time"

const (
	leaveTime   = 5 * time.Second  // how long a client stays at a node that lacks many of its keys; doubles each time
	longestStay = 30 * time.Second // limit for that, because it misses changes of the right cluster meanwhile
)

// wrongCluster finds a node of the right cluster. Perhaps only the node to which the client is connected was started with
// the wrong data directory, and the others have the keys.
type wrongCluster struct {
	next time.Time // when to try another server; zero while no watch keeps keys that the cluster lacks
	stay time.Duration
}

// due reports whether to try another server now.
func (c *wrongCluster) due(now time.Time, kept bool) bool {
	switch {
	case !kept:
		*c = wrongCluster{}
		return false
	case c.next.IsZero():
		c.stay = leaveTime
	case now.Before(c.next):
		return false
	default:
		c.stay = min(2*c.stay, longestStay)
	}
	tries := !c.next.IsZero()
	c.next = now.Add(c.stay)
	return tries
}

// leave connects the client to another one of its servers if that is due.
func (c *wrongCluster) leave(client *Client) {
	kept := false
	client.each(func(w *Watch) {
		w.mu.Lock()
		defer w.mu.Unlock()
		kept = kept || w.kept
	})
	if conn := client.o.Conn; c.due(time.Now(), kept) && len(conn.Servers()) > 1 {
		client.o.Logger.Warn("disconnecting to look for the cluster that has the keys on another server", "server", conn.ConnectedUrlRedacted())
		conn.ForceReconnect() // fails only if the connection is closed
	}
}
