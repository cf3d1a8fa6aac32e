package main

import (
	"context"
	"slices"
	"sync"
	"syscall"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

var (
	manualLoops = &store{name: watchcast.name, servers: watchcastNodes, dial: dialWatchcast, leader: watchcastLeader}
	// simpleLoops wait for their timeout after a disconnect, and for a second after an error.
	simpleLoops = &store{name: "Watchcast (simple loops)", servers: watchcastNodes, dial: dialWatchcast, leader: watchcastLeader}
)

// loopSilence measures for how long follow loops get no change of a busy key while nodes fail.
var loopSilence = func() *measure {
	beyondWrites := append(limitFor(0.5, watchcast), limitFor(1.5, simpleLoops)...)
	inTime := limitFor(5, watchcast, simpleLoops)
	m := comparison{
		name:   "silence",
		title:  "Silence of follow loops",
		nodes:  3,
		stores: []*store{manualLoops, simpleLoops},
		trials: []trial{
			{silenceInRestart, nil, []column{{"restart", "s", "rolling restart: s beyond writes", beyondWrites}}},
			{silenceInCrash, nil, []column{{"crash", "s", "leader killed: s beyond writes", beyondWrites}}},
			{silenceInOutage(freeze), nil, []column{{"frozen-leader", "s", "leader frozen: s", inTime}, {"frozen-follower", "s", "follower frozen: s", inTime}}},
		},
	}.measure()
	m.group, m.full = "", size{samples: 3, watchers: 100, duration: 2 * time.Second}
	return m
}()

// loopPartition is like loopSilence while a node is cut off from the others, which are 40 ms apart.
var loopPartition = func() *measure {
	n := &delayedNetwork{roundTrip: 40 * time.Millisecond}
	cut := func(_ []*member, i int, begins bool) error {
		n.cut[i].Store(begins)
		return nil
	}
	inTime := limitFor(5, watchcast, simpleLoops)
	m := n.measure(comparison{
		name:   "partition",
		title:  "Silence of follow loops",
		nodes:  clientHost,
		stores: []*store{manualLoops, simpleLoops},
		trials: []trial{{silenceInOutage(cut), nil, []column{{"leader", "s", "leader cut off: s", inTime}, {"follower", "s", "follower cut off: s", inTime}}}},
	})
	m.group, m.full = "", loopSilence.full
	return m
}()

func silenceInRestart(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	silence, pause, err := silenceDuring(ctx, s, members, size, func() error {
		for _, m := range members {
			if err := m.running.Process.Signal(syscall.SIGTERM); err != nil {
				return err
			}
			if err := restart(ctx, m); err != nil {
				return err
			}
			timing.Sleep(ctx, size.duration)
		}
		return nil
	})
	return []float64{beyond(silence, pause)}, err
}

func silenceInCrash(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	leader, err := s.findLeader(ctx, members)
	if err != nil {
		return nil, err
	}
	if s == simpleLoops {
		members = without(members, leader)
	}
	silence, pause, err := silenceDuring(ctx, s, members, size, func() error {
		leader.kill()
		timing.Sleep(ctx, size.duration)
		return restart(ctx, leader)
	})
	return []float64{beyond(silence, pause)}, err
}

// disruption makes one of the members unavailable, or ends that.
type disruption func(members []*member, i int, begins bool) error

func freeze(members []*member, i int, begins bool) error {
	if begins {
		return members[i].running.Process.Signal(freezeSignal)
	}
	return members[i].running.Process.Signal(thawSignal)
}

// silenceInOutage returns the longest silence at the other nodes, first without the leader and then
// without a follower.
func silenceInOutage(set disruption) workload {
	return func(ctx context.Context, s *store, members []*member, size size) (seconds []float64, err error) {
		for _, ofLeader := range []bool{true, false} {
			leader, err := s.findLeader(ctx, members)
			if err != nil {
				return nil, err
			}
			i := slices.IndexFunc(members, func(m *member) bool { return (m == leader) == ofLeader })
			silence, _, err := silenceDuring(ctx, s, without(members, members[i]), size, func() error {
				if err := set(members, i, true); err != nil {
					return err
				}
				timing.Sleep(ctx, 4*size.duration)
				if err := set(members, i, false); err != nil {
					return err
				}
				return s.writable(ctx, members[i])
			})
			if err != nil {
				return nil, err
			}
			seconds = append(seconds, silence.Seconds())
		}
		return seconds, nil
	}
}

// beyond returns the seconds by which a silence exceeds a pause, and at least a millisecond.
func beyond(silence, pause time.Duration) float64 {
	return max(silence-pause, time.Millisecond).Seconds()
}

func without(members []*member, m *member) []*member {
	return slices.DeleteFunc(slices.Clone(members), func(other *member) bool { return other == m })
}

// restart starts a member once its process has ended.
func restart(ctx context.Context, m *member) error {
	m.wait()
	if err := m.start(); err != nil {
		return err
	}
	return m.ready(ctx)
}

// silenceDuring returns the longest silence of loops at the given members, and the longest time between
// two acknowledged puts.
func silenceDuring(ctx context.Context, s *store, members []*member, size size, fault func() error) (silence, pause time.Duration, err error) {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	writer, err := s.dial(ctx, allURLs(members))
	if err != nil {
		return 0, 0, err
	}
	defer writer.close()
	puts := newGaps()
	running.Go(func() {
		for timing.Sleep(ctx, time.Second/followRate) {
			if writer.put(ctx, "busy.key", nil) == nil {
				puts.note()
			}
		}
	})
	all, urls := []*gaps{puts}, failoverURLs(members)
	for i := range size.watchers {
		conn, err := natsgo.Connect(urls[i%len(urls)].url, natsgo.DontRandomize(), natsgo.MaxReconnects(-1), natsgo.PingInterval(5*time.Second), natsgo.ReconnectBufSize(-1))
		if err != nil {
			return 0, 0, err
		}
		defer conn.Close()
		changes, subject := newGaps(), []string{"kv.since.busy", "kv.stale.since.busy"}[i%2]
		all = append(all, changes)
		running.Go(func() { followBusyKey(ctx, conn, subject, s == simpleLoops, changes) })
	}
	if _, err := nextOfEach(ctx, all); err != nil {
		return 0, 0, err
	}
	if err := fault(); err != nil {
		return 0, 0, err
	}
	longest, err := nextOfEach(ctx, all)
	if err != nil {
		return 0, 0, err
	}
	return slices.Max(longest[1:]), longest[0], nil
}

// followBusyKey is the loop of examples/follow, or a simple one.
func followBusyKey(ctx context.Context, conn *natsgo.Conn, subject string, simple bool, changes *gaps) {
	request := &natsgo.Msg{Subject: subject, Header: natsgo.Header{"Kv-Follow": {followWait.String()}}}
	for pause := time.Duration(0); timing.Sleep(ctx, pause); {
		attempt, cancel := context.WithTimeout(ctx, followTimeout)
		if !simple {
			conn.SetDisconnectErrHandler(func(*natsgo.Conn, error) { cancel() })
		}
		reply, err := conn.RequestMsgWithContext(attempt, request)
		cancel()
		switch {
		case err == nil && protocol.AnswerError(reply) == nil:
			if pause = 0; len(reply.Data) > 0 {
				changes.note()
			}
			request.Header.Set("Kv-Position", reply.Header.Get("Watch-Position"))
		case simple:
			pause = time.Second
		default:
			pause = min(max(pause*3/2, 50*time.Millisecond), time.Second)
		}
	}
}

// gaps tracks the longest time between two events.
type gaps struct {
	noted chan struct{} // one slot

	mu      sync.Mutex
	last    time.Time
	longest time.Duration
}

func newGaps() *gaps { return &gaps{noted: make(chan struct{}, 1), last: time.Now()} }

func (g *gaps) note() {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	g.last, g.longest = now, max(g.longest, now.Sub(g.last))
	timing.Wake(g.noted)
}

// nextOfEach waits until each has had another event, and returns their longest gaps since the last call.
func nextOfEach(ctx context.Context, all []*gaps) (longest []time.Duration, err error) {
	for _, g := range all {
		select {
		case <-g.noted:
		default:
		}
	}
	for _, g := range all {
		if _, err := await(ctx, g.noted); err != nil {
			return nil, err
		}
	}
	for _, g := range all {
		g.mu.Lock()
		longest, g.longest = append(longest, g.longest), 0
		g.mu.Unlock()
	}
	return longest, nil
}
