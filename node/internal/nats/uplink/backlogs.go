package uplink

import (
	"cmp"
	"slices"
	"time"

	"github.com/watchcast/watchcast/internal/network/tcpsock"
)

// A client is disconnected immediately if its backlog exceeds maxPending, or if it exceeds
// slowPending for slowTime. A healthy client drains a burst or a large reply faster than that. Both
// are far below the backlog at which nats-server stalls publishers, because that delays every other
// client, whereas a disconnected client knows that it may have missed something.
const (
	maxPending  = 32 << 20
	slowPending = 16 << 20
	slowTime    = time.Second

	// smallMessages allows for a message's protocol line, and for the beacons around it.
	smallMessages = 8 << 10
)

// Limits are the NATS server's settings on which the decisions depend.
type Limits struct {
	MaxPayload              int64
	ClientWrite, RouteWrite time.Duration // write deadlines
}

// soft and hard allow for the largest message, because nats-server also counts a message that the
// client is still receiving.
func (l Limits) soft() int64 { return max(slowPending, l.MaxPayload+slowPending/2) }
func (l Limits) hard() int64 { return max(maxPending, l.MaxPayload+slowPending) }

func (l Limits) reviewPeriod() time.Duration {
	return min(time.Second, l.ClientWrite/reviewsPerDeadline)
}

// census sums up the last listing of the clients.
type census struct {
	Traffic      // just before it
	at           time.Time
	clients      int
	sum, largest int64 // of their backlogs
}

func (c *census) add(client Conn) {
	c.clients++
	c.sum += client.Pending
	if !client.Own {
		c.largest = max(c.largest, client.Pending)
	}
}

// isOutdated reports whether a backlog may have reached a limit since the census. Listing the
// clients locks every connection, and no backlog can grow faster than the server's traffic.
func (c census) isOutdated(now time.Time, t Traffic, l Limits, budget int64) bool {
	added := t.Sent - c.Sent
	return added < 0 || t.Stalls != c.Stalls ||
		added > max(0, budget-c.sum)/4 || // the margin covers long subjects
		c.largest+added > l.soft() && now.Sub(c.at) >= time.Duration(c.clients)*perListed
}

// pause returns the longest time until isOutdated must be asked again.
func (c census) pause(t Traffic, l Limits, budget int64) time.Duration {
	longest := idlePeriod
	if c.largest > l.soft() {
		longest = period
	}
	room := budget - c.sum - max(0, t.Sent-c.Sent)
	return max(minPause, time.Duration(min(room/fillRate, longest.Milliseconds()))*time.Millisecond)
}

// backlog is what the listings of a NATS client have shown.
type backlog struct {
	slowSince time.Time // zero while it is within the soft limit
	// boundary is a position between two of its messages, as [Conn.Payloads] at an earlier listing.
	// nats-server does not report how many messages a backlog holds.
	boundary int64
}

func (b backlog) next(c Conn, l Limits, now time.Time) backlog {
	if c.Pending <= l.soft() {
		b.slowSince = time.Time{}
	} else if b.slowSince.IsZero() {
		b.slowSince = now
	}
	if start := c.Payloads - c.Pending; c.Pending <= smallMessages {
		b.boundary = 0
	} else if b.boundary == 0 || b.boundary-start <= smallMessages {
		b.boundary = c.Payloads
	}
	return b
}

func byPending(a, b *row) int { return cmp.Compare(a.Pending, b.Pending) }

// toDisconnect returns the clients that are slow, and those with the largest backlogs without which
// the rest fits the budget.
//
// The server copies a message for each subscriber, so a burst can exhaust the memory although no
// single client is slow. The kernel would then kill the node, and disconnect every client. A backlog
// that may be a single message is spared, because that client would only request it again.
func toDisconnect(clients table, l Limits, budget int64, now time.Time) (slow, excess table) {
	var several table
	for _, r := range clients {
		budget -= r.Pending
		since := r.backlog.slowSince
		if !r.InProcess && r.Pending > smallMessages && (r.Payloads-r.backlog.boundary > smallMessages || r.Pending > l.MaxPayload+smallMessages) {
			several = append(several, r)
		}
		if !r.Own && (r.Pending > l.hard() || !since.IsZero() && now.Sub(since) >= slowTime) {
			slow = append(slow, r)
		}
	}
	slices.SortFunc(several, byPending)
	for _, r := range slices.Backward(several) {
		if budget >= 0 {
			break
		}
		budget, excess = budget+r.Pending, append(excess, r)
	}
	return slices.DeleteFunc(slow, func(r *row) bool { return slices.Contains(excess, r) }), excess
}

const (
	reviewsPerDeadline = 5

	// burstReviews is for how long a backlog may grow if it grows fast, as during an import. The
	// client's beacons are then so late that its watches know that they are stale. With slow growth
	// they would fall behind unnoticed.
	burstReviews = 3 * reviewsPerDeadline

	// stallReviews is for how long the network may deliver nothing to a client after others filled
	// the link. TCP then doubles its pause after each loss.
	stallReviews = 2 * reviewsPerDeadline

	// maxBackoff is the lowest limit that Linux accepts for that pause. A client gets it for
	// hurryReviews without progress. After that it has probably vanished, and is left to the kernel.
	maxBackoff   = time.Second
	hurryReviews = 8
)

// progress is a client as the last review has found it.
type progress struct {
	pending int64
	tcp     tcpsock.State
	moving  bool // the network had delivered something since the review before
	crowded bool // the link was full at some time since the backlog began
	reviews int  // since the backlog began
	stalls  int  // those without progress since the backlog last shrank
	silent  int  // those in a row that found its retransmissions lost
}

// next returns the client's progress after another review, and whether it deserves more time. It
// does if it is catching up, keeps reading during a burst, or loses packets on a crowded link.
func (last progress) next(pending int64, tcp tcpsock.State, crowded bool) (p progress, renew bool) {
	// During a flush, the backlog grows by exactly the bytes that are added.
	added, acknowledged := pending-last.pending, tcp.Acknowledged-last.tcp.Acknowledged
	p = progress{pending: pending, tcp: tcp}
	if tcp.Backoff > 0 && acknowledged <= 0 {
		p.silent = last.silent + 1
	}
	if pending == 0 || last.pending == 0 {
		return p, false
	}
	p.moving, p.crowded, p.reviews, p.stalls = acknowledged > 0, last.crowded || crowded, last.reviews+1, last.stalls
	switch {
	case added < 0: // a flush has ended, and the next one has its own deadline
		return p, false
	case !p.moving:
		p.stalls++
		return p, p.crowded && tcp.Waiting && p.stalls <= stallReviews
	case acknowledged > added:
		p.stalls = 0
		return p, true
	}
	return p, added > 2*acknowledged && p.reviews <= burstReviews
}

// isStraggling reports whether the client has just begun to lose its retransmissions. On a full link
// it would otherwise sleep for seconds after all others have finished.
func (p progress) isStraggling() bool {
	return p.tcp.Backoff > 0 && p.tcp.Backoff <= 2*maxBackoff && p.silent < hurryReviews
}

// isCrowded reports whether several clients receive their backlogs as fast as the network allows.
// Otherwise a client that acknowledges nothing has probably vanished.
func isCrowded(clients table) bool {
	busy := 0
	for _, r := range clients {
		if r.progress.tcp.Waiting && r.progress.moving {
			busy++
		}
	}
	return busy > 1
}

const (
	// routeGrace is for how long a route may be busy without a break. Replies wait in the same queue,
	// so a route that is behind for longer had better be closed.
	routeGrace = 6 * time.Second

	// heardTime is the interval of a route's pings.
	heardTime = 500 * time.Millisecond
)

// routeState is a route as the last sample has found it.
type routeState struct {
	tcp   tcpsock.State
	idle  time.Time // when it last had neither a backlog nor an unanswered ping
	heard time.Time // when something last arrived on it
}

// next returns the route's state after another sample, and whether its pings and its flush deserve
// more time. Pings and pongs wait behind a large revision while it crosses the network, and while the
// follower delivers it to its subscribers. Only the first also extends the flush, so that a follower
// that cannot keep up takes little of the leader's memory.
//
// A route gets no more time while a node other than the leader has data queued on it, so that a
// former leader does not keep sending events after its successor's.
func (last routeState) next(now time.Time, pings int, tcp tcpsock.State, unread, queued int64, leader bool) (s routeState, forget, renew bool) {
	s = routeState{tcp, last.idle, last.heard}
	received := tcp.Received - last.tcp.Received
	if received > 0 {
		s.heard = now
	}
	if pings == 0 && !tcp.Waiting && unread < fitsSocket || s.idle.IsZero() {
		s.idle = now
		return s, false, false
	}
	if now.Sub(s.idle) >= routeGrace || !leader && queued >= fitsSocket {
		return s, false, false
	}
	const packet = 1 << 10 // more than pings and beacons
	sending := leader && tcp.Waiting && tcp.Acknowledged-last.tcp.Acknowledged > packet
	receiving := unread < fitsSocket && received > packet
	delivering := unread > 0 || leader && now.Sub(s.heard) < heardTime
	return s, sending || receiving || delivering, sending || receiving
}
