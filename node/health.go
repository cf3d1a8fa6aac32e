package node

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/natslink"
	"github.com/watchcast/watchcast/internal/timing"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/health"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/transport"
)

const (
	healthPoll   = 200 * time.Millisecond
	dataCheck    = time.Second // between two checks that the data directory still exists
	pendingLines = 16
)

// condition is the node's health. Readiness, stale marks, metrics and stepping aside all follow from its verdict, which
// only followHealth changes.
type condition struct {
	survey    *health.Survey
	verdict   atomic.Pointer[health.Verdict]
	confirmed atomic.Pointer[time.Time] // see [health.Facts]
	requests  atomic.Pointer[admission]
	lines     chan func() // log calls; see logLater

	data     datadir.Presence
	dataLost atomic.Bool // the latest result of data.Lost, which may block

	natsClients isolation // when to disconnect NATS clients if no other node responds
	httpWatches isolation // when to end HTTP watches

	wasServing bool // until then, reportStartup logs what the node is waiting for
}

// admission is a context that ends while HTTP requests that need the leader should go to another node.
type admission struct {
	ctx    context.Context
	reject context.CancelCauseFunc
}

func newAdmission() *admission {
	ctx, reject := context.WithCancelCause(context.Background())
	return &admission{ctx, reject}
}

// verdict returns the latest verdict, which is zero until the first one.
func (n *Node) verdict() health.Verdict {
	if v := n.health.verdict.Load(); v != nil {
		return *v
	}
	return health.Verdict{}
}

// prepareHealth must be called before the node responds to its peers or over HTTP.
func (n *Node) prepareHealth() {
	n.health.survey = health.NewSurvey(n.consensus.NewClient(), n.consensus.Peers, n.config.ElectionTimeout, n.warnLater)
	n.health.lines = make(chan func(), pendingLines)
	n.health.data = n.dir.Presence()
	n.health.confirmed.Store(new(time.Time))
	n.health.requests.Store(newAdmission())
	n.life.OnClose("survey", func() error { n.health.survey.Close(); return nil })
}

func (n *Node) startHealth() {
	n.life.Spawn("health log", n.writeHealthLog)
	n.life.Spawn("health", n.followHealth)
	n.life.Spawn("freshness", n.confirmFreshness)
	n.life.Spawn("data directory checks", n.checkDataDirectory)
}

// followHealth judges the node's health and acts on it. Nothing in it may wait for the disk, the log, a peer,
// NATS or Raft.
func (n *Node) followHealth(ctx context.Context) {
	monitor := health.NewMonitor(n.config.ID, n.config.ElectionTimeout)
	for lifecycle.Tick(ctx, healthPoll) {
		now, term, before := time.Now(), n.consensus.CurrentTerm(), n.verdict()
		facts := n.healthFacts(term)
		v := monitor.Judge(now, facts, n.health.survey.Peers())
		if v.Stale != before.Stale || v.Stale && v.Problem != before.Problem {
			n.registry.SetStale(staleError(v)) // before the verdict is visible; see awaitCatchUp
		}
		n.health.verdict.Store(&v)
		n.health.survey.Poll(ctx, n.members.ClusterID(), n.surveyed(), v.Troubled)
		if facts.Active {
			n.logHealth(before, v)
		}
		if v.Resign {
			n.resign(term)
		}
		n.moveClients(now, v)
	}
}

func staleError(v health.Verdict) error {
	if !v.Stale {
		return nil
	}
	return fmt.Errorf("%w: %s", errs.ErrBehind, v.Problem)
}

func (n *Node) healthFacts(term uint64) health.Facts {
	disk, routes, servers := n.consensus.Store.Activity(), n.broker.Routes(), n.servers()
	direct := routes == nil || n.unrouted() // external NATS, or no routes by choice
	routed := func(id raft.ServerID) bool { return direct || id == n.self() || routes[string(id)] != 0 }
	return health.Facts{
		Active:      n.isMember() && !n.life.Closing() && n.hasServedReads(),
		Leader:      n.Leader(),
		Voters:      transport.Voters(servers),
		Revision:    n.machine.Revision(),
		Published:   n.publishing.PublishedRevision(),
		Confirmed:   *n.health.confirmed.Load(),
		Writing:     disk.Writing,
		LastWrite:   disk.LastWrite,
		SlowVotes:   n.consensus.DiskSlowsElection(),
		DataLost:    n.health.dataLost.Load(),
		StoredBy:    func(follower string) bool { return n.consensus.StoredBy(follower, term, disk.Index) },
		NATS:        n.natsProblem(),
		Unpublished: n.publishingProblem(),
		RouteTo: func(leader string) bool {
			return routed(raft.ServerID(leader)) && (direct || leader != n.config.ID || !n.missingRoute(leader))
		},
		RoutedQuorum: consensus.Majority(servers, routed),
		Beacons:      n.publishing.LeaderActiveSince(time.Time{}),
	}
}

// isMember reports whether the node still takes part in its cluster.
func (n *Node) isMember() bool { return !n.members.Removed.Load() && n.Err() == nil }

// hasServedReads reports whether recovery has ended. Unlike [Node.recovering], it never reads the disk.
func (n *Node) hasServedReads() bool {
	select {
	case <-n.reads.recovery.over:
		return true
	default:
		return false
	}
}

// surveyed returns the members whose reports this node needs: the other voters, and on the leader also the non-voters.
func (n *Node) surveyed() []raft.Server {
	if !n.isMember() {
		return nil
	}
	leads := n.Leader() == n.config.ID
	return slices.DeleteFunc(slices.Clone(n.servers()), func(s raft.Server) bool {
		return s.ID == n.self() || s.Suffrage != raft.Voter && !leads
	})
}

// report returns what this node tells its peers.
func (n *Node) report() health.Report {
	r := n.verdict().Report
	r.Node, r.Cluster, r.Problem = n.config.ID, n.members.ClusterID(), n.problem()
	return r
}

// reportOf returns the latest report of a member, which is zero if it has sent none.
func (n *Node) reportOf(member string) health.Report {
	if member == n.config.ID {
		return n.report()
	}
	for _, p := range n.health.survey.Peers() {
		if p.ID == member {
			return p.Report
		}
	}
	return health.Report{}
}

// unfitToLead returns why this node's clients would get no replies if another member were the leader, or "".
func (n *Node) unfitToLead(member string) string {
	switch routes := n.broker.Routes(); {
	case routes != nil && !n.unrouted() && routes[member] == 0:
		return "the NATS server of " + member + " has no route to this one"
	case n.reportOf(member).NoNATS && !n.verdict().NoNATS:
		return member + " cannot use its NATS server"
	}
	return ""
}

func (n *Node) logHealth(before, v health.Verdict) {
	switch {
	case !n.health.wasServing:
		n.health.wasServing = v.Serving
	case v.Problem == before.Problem:
	case v.Problem == "":
		n.logLater(func() { n.log.Info("healthy again") })
	default:
		n.warnLater("unhealthy: " + v.Problem) // in the message, so that the log does not suppress another problem as a repeat
	}
}

// logLater logs in the background, because the log may be a file on the disk that hangs. It drops the line if many are
// waiting.
func (n *Node) logLater(line func()) {
	select {
	case n.health.lines <- line:
	default:
	}
}

func (n *Node) warnLater(msg string, args ...any) { n.logLater(func() { n.log.Warn(msg, args...) }) }

func (n *Node) writeHealthLog(ctx context.Context) {
	for {
		select {
		case line := <-n.health.lines:
			line()
		case <-ctx.Done():
			return
		}
	}
}

// confirmFreshness ends a stale period once its cause is gone, by checking that the node has every acknowledged write.
func (n *Node) confirmFreshness(ctx context.Context) {
	for lifecycle.Tick(ctx, healthPoll) {
		if !n.verdict().Unverified {
			continue
		}
		began := time.Now()
		attempt, cancel := context.WithTimeout(ctx, catchUpTimeout+2*n.config.ElectionTimeout)
		if n.linearize(attempt) == nil {
			n.health.confirmed.Store(&began)
		}
		cancel()
	}
}

func (n *Node) checkDataDirectory(ctx context.Context) {
	for lifecycle.Tick(ctx, dataCheck) {
		n.health.dataLost.Store(n.health.data.Lost())
	}
}

// natsProblem returns why the node's connections to external NATS do not work, or "". An embedded server never rejects
// its own node.
//
// Requests keep arriving at a node that cannot send, so the service needs a pong. The publisher's pong may be queued behind
// many events, so any confirmation will do, and it gets time to try another server. Neither counts the time in which a slow link
// moves data, because the next leader would get the same load.
func (n *Node) natsProblem() string {
	if why := n.broker.Unready(); why != "" && n.broker.Server == nil {
		return why
	}
	tolerance := health.Tolerance(n.config.ElectionTimeout)
	service, publisher := natslink.Of(n.broker.Service), natslink.Of(n.broker.Publisher)
	if max(service.Silence(), service.Unanswered()) > tolerance/2 || min(publisher.Silence(), publisher.Unanswered()) > 2*tolerance {
		return "the NATS server at " + cmp.Or(n.NATSURL(), n.ID()) + " does not respond; check that server, and this node's link to it"
	}
	return ""
}

// resign ends this node's leadership because its disk hangs.
func (n *Node) resign(term uint64) {
	n.warnLater("this leader is stepping down, because its disk is slow or hangs and those of the other nodes do not", "term", term)
	n.consensus.Resign(term)
	if t, _ := n.currentTerm(); t != nil && t.term == term {
		t.cancel() // Raft may not notice for as long as the disk hangs
	}
}

// moveClients sends clients away that another node can serve better. NATS clients stay as long as their server has a
// route to the leader's, because routes carry events and requests. HTTP watches end at their next progress event; see
// [webKeys.Gone].
func (n *Node) moveClients(now time.Time, v health.Verdict) {
	h := &n.health
	led := v.Leader != ""
	h.httpWatches.due(now, led && !v.MoveWatches, func() bool { return v.Stale })

	if requests := h.requests.Load(); v.RejectRequests {
		requests.reject(&protocol.Error{Code: protocol.CodeUnavailable, Description: "use another node: " + v.Problem})
	} else if requests.ctx.Err() != nil {
		h.requests.Store(newAdmission())
	}

	switch {
	case v.MoveNATSClients: // every time, because new clients keep arriving
		if count := n.broker.DisconnectClients(); count > 0 {
			n.warnLater("disconnected the NATS clients so that they move, because this node has no route to the leader and another node has", "clients", count)
		}
	case n.broker.Server != nil && !n.broker.Alone() && h.natsClients.due(now, led, func() bool { return v.Stranded || n.isolated() }):
		missing := "a quorum"
		if v.Stranded {
			missing = "the leader"
		}
		n.warnLater("disconnected the clients because this node cannot reach "+missing+"; they reconnect if no other node responds",
			"clients", n.broker.DisconnectClients())
	}
}

// isolated reports whether the NATS server lacks routes to a quorum of the voters, which could then have a
// leader that this node's clients cannot reach.
func (n *Node) isolated() bool {
	routes := n.broker.Routes()
	return consensus.Majority(n.servers(), func(id raft.ServerID) bool { return id != n.self() && routes[string(id)] == 0 })
}

const (
	isolationPause    = 30 * time.Second // delay before clients are disconnected again; it doubles each time
	isolationMaxPause = 10 * time.Minute // upper limit of that delay
)

// isolation decides when to disconnect clients that may have nowhere else to go. They then reconnect here, and the delay
// before the next disconnect grows.
type isolation struct {
	next    time.Time      // earliest time of the next disconnect
	backoff timing.Backoff // between disconnects

	sent atomic.Pointer[time.Time] // time of the last disconnect, or nil
}

// due reports whether to disconnect clients now. It calls isolated only once the node has not been serving for longer
// than an election takes.
func (i *isolation) due(now time.Time, serving bool, isolated func() bool) bool {
	switch {
	case serving:
		i.next = now.Add(health.ElectionTime)
		i.backoff.Reset()
		return false
	case i.next.IsZero(): // the node has just started, and the other nodes may start later
		i.next = now.Add(isolationPause)
		return false
	case now.Before(i.next) || !isolated():
		return false
	}
	i.next = now.Add(i.backoff.Next(isolationPause, isolationMaxPause))
	i.sent.Store(&now)
	return true
}

// since returns an error if clients were disconnected after the given start time.
func (i *isolation) since(began time.Time) error {
	if sent := i.sent.Load(); sent != nil && sent.After(began) {
		return errs.ErrNoLeader
	}
	return nil
}
