package uplink

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/network/tcpsock"
)

const mib = 1 << 20

var limits = Limits{MaxPayload: mib, ClientWrite: 5 * time.Second, RouteWrite: 2 * time.Second}

func TestWhoIsDisconnected(t *testing.T) {
	const none = math.MaxInt64
	for name, c := range map[string]struct {
		listings     [][]int64 // of the backlogs, half of slowTime apart; none is read
		kind         Conn
		maxPayload   int64
		budget       int64
		slow, excess []uint64
	}{
		"briefly slow":             {listings: [][]int64{{17 * mib}, {17 * mib}}, budget: none},
		"slow":                     {listings: [][]int64{{17 * mib, mib}, {17 * mib, mib}, {17 * mib, 17 * mib}}, budget: none, slow: []uint64{1}},
		"slow twice":               {listings: [][]int64{{17 * mib}, {mib}, {17 * mib}}, budget: none},
		"far behind":               {listings: [][]int64{{33 * mib}}, budget: none, slow: []uint64{1}},
		"one large message":        {listings: [][]int64{{40 * mib}, {40 * mib}, {40 * mib}}, maxPayload: 40 * mib, budget: none},
		"the node itself":          {listings: [][]int64{{33 * mib}}, kind: Conn{Own: true, InProcess: true}, budget: 1},
		"within the budget":        {listings: [][]int64{{2 * mib, 3 * mib}}, budget: 5 * mib},
		"beyond it":                {listings: [][]int64{{2 * mib, 4 * mib, 3 * mib, 2 * mib}}, budget: 5 * mib, excess: []uint64{2, 3}},
		"far behind and beyond it": {listings: [][]int64{{33 * mib}}, budget: mib, excess: []uint64{1}},
		"one message and a beacon": {listings: [][]int64{{mib / 2}, {mib/2 + 300}}, budget: 1},
		"two messages":             {listings: [][]int64{{mib / 2}, {mib/2 + 64<<10}}, budget: 1, excess: []uint64{1}},
		"in-process":               {listings: [][]int64{{4 * mib}}, kind: Conn{InProcess: true}, budget: 1},
	} {
		l, now := Limits{MaxPayload: max(mib, c.maxPayload)}, time.Now()
		var clients table
		for _, backlogs := range c.listings {
			var listed []Conn
			for i, pending := range backlogs {
				client := c.kind
				client.ID, client.Pending, client.Payloads = uint64(i+1), pending, pending
				listed = append(listed, client)
			}
			clients, now = clients.update(listed), now.Add(slowTime/2)
			for _, r := range clients {
				r.backlog = r.backlog.next(r.Conn, l, now)
			}
		}
		ids := func(rows table) (ids []uint64) {
			for _, r := range rows {
				ids = append(ids, r.ID)
			}
			return ids
		}
		if slow, excess := toDisconnect(clients, l, c.budget, now); !slices.Equal(ids(slow), c.slow) || !slices.Equal(ids(excess), c.excess) {
			t.Errorf("%s: clients %v are slow, and %v exceed the budget; want %v and %v", name, ids(slow), ids(excess), c.slow, c.excess)
		}
	}
}

func TestWhenClientsAreListed(t *testing.T) {
	last := census{Traffic: Traffic{Sent: mib}, at: time.Now(), clients: 1000, sum: 20 * mib, largest: 10 * mib}
	for name, c := range map[string]struct {
		after   time.Duration
		traffic Traffic
		budget  int64
		want    bool
	}{
		"little was sent":           {time.Hour, Traffic{Sent: 2 * mib}, 100 * mib, false},
		"a client may be slow":      {time.Second, Traffic{Sent: 8 * mib}, 100 * mib, true},
		"the same, but too soon":    {period, Traffic{Sent: 8 * mib}, 100 * mib, false},
		"a publisher was stalled":   {period, Traffic{Sent: mib, Stalls: 1}, 100 * mib, true},
		"the budget may be used up": {minPause, Traffic{Sent: 2 * mib}, 22 * mib, true},
		"the counters were reset":   {period, Traffic{}, 100 * mib, true},
	} {
		if got := last.isOutdated(last.at.Add(c.after), c.traffic, limits, c.budget); got != c.want {
			t.Errorf("%s: the clients are listed: %v, want %v", name, got, c.want)
		}
	}
	for budget, want := range map[int64]time.Duration{math.MaxInt64: idlePeriod, 100 * mib: 20 * time.Millisecond, mib: minPause} {
		if got := last.pause(last.Traffic, limits, budget); got != want {
			t.Errorf("with a budget of %d bytes, the pause is %v; want %v", budget, got, want)
		}
	}
}

func TestWhoDeservesMoreTime(t *testing.T) {
	for name, c := range map[string]struct {
		last                progress
		added, acknowledged int64
		waiting, want       bool
		stalls              int
	}{
		"catching up":            {last: progress{reviews: 10 * burstReviews, stalls: 3}, added: 99, acknowledged: 100, want: true},
		"in a new flush":         {added: -1, acknowledged: 100},
		"frozen":                 {last: progress{crowded: true}, stalls: 1},
		"frozen during a burst":  {last: progress{crowded: true}, added: 1000, stalls: 1},
		"losing packets":         {last: progress{crowded: true, stalls: stallReviews - 1}, waiting: true, want: true, stalls: stallReviews},
		"losing them for long":   {last: progress{crowded: true, stalls: stallReviews}, waiting: true, stalls: stallReviews + 1},
		"vanished":               {waiting: true, stalls: 1},
		"falling behind slowly":  {last: progress{stalls: 3}, added: 150, acknowledged: 100, stalls: 3},
		"reading during a burst": {last: progress{reviews: burstReviews - 1}, added: 1000, acknowledged: 100, want: true},
		"in a lasting overload":  {last: progress{reviews: burstReviews}, added: 1000, acknowledged: 100},
	} {
		c.last.pending = mib
		p, got := c.last.next(mib+c.added, tcpsock.State{Acknowledged: c.acknowledged, Waiting: c.waiting}, false)
		if got != c.want || p.stalls != c.stalls {
			t.Errorf("%s: the client gets more time: %v, after %d stalls; want %v and %d", name, got, p.stalls, c.want, c.stalls)
		}
	}
}

// TestVanishedClientGetsNoTime: only a link that others fill explains why nothing is acknowledged.
func TestVanishedClientGetsNoTime(t *testing.T) {
	silent := tcpsock.State{Waiting: true}
	for name, c := range map[string]struct {
		others tcpsock.State
		want   bool
	}{
		"have vanished too": {silent, false},
		"read slowly":       {tcpsock.State{Acknowledged: 100}, false},
		"fill the link":     {tcpsock.State{Acknowledged: 100, Waiting: true}, true},
	} {
		behind := progress{pending: mib}
		other, _ := behind.next(mib, c.others, false)
		first, _ := behind.next(mib, silent, isCrowded(table{{progress: behind}, {progress: other}, {progress: other}}))
		if _, got := first.next(mib, silent, false); got != c.want { // the others have left or finished
			t.Errorf("if the others %s, a silent client gets more time: %v, want %v", name, got, c.want)
		}
	}
}

func TestWhoIsStraggling(t *testing.T) {
	for name, c := range map[string]struct {
		silent int
		tcp    tcpsock.State
		want   bool
	}{
		"has a backlog":                 {0, tcpsock.State{Waiting: true}, false},
		"loses packets":                 {0, tcpsock.State{Backoff: 400 * time.Millisecond}, true},
		"has been unreachable for long": {0, tcpsock.State{Backoff: 6400 * time.Millisecond}, false},
		"has become unreachable":        {hurryReviews, tcpsock.State{Backoff: maxBackoff}, false},
		"has made progress since":       {hurryReviews, tcpsock.State{Backoff: maxBackoff, Acknowledged: 1}, true},
	} {
		if p, _ := (progress{silent: c.silent}).next(0, c.tcp, false); p.isStraggling() != c.want {
			t.Errorf("a client that %s is straggling: %v, want %v", name, p.isStraggling(), c.want)
		}
	}
}

func TestWhichRouteIsBusy(t *testing.T) {
	sending, receiving := tcpsock.State{Acknowledged: 50_000, Waiting: true}, tcpsock.State{Received: 50_000}
	ping := tcpsock.State{Received: 6}
	for name, c := range map[string]struct {
		tcp                   tcpsock.State
		unread                int64
		queued                int64
		lasted                time.Duration
		leader, forget, renew bool
	}{
		"the leader sends":                 {tcp: sending, leader: true, forget: true, renew: true},
		"it has been sending for long":     {tcp: sending, leader: true, lasted: routeGrace},
		"a former leader sends":            {tcp: sending},
		"a former leader gets a ping":      {tcp: ping},
		"the follower is cut off":          {tcp: tcpsock.State{Waiting: true}, leader: true},
		"the follower is frozen":           {tcp: tcpsock.State{Acknowledged: 50_000}, leader: true},
		"the follower is behind but pings": {tcp: ping, queued: 100_000, leader: true, forget: true},
		"a follower receives":              {tcp: receiving, forget: true, renew: true},
		"a former leader also receives":    {tcp: receiving, queued: 100_000},
		"the leader also receives":         {tcp: receiving, queued: 100_000, leader: true, forget: true, renew: true},
		"a follower delivers a burst":      {unread: 100_000, forget: true},
		"a follower cannot keep up":        {tcp: receiving, unread: 100_000, lasted: routeGrace},
	} {
		last := routeState{idle: time.Now()}
		if _, forget, renew := last.next(last.idle.Add(c.lasted), 2, c.tcp, c.unread, c.queued, c.leader); forget != c.forget || renew != c.renew {
			t.Errorf("%s: the pings and the flush get more time: %v and %v, want %v and %v", name, forget, renew, c.forget, c.renew)
		}
	}
}

// TestLatePongsDoNotExtendTheGrace: in a lasting overload, the renewals of locks would wait ever longer.
func TestLatePongsDoNotExtendTheGrace(t *testing.T) {
	began := time.Now()
	s := routeState{idle: began}
	for lasted := time.Second; lasted <= routeGrace; lasted += time.Second {
		var forget bool
		pings := int(lasted / time.Second % 3)
		if s, forget, _ = s.next(began.Add(lasted), pings, tcpsock.State{}, 100_000, 0, false); forget != (lasted < routeGrace) {
			t.Errorf("after %v with unread data, the pings are forgotten: %v", lasted, forget)
		}
	}
}

// TestSilentFollowerGetsNoMoreTime: its last ping counts only until the next one is due.
func TestSilentFollowerGetsNoMoreTime(t *testing.T) {
	began, ping := time.Now(), tcpsock.State{Received: 6}
	s, _, _ := routeState{idle: began}.next(began, 1, ping, 0, 0, true)
	for silence, want := range map[time.Duration]bool{heardTime / 2: true, heardTime: false} {
		if _, forget, _ := s.next(began.Add(silence), 2, ping, 0, 0, true); forget != want {
			t.Errorf("after %v of silence, the pings are forgotten: %v, want %v", silence, forget, want)
		}
	}
}
