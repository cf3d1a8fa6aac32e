package clients

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/admin/census"
	"github.com/watchcast/watchcast/internal/server/scan"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/nats/broker"
	"github.com/watchcast/watchcast/node/internal/nats/loops"
)

// lagTimeout limits the searches of one listing, so that its report arrives within censusTimeout.
const lagTimeout = 4 * time.Second

// unattributed stands for the loops whose connections a node cannot name.
var unattributed = census.Identity{Via: "NATS", Name: "follow loops"}

// followLoop is a loop in a listing, and what its lag depends on.
type followLoop struct {
	census.Loop
	filter fanout.Filter
	query  lagQuery
}

type lagQuery struct{ patterns, position string }

// countLoops adds the loops that overlap match to a tally, and returns them. That includes the loops
// whose connections have closed, if they have sent a request since the sample began.
func (l *Lister) countLoops(tally census.Tally, match string, all []loops.Loop, conns map[uint64]broker.Sampled, began time.Time) (listed []followLoop) {
	type script struct {
		census.Identity
		patterns string
	}
	seen, now := make(map[script]bool), time.Now()
	slices.SortFunc(all, func(a, b loops.Loop) int { return b.Arrived.Compare(a.Arrived) })
	for _, loop := range all {
		conn, known := conns[loop.Connection]
		if !known && loop.Arrived.Before(began) {
			continue
		}
		patterns, err := service.PatternsInScope(loop.Scope, loop.Payload)
		if err != nil {
			continue // the request was rejected
		}
		filter, err := fanout.UnionFilter(patterns...)
		if err != nil {
			continue
		}
		s := script{cmp.Or(conn.Identity, unattributed), strings.Join(patterns, "\n")}
		if seen[s] && !conn.Open { // one that connects for each request is still one loop
			continue
		}
		seen[s] = true
		var matching []string
		for _, pattern := range patterns {
			if pattern = fanout.EscapeBlanks(pattern); l.Broker.Receives(l.Subjects.Events(pattern), match) {
				tally.Of(s.Identity).Watch(pattern, loop.Count)
				matching = append(matching, pattern)
			}
		}
		if matching != nil {
			row := census.NewLoop(l.ID, s.Identity, matching)
			row.Loops, row.LastRequest = loop.Count, seconds(now.Sub(loop.Arrived))
			listed = append(listed, followLoop{row, filter, lagQuery{s.patterns, loop.Position}})
		}
	}
	return listed
}

// withLags returns the loops with their states. It starts with those that have been quiet longest,
// because they matter most if the time runs out.
func (l *Lister) withLags(ctx context.Context, listed []followLoop) (rows []census.Loop) {
	ctx, cancel := context.WithTimeout(ctx, lagTimeout)
	defer cancel()
	type result struct {
		state census.LoopState
		lag   time.Duration
	}
	known := make(map[lagQuery]result) // a fleet that keeps up shares a few positions
	turns := scan.NewQueue(l.Pace).Turns()
	defer turns.End() // after a panic
	for _, loop := range slices.Backward(listed) {
		r, ok := known[loop.query]
		if !ok {
			r.state, r.lag = l.lagOf(loop, func() error { return cmp.Or(ctx.Err(), turns.Next(ctx)) })
			turns.End()
			known[loop.query] = r
		}
		loop.State, loop.Lag = r.state, seconds(r.lag)
		rows = append(rows, loop.Loop)
	}
	return rows
}

var errFound = errors.New("found a change")

// lagOf returns a loop's state, and the age of the oldest matching change after its position.
func (l *Lister) lagOf(loop followLoop, pause func() error) (census.LoopState, time.Duration) {
	if loop.query.position == "" {
		return census.LoopListing, 0
	}
	at, ok := protocol.ParseFollowPosition(loop.query.position)
	switch {
	case !ok || l.IsBehind():
		return census.LoopUnknown, 0
	case at.IsForeign(l.Members.ClusterID()):
		return census.LoopReset, 0
	}
	var oldest time.Time
	var err error
	if revision := l.Machine.Revision(); at.Revision < revision { // a loop can be ahead of its own node
		if err = pause(); err == nil {
			err = l.Machine.Replay(loop.filter, at.Revision, revision, pause, func(e *fanout.Event) error {
				oldest = e.Time
				return errFound
			})
		}
	}
	var lag time.Duration
	if !oldest.IsZero() {
		lag = max(0, time.Since(oldest)) // the time is from the leader's clock
	}
	switch {
	case errors.Is(err, fsm.ErrGone):
		return census.LoopReset, 0
	case err != nil && !errors.Is(err, errFound):
		return census.LoopUnknown, 0
	case at.After != "":
		return census.LoopListing, lag
	case err != nil:
		return census.LoopBehind, lag
	}
	return census.LoopCurrent, 0
}

func seconds(d time.Duration) float64 { return float64(d.Milliseconds()) / 1000 }
