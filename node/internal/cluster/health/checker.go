package health

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/network/natslink"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/access/userdiff"
	"github.com/watchcast/watchcast/node/internal/cluster/membership"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/nats/broker"
	"github.com/watchcast/watchcast/node/internal/nats/publishing"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// Period is the time between two verdicts.
const Period = 200 * time.Millisecond

const (
	dataCheck    = time.Second // between two checks that the data directory still exists
	pendingLines = 16
)

// Options holds what a [Checker] needs from its node. Only Dir may be nil.
type Options struct {
	Consensus  *consensus.Participant
	Machine    *fsm.FSM
	Members    *membership.Members
	Broker     *broker.Broker
	Publishing *publishing.Publishing
	Registry   *fanout.Registry
	Dir        *datadir.Dir
	Life       *lifecycle.Life
	Logger     *slog.Logger
	Users      func() userdiff.Result

	ID              string
	Quotas          Quotas
	ElectionTimeout time.Duration
	CatchUpTimeout  time.Duration // that Linearize takes at most, given a leader

	Recovered func() bool                 // reports whether the state can be read, without reading the disk
	Linearize func(context.Context) error // waits until the state includes every acknowledged write
	EndTerm   func(term uint64)           // stops the leader's components, if the node serves in that term

	RejectedFile   func() string // describes a file that cannot be reloaded, or returns ""; reads the disk
	CloseUntrusted func()        // closes the connections whose CA was replaced; reads the disk, and dials the members
}

// Checker gathers the facts of a running node, and acts on the verdict. Readiness, stale marks,
// metrics and stepping aside all follow from that verdict, which only followHealth changes. Any
// goroutine may call its methods.
type Checker struct {
	o Options

	survey    *Survey
	verdict   atomic.Pointer[Verdict]
	confirmed atomic.Pointer[time.Time] // see [Facts]
	requests  atomic.Pointer[admission]
	lines     chan func() // log calls; see logLater

	data   datadir.Presence
	dataMu sync.Mutex // keeps an earlier check of data from overwriting a later one

	lacksUsers atomic.Bool // see checkUsers
	users      difference
	passwords  difference
	quotas     difference
	files      fileCheck

	natsClients isolation // when to disconnect NATS clients if no other node responds
	httpWatches isolation // when to end HTTP watches

	wasServing bool // until then, the node logs what it is waiting for
}

// admission is a context that ends while HTTP requests that need the leader should go to another
// node.
type admission struct {
	ctx    context.Context
	reject context.CancelCauseFunc
}

func newAdmission() *admission {
	ctx, reject := context.WithCancelCause(context.Background())
	return &admission{ctx, reject}
}

// NewChecker must be called once Raft is running, and before the node responds to its peers or over
// HTTP.
func NewChecker(o Options) *Checker {
	c := &Checker{o: o, lines: make(chan func(), pendingLines), data: o.Dir.Presence()}
	c.survey = NewSurvey(o.Consensus.NewClient(), o.Consensus.Peers, o.ElectionTimeout, c.warnLater)
	c.confirmed.Store(new(time.Time))
	c.requests.Store(newAdmission())
	o.Life.OnClose("survey", func() error { c.survey.Close(); return nil })
	return c
}

// Start starts the checks, which run until the node closes.
func (c *Checker) Start() {
	c.o.Life.Spawn("health log", c.writeHealthLog)
	c.o.Life.Spawn("health", c.followHealth)
	c.o.Life.Spawn("freshness", c.confirmFreshness)
	c.o.Life.Spawn("data directory checks", c.checkDataDirectory)
	c.o.Life.Spawn("file checks", func(ctx context.Context) {
		c.files.run(ctx, func() string {
			c.o.CloseUntrusted()
			return c.o.RejectedFile()
		})
	})
}

// Admission returns a context that ends while HTTP requests that need the leader should go to
// another node.
func (c *Checker) Admission() context.Context { return c.requests.Load().ctx }

// WatchEvictionErr returns an error if HTTP watches that began at that time should move to another
// node.
func (c *Checker) WatchEvictionErr(began time.Time) error { return c.httpWatches.since(began) }

// DataLost reports whether the data directory is no longer at its path. It reads the disk, and
// stops or resumes writes accordingly before it returns.
func (c *Checker) DataLost() bool {
	c.dataMu.Lock()
	defer c.dataMu.Unlock()
	lost := c.data.Lost()
	c.o.Consensus.SetDataLost(lost)
	return lost
}

// Verdict returns the latest verdict, which is zero until the first one.
func (c *Checker) Verdict() Verdict {
	if v := c.verdict.Load(); v != nil {
		return *v
	}
	return Verdict{}
}

// followHealth judges the node's health and acts on it. Nothing in it may wait for the disk, the
// log, a peer, NATS or Raft.
func (c *Checker) followHealth(ctx context.Context) {
	monitor := NewMonitor(c.o.ID, c.o.ElectionTimeout)
	for lifecycle.Tick(ctx, Period) {
		now, term, before := time.Now(), c.o.Consensus.CurrentTerm(), c.Verdict()
		facts := c.healthFacts(term)
		peers := c.survey.Peers()
		v := monitor.Judge(now, facts, peers)
		c.checkUsers(peers)
		c.compare(now, peers)
		if v.Stale != before.Stale || v.Stale && v.Problem != before.Problem {
			c.o.Registry.SetStale(staleError(v)) // before the verdict is visible; see reads.AwaitCatchUp
		}
		c.verdict.Store(&v)
		c.survey.Poll(ctx, c.o.Members.ClusterID(), c.membersToSurvey(), v.Troubled)
		if facts.Active {
			c.logHealth(before, v)
		}
		if v.Resign {
			c.resign(term)
		}
		c.moveClients(now, v)
	}
}

func staleError(v Verdict) error {
	if !v.Stale {
		return nil
	}
	return fmt.Errorf("%w: %s", errs.ErrBehind, v.Problem)
}

func (c *Checker) healthFacts(term uint64) Facts {
	disk, routes, servers := c.o.Consensus.Store.Activity(), c.o.Broker.Routes(), c.o.Consensus.Servers()
	direct := routes == nil || c.LacksRoutes() // external NATS, or no routes by choice
	routed := func(id raft.ServerID) bool { return direct || id == c.self() || routes[string(id)] != 0 }
	return Facts{
		Active:      c.o.Members.IsMember() && !c.o.Life.Closing() && c.o.Recovered(),
		Leader:      c.o.Consensus.Leader(),
		Voters:      transport.Voters(servers),
		Revision:    c.o.Machine.Revision(),
		Published:   c.o.Publishing.PublishedRevision(),
		Confirmed:   *c.confirmed.Load(),
		Writing:     disk.Writing,
		LastWrite:   disk.LastWrite,
		SlowVotes:   c.o.Consensus.DiskSlowsElection(),
		DataLost:    c.o.Consensus.DataLost(),
		StoredBy:    func(follower string) bool { return c.o.Consensus.StoredBy(follower, term, disk.Index) },
		NATS:        c.natsProblem(),
		Unpublished: c.PublishingProblem(),
		RouteTo: func(leader string) bool {
			return routed(raft.ServerID(leader)) && (direct || leader != c.o.ID || !c.MissingRoute(leader))
		},
		RoutedQuorum: consensus.Majority(servers, routed),
		Beacons:      c.o.Publishing.LeaderActiveSince(time.Time{}),
	}
}

func (c *Checker) self() raft.ServerID { return raft.ServerID(c.o.ID) }

// membersToSurvey returns the members whose reports this node needs: the other voters, and on the
// leader also the non-voters.
func (c *Checker) membersToSurvey() []raft.Server {
	if !c.o.Members.IsMember() {
		return nil
	}
	leads := c.o.Consensus.Leader() == c.o.ID
	return slices.DeleteFunc(slices.Clone(c.o.Consensus.Servers()), func(s raft.Server) bool {
		return s.ID == c.self() || s.Suffrage != raft.Voter && !leads
	})
}

// Report returns what this node tells its peers.
func (c *Checker) Report() Report {
	r := c.Verdict().Report
	r.Node, r.Cluster, r.Problem = c.o.ID, c.o.Members.ClusterID(), c.Problem()
	r.Users = c.o.Broker.HasUsers()
	r.UsersVersion, r.Quotas = c.o.Broker.Users().Definitions.Version, c.o.Quotas
	return r
}

// ReportOf returns the latest report of a member, which is zero if it has sent none.
func (c *Checker) ReportOf(member string) Report {
	if member == c.o.ID {
		return c.Report()
	}
	for _, p := range c.survey.Peers() {
		if p.ID == member {
			return p.Report
		}
	}
	return Report{}
}

// UnfitToLead returns why this node's clients would get no replies if another member were the
// leader, or "".
func (c *Checker) UnfitToLead(member string) string {
	switch routes := c.o.Broker.Routes(); {
	case routes != nil && !c.LacksRoutes() && routes[member] == 0:
		return "the NATS server of " + member + " has no route to this one"
	case c.ReportOf(member).NoNATS && !c.Verdict().NoNATS:
		return member + " cannot use its NATS server"
	}
	return ""
}

func (c *Checker) logHealth(before, v Verdict) {
	switch {
	case !c.wasServing:
		c.wasServing = v.Serving
	case v.Problem == before.Problem:
	case v.Problem == "":
		c.logLater(func() { c.o.Logger.Info("healthy again") })
	default:
		c.warnLater("unhealthy: " + v.Problem) // in the message, so that the log does not suppress another problem as a repeat
	}
}

// logLater logs in the background, because the log may be a file on the disk that hangs. It drops
// the line if many are waiting.
func (c *Checker) logLater(line func()) {
	select {
	case c.lines <- line:
	default:
	}
}

func (c *Checker) warnLater(msg string, args ...any) {
	c.logLater(func() { c.o.Logger.Warn(msg, args...) })
}

func (c *Checker) writeHealthLog(ctx context.Context) {
	for {
		select {
		case line := <-c.lines:
			line()
		case <-ctx.Done():
			return
		}
	}
}

// confirmFreshness ends a stale period once its cause is gone, by checking that the node has every
// acknowledged write.
func (c *Checker) confirmFreshness(ctx context.Context) {
	for lifecycle.Tick(ctx, Period) {
		if !c.Verdict().Unverified {
			continue
		}
		began := time.Now()
		attempt, cancel := context.WithTimeout(ctx, c.o.CatchUpTimeout+2*c.o.ElectionTimeout)
		if c.o.Linearize(attempt) == nil {
			c.confirmed.Store(&began)
		}
		cancel()
	}
}

func (c *Checker) checkDataDirectory(ctx context.Context) {
	for lifecycle.Tick(ctx, dataCheck) {
		c.DataLost()
	}
}

const noUsers = "this node has no users, but other members do, so its NATS clients can read and write every key without a login; " +
	"restart it with their --nats-config, and their login for HTTP"

// checkUsers warns if this node bypasses the users of other members, which are not replicated. It
// only warns, because that also happens while a cluster gets its first users, and an operator may
// trust this host's processes.
func (c *Checker) checkUsers(peers []Peer) {
	othersHaveUsers := slices.ContainsFunc(peers, func(p Peer) bool { return p.Users })
	unknown := slices.ContainsFunc(peers, func(p Peer) bool { return p.Node == "" }) // keep the warning while a peer restarts
	warned := c.lacksUsers.Load()
	lacks := c.o.Broker.AdmitsAnyone() && (othersHaveUsers || unknown && warned)
	c.lacksUsers.Store(lacks)
	if lacks && !warned {
		c.warnLater(noUsers)
	}
}

// Problem returns the fault that operators are shown. Another cluster, faults of users and rejected
// files are not part of the verdict, because they must change neither readiness nor leadership.
func (c *Checker) Problem() string {
	problem := cmp.Or(c.Verdict().Problem, c.o.Publishing.OtherCluster())
	if problem == "" && c.lacksUsers.Load() {
		return noUsers
	}
	return cmp.Or(problem, c.files.problem(), lockedOutProblem(c.o.Broker.Users().LockedOut), c.usersProblem(), c.quotasProblem())
}

// UsersDiffer reports whether another member has had other users, rights or passwords for several seconds.
func (c *Checker) UsersDiffer() bool { return c.usersProblem() != "" }

// RejectsFile reports whether a file with users, certificates or secrets has been unusable for
// several seconds.
func (c *Checker) RejectsFile() bool { return c.files.problem() != "" }

// LacksRoutes reports whether the cluster has other members, but the embedded NATS server is not
// configured for routes to them.
func (c *Checker) LacksRoutes() bool {
	return c.o.Broker.RoutesDisabled() && len(c.o.Consensus.Servers()) > 1
}

// MissingRoute reports whether the embedded NATS server has no route to the leader's server,
// although Raft reaches it. On the leader, it reports whether there is no route to any other voter.
func (c *Checker) MissingRoute(leader string) bool {
	routes := c.o.Broker.Routes()
	if routes == nil || leader != c.o.ID {
		return routes != nil && routes[leader] == 0
	}
	others := slices.DeleteFunc(c.o.Consensus.Servers(), func(s raft.Server) bool {
		return s.Suffrage != raft.Voter || s.ID == c.self() || !c.o.Consensus.IsResponsive(s.ID, c.o.Consensus.CurrentTerm())
	})
	return len(others) > 0 && !slices.ContainsFunc(others, func(s raft.Server) bool { return routes[string(s.ID)] != 0 })
}

// PublishingProblem returns why the events that this node publishes as the leader may reach nobody,
// or "".
func (c *Checker) PublishingProblem() string {
	switch {
	case c.o.Publishing.Interrupted():
		return fmt.Sprintf("events are not published: the NATS server at %s rejects them or does not respond; see this node's log", cmp.Or(c.o.Broker.URL(), c.o.ID))
	case c.o.Publishing.MissesOwnBeacons():
		return "events may reach no one: this node does not receive its own; check that the users of its two connections are in the same account, and that the NATS servers have routes to each other"
	}
	return ""
}

// natsProblem returns why the node's connections to external NATS do not work, or "". An embedded
// server never rejects its own node.
//
// Requests keep arriving at a node that cannot send, so the service needs a pong. The publisher's
// pong may be queued behind many events, so any confirmation will do, and it gets time to try
// another server. Neither counts the time in which a slow link moves data, because the next leader
// would get the same load.
func (c *Checker) natsProblem() string {
	if why := c.o.Broker.Unready(); why != "" && c.o.Broker.Server() == nil {
		return why
	}
	tolerance := Tolerance(c.o.ElectionTimeout)
	service, publisher := natslink.Of(c.o.Broker.Service), natslink.Of(c.o.Broker.Publisher)
	if max(service.Silence(), service.Unanswered()) > tolerance/2 || min(publisher.Silence(), publisher.Unanswered()) > 2*tolerance {
		return "the NATS server at " + cmp.Or(c.o.Broker.URL(), c.o.ID) + " does not respond; check that server, and this node's link to it"
	}
	return ""
}

// resign ends this node's leadership because its disk hangs.
func (c *Checker) resign(term uint64) {
	c.warnLater("this leader is stepping down, because its disk is slow or hangs and those of the other nodes do not", "term", term)
	c.o.Consensus.Resign(term)
	c.o.EndTerm(term) // Raft may not notice for as long as the disk hangs
}

// moveClients sends clients away that another node can serve better. NATS clients stay as long as
// their server has a route to the leader's, because routes carry events and requests. HTTP watches
// end at their next progress event; see [Checker.WatchEvictionErr].
func (c *Checker) moveClients(now time.Time, v Verdict) {
	led := v.Leader != ""
	c.httpWatches.allowDisconnect(now, led && !v.MoveWatches, func() bool { return v.Stale })

	if requests := c.requests.Load(); v.RejectRequests {
		requests.reject(&protocol.Error{Code: protocol.CodeUnavailable, Description: "use another node: " + v.Problem})
	} else if requests.ctx.Err() != nil {
		c.requests.Store(newAdmission())
	}

	switch {
	case v.MoveNATSClients: // every time, because new clients keep arriving
		if count := c.o.Broker.DisconnectClients(); count > 0 {
			c.warnLater("disconnected the NATS clients so that they move, because this node has no route to the leader and another node has", "clients", count)
		}
	case c.o.Broker.Server() != nil && !c.o.Broker.RoutesDisabled() && !c.o.Members.Removed.Load() &&
		c.natsClients.allowDisconnect(now, led, func() bool { return v.Stranded || c.isolated() }):
		missing := "a quorum"
		if v.Stranded {
			missing = "the leader"
		}
		c.warnLater("disconnected the clients because this node cannot reach "+missing+"; they reconnect if no other node responds",
			"clients", c.o.Broker.DisconnectClients())
	}
}

// isolated reports whether the NATS server lacks routes to a quorum of the voters, which could then
// have a leader that this node's clients cannot reach.
func (c *Checker) isolated() bool {
	routes := c.o.Broker.Routes()
	return consensus.Majority(c.o.Consensus.Servers(), func(id raft.ServerID) bool { return id != c.self() && routes[string(id)] == 0 })
}

const (
	isolationPause    = 30 * time.Second // delay before clients are disconnected again; it doubles each time
	isolationMaxPause = 10 * time.Minute // upper limit of that delay
)

// isolation decides when to disconnect clients that may have nowhere else to go. They then
// reconnect here, and the delay before the next disconnect grows.
type isolation struct {
	next    time.Time      // earliest time of the next disconnect
	backoff timing.Backoff // between disconnects

	sent atomic.Pointer[time.Time] // time of the last disconnect, or nil
}

// allowDisconnect reports whether to disconnect clients now. It calls isolated only once the node
// has not been serving for longer than an election takes.
func (i *isolation) allowDisconnect(now time.Time, serving bool, isolated func() bool) bool {
	switch {
	case serving:
		i.next = now.Add(ElectionTime)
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
