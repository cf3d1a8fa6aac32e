package natslink

import "time"

// tickBytes is what the slowest link that is worth waiting for carries in one tick.
const tickBytes = 16 << 10

// traffic counts the bytes of a socket.
type traffic struct {
	received     int64
	acknowledged int64 // by the other end, which may be a proxy
	queued       int64 // written, and not yet acknowledged
	unconfirmed  int64 // written since the last ping that got its pong
}

// pongTimer tells a link that cannot send from one that is only slow, where a ping or its pong
// waits behind other data. That happens on purpose during an import or a large read, and another
// leader would get the same load. Time therefore does not count while data is moving, or may be
// leaving the buffers of a proxy. nats.go ends that wait, because it reconnects after two
// unanswered pings of its own.
type pongTimer struct {
	last    traffic
	still   time.Duration // since a pong arrived or a backlog moved
	excused time.Duration // the part of that which a slow link explains
}

// tick returns how long the wait for a pong has lasted without an explanation.
func (p *pongTimer) tick(ponged bool, now traffic) time.Duration {
	backlog := now.acknowledged < p.last.acknowledged+p.last.queued // some data has been queued for a whole tick
	switch p.still += tick; {
	case ponged || backlog && now.acknowledged > p.last.acknowledged:
		p.still, p.excused = 0, 0
	case backlog:
	case now.received-p.last.received >= tickBytes || now.unconfirmed/tickBytes > int64(p.excused/tick):
		p.excused += tick
	}
	p.last = now
	return p.still - p.excused
}
