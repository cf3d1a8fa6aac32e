package uplink

import (
	"net"
	"slices"
	"time"

	"github.com/watchcast/watchcast/internal/network/tcpsock"
)

const (
	// Clients leave this part of the link unused, so that its queue drains. What the peers take of
	// it, the clients give up next, down to leastShare. So if the peers cannot go faster, the
	// clients lose only the headroom.
	headroom   = 1.0 / 3
	leastShare = 1.0 / 5

	// Acknowledgements come in bursts, so one measurement proves only this part of its rate.
	trusted = 3.0 / 4

	// The kernel pauses after each burst in proportion to its size, even if the limit is lifted
	// meanwhile. A burst is at most a connection's window, or 64 KiB. So a limit allows a window
	// per maxPause, or safeRate, at which even the largest burst's pause ends before the write
	// deadline.
	maxPause = time.Second
	safeRate = 16 << 10 // bytes per second

	// After a turn, the link is measured again. If the peers were not faster during it, the clients
	// first get a rest. If the peers have a narrow link of their own, and another turn begins
	// right after the rest, the guess is probably wrong again. That turn is halved, and the rest
	// after it doubled.
	turn = 2 * time.Second
	rest = 5 * time.Second
)

// throttle slows down the clients that have a backlog while a connection to another node has one
// too. TCP shares a link by connection, so a route or Raft would get no more than each of a
// thousand watchers. ADR 58 says what happens after a wrong guess.
type throttle struct {
	freeRate float64 // the latest measurement of the link that no earlier limit has affected

	// The current or latest turn:
	inTurn       bool
	began, ended time.Time
	linkRate     float64 // everybody's rate before it
	usualRate    float64 // the peers' rate before it, or a client's if that was higher
	peerBytes    float64 // what the peers have received during it

	// The rest after it:
	restUntil time.Time
	turnRate  float64       // the peers' rate during the turn
	slowFor   time.Duration // how long they have now been waiting at less than half of that
}

// flows describes the connections of a table whose data waited for the network at the previous
// sample.
type flows struct {
	rate    float64 // their bytes per second since then
	fastest float64 // the highest rate of any one of them
	stuck   table   // those that still wait
}

// sample updates each row's TCP state.
func (t table) sample(elapsed time.Duration, read func(net.Conn) tcpsock.State) (f flows) {
	for _, r := range t {
		last := r.tcp
		r.tcp = read(r.Socket)
		if last.Waiting && r.tcp.Acknowledged >= last.Acknowledged { // otherwise it has just been closed
			rate := float64(r.tcp.Acknowledged-last.Acknowledged) / elapsed.Seconds()
			f.rate, f.fastest = f.rate+rate, max(f.fastest, rate)
			if r.tcp.Waiting {
				f.stuck = append(f.stuck, r)
			}
		}
	}
	return f
}

// waits reports whether any connection's data waited for the network at the last sample.
func (t table) waits() bool {
	return slices.ContainsFunc(t, func(r *row) bool { return r.tcp.Waiting })
}

// observe ends a turn or a rest if its time has come, and reports whether the clients may have to
// yield. waiting is whether any peer's data waits for the network.
func (t *throttle) observe(now time.Time, elapsed time.Duration, peers flows, waiting bool) bool {
	wasInTurn := t.inTurn
	if wasInTurn {
		t.judgeTurn(now, elapsed, peers)
	} else {
		t.judgeRest(now, elapsed, peers)
	}
	t.inTurn = t.inTurn && waiting
	return waiting && t.inTurn == wasInTurn && !now.Before(t.restUntil)
}

// share starts, adjusts or ends a turn, and returns the rate that the stuck clients get together.
// That has no meaning outside a turn.
func (t *throttle) share(now time.Time, peers, clients flows) float64 {
	total := peers.rate + clients.rate
	switch {
	case len(clients.stuck) == 0:
		return 0
	case clients.fastest > total/2 && (!t.inTurn || clients.fastest > t.linkRate/2):
		t.inTurn = false // a full link is shared more evenly, so the others wait somewhere else
		return 0
	case t.inTurn:
	case len(peers.stuck) == 0 || clients.rate <= peers.rate:
		return 0 // the backlog is brief, or the clients have little to give
	default:
		t.inTurn, t.began, t.linkRate, t.peerBytes = true, now, t.estimateLink(now, total), 0
		t.usualRate = max(peers.rate, (t.linkRate-peers.rate)/float64(len(clients.stuck)))
	}
	t.linkRate = max(t.linkRate, trusted*total) // the first measurement may have met a stall
	if now.Sub(t.began) >= 2*period && total > (1-headroom/2)*t.linkRate {
		return leastShare * t.linkRate // the link is still full, so its queue must be long
	}
	return max(leastShare*t.linkRate, (1-headroom)*t.linkRate-peers.rate)
}

// leastRate returns the lowest limit that a connection may get.
func leastRate(s tcpsock.State) float64 { return min(safeRate, float64(s.Window)/maxPause.Seconds()) }

// estimateLink returns the link's rate, given everybody's since the last check. Just after a turn,
// clients may still be pausing. Their rate alone would then lower the next limit, which lengthens
// the next pause, and so on.
func (t *throttle) estimateLink(now time.Time, total float64) float64 {
	if now.Sub(t.ended) > maxPause {
		t.freeRate = total
	}
	return max(total, trusted*t.freeRate)
}

// judgeTurn ends a turn when its time is over, and starts a rest if the peers were not faster
// during it.
func (t *throttle) judgeTurn(now time.Time, elapsed time.Duration, peers flows) {
	t.ended = now
	t.peerBytes += peers.rate * elapsed.Seconds()
	length, pause := turn, rest
	if t.peersAreNarrow() && t.began.Before(t.restUntil.Add(turn)) {
		length, pause = turn/2, 2*rest
	}
	if lasted := now.Sub(t.began); lasted > length {
		if t.turnRate = t.peerBytes / lasted.Seconds(); t.turnRate < 1.5*t.usualRate {
			t.restUntil, t.slowFor = now.Add(pause), 0
		}
		t.inTurn = false
	}
}

// judgeRest ends a rest early if the peers slow down in it. The turn did help then, and had begun
// before the clients filled the link, or the peers had no more to send. On a narrow link, however,
// TCP stalls now and then anyway.
func (t *throttle) judgeRest(now time.Time, elapsed time.Duration, peers flows) {
	t.slowFor += elapsed
	if len(peers.stuck) == 0 || peers.rate >= t.turnRate/2 {
		t.slowFor = 0
	}
	if t.slowFor >= 3*period && !t.peersAreNarrow() && now.Before(t.restUntil) {
		t.restUntil = time.Time{}
	}
}

// peersAreNarrow reports whether the peers took so little during the last turn that they must have
// a narrow link of their own. In an overload, they take a sixth or more.
func (t *throttle) peersAreNarrow() bool { return t.turnRate < t.linkRate/10 }
