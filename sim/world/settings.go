package main

import (
	"cmp"
	"hash/crc32"
	"math/rand/v2"
	"time"
	_ "unsafe" // for go:linkname

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
)

// No user can change these limits, and at their defaults a run would never reach them.
// sim/build.go defines the variables.
var (
	//go:linkname keptDeletes github.com/watchcast/watchcast/fsm.simKeptDeletes
	keptDeletes *int
	//go:linkname keptRequests github.com/watchcast/watchcast/fsm.simKeptRequests
	keptRequests *int
	//go:linkname segmentBytes github.com/watchcast/watchcast/node/internal/raft/raftstore.simSegmentBytes
	segmentBytes int
)

// drawn holds the random settings that last for the whole run, apart from those in setup.
var drawn struct {
	election    time.Duration
	payload     int
	largeValues bool // in the ledgers
	wrongClocks bool // nodes can start with one
	churn       bool
	quotas      map[string]int64
}

// drawSettings chooses a configuration that the manual allows, and extends the time limits as the
// manual does.
func drawSettings() {
	for range crc32.ChecksumIEEE([]byte(setup.name)) % 1000 { // otherwise all runs with one seed would choose the same
		rand.Uint64()
	}
	const ms = time.Millisecond
	setup.nodes, setup.secure = cmp.Or(setup.nodes, pick(1, 2, 3, 3, 3, 3, 3, 4, 5)), rand.N(8) == 0
	drawn.election = pick(100*ms, 250*ms, 250*ms, 250*ms, 500*ms, time.Second, time.Second, 3*time.Second, pick(50*ms, 5*time.Second))
	setup.latency = min(pick(ms/5, ms/5, 2*ms, 20*ms), drawn.election/12)
	setup.sync = pick(ms/10, ms, ms, 10*ms, 30*ms)
	setup.beacons = pick(time.Second, time.Second, time.Second, 2*time.Second, 10*time.Second, 30*time.Second)
	drawn.payload = pick(0, 64<<10)
	drawn.largeValues, drawn.wrongClocks, drawn.churn = rand.N(3) == 0, rand.N(2) == 0, rand.N(3) > 0
	drawn.quotas = pick(nil, drawQuotas(), drawQuotas(), drawQuotas())
	*keptDeletes = pick(*keptDeletes, 512, 8)
	segmentBytes = pick(segmentBytes, 1<<20, 64<<10, 8<<10)
	announce("%d nodes, secure %v, latency %v, sync %v, beacons %v, election %v, %d kept deletes, segments of up to %d bytes",
		setup.nodes, setup.secure, setup.latency, setup.sync, setup.beacons, drawn.election, *keptDeletes, segmentBytes)
	announce("payload %d, large values %v, wrong clocks %v, churn %v, quotas %v", drawn.payload, drawn.largeValues, drawn.wrongClocks, drawn.churn, drawn.quotas)

	extra := 2*(setup.beacons-time.Second) + 4*max(0, drawn.election-node.DefaultElectionTimeout)
	for _, l := range []*limit{&watchLimit, &mirrorLimit, &lostEventLimit, &hiddenLossLimit} {
		l.most += extra
	}
}

// drawConfig chooses a node's own settings, again for each start.
func (m *member) drawConfig(c *node.Config) {
	c.ElectionTimeout, c.MaxPayload, c.MaxPrefixBytes = drawn.election, drawn.payload, drawn.quotas
	c.MaxLogBytes = pick[int64](1<<20, 1<<20, 1<<20, 4<<20)
	c.Ring.Slots = pick(2048, 8192) // recordChanges must lose nothing
	if setup.ledgers {
		// A batch that exceeds the ring is always lost, so with fewer slots the watches would never
		// settle.
		c.Ring = fanout.RingOptions{Slots: pick(16, 16, 64, 2048, 2048), MaxBytes: pick[int64](1, 4096, 64<<10, 0, 0, 0)}
	}
	c.Watchers.Buffer = pick(1, 8, 0)
	c.ProgressInterval = pick(100*time.Millisecond, time.Second, time.Minute)
	c.BackupEvery, c.BackupKeep = pick(2*time.Second, 20*time.Second, 0), pick(1, 3)
	announce("  %s starts with ring %+v, log %d, buffer %d, backups every %v", m.name, c.Ring, c.MaxLogBytes, c.Watchers.Buffer, c.BackupEvery)
	if drawn.wrongClocks && rand.N(2) == 0 {
		step(m.host.Clock)
	}
}

// dial returns a client with the default options, or with random ones on the application's own
// connection.
func (a *app) dial() (*nats.Client, error) {
	logger := newLogger(a.name, &a.logLines)
	if !setup.random || rand.N(2) == 0 {
		a.timeout = nats.DefaultTimeout
		return nats.Dial(ctx, natsURLs(a.index), natsgo.DontRandomize(), nats.WithLogger(logger))
	}
	o := nats.ClientOptions{Logger: logger, Verify: pick(time.Second, 5*time.Second), Timeout: pick(time.Second, 30*time.Second)}
	announce("  %s verifies every %v, and times out after %v", a.name, o.Verify, o.Timeout)
	a.timeout = o.Timeout
	o.Conn = must(natsgo.Connect(natsURLs(a.index), append(nats.ClientConn(), natsgo.DontRandomize())...))
	return nats.NewClient(o)
}

// watchOptions returns the defaults, or a backlog that overflows often. With less than a batch, a
// watch would always be stale.
func watchOptions() nats.WatchOptions {
	if !setup.random {
		return nats.WatchOptions{}
	}
	return nats.WatchOptions{MaxPending: pick(0, 0, 16, 32), MaxPendingBytes: pick(0, 0, 0, 64<<10)}
}
