package degraded_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/network/natslink"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/cluster/health"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// fault is a row of the table. inject breaks one node, and returns it with the function that
// repairs it.
type fault struct {
	name    string
	problem string // what the broken node must report
	inject  func(c *cluster) (broken *node.Node, repair func())
}

var faults = []fault{
	{"the leader's disk hangs", "disk", func(c *cluster) (*node.Node, func()) {
		return c.leader, hangDisk(c.leader)
	}},
	{"the leader's disk hangs during a membership change", "disk", func(c *cluster) (*node.Node, func()) {
		resume := hangDisk(c.leader)
		var change sync.WaitGroup // unlike a put, it blocks Raft's main loop
		change.Go(func() { _ = c.leader.Demote(wait.Bounded(c.t), c.other.ID()) })
		wait.Eventually(c.t, "the change reaches the disk", func() bool {
			return clustertest.Inside(c.leader).Consensus.Store.Activity().Writing > 0
		})
		return c.leader, func() { resume(); change.Wait() }
	}},
	{"the leader's disk is slow", "disk", func(c *cluster) (*node.Node, func()) {
		return c.leader, slowDisk(c.leader)
	}},
	{"a follower's disk hangs", "disk", func(c *cluster) (*node.Node, func()) {
		return c.follower, hangDisk(c.follower)
	}},
	{"a follower's disk is slow", "disk", func(c *cluster) (*node.Node, func()) {
		return c.follower, slowDisk(c.follower)
	}},
	{"the link between the leader and a follower is down", "does not hear from it", func(c *cluster) (*node.Node, func()) {
		return c.follower, hold(c.RaftPath(c.leader, c.follower), c.RoutePath(c.leader, c.follower))
	}},
	{"only Raft between the leader and a follower is down", "does not hear from it", func(c *cluster) (*node.Node, func()) {
		return c.follower, hold(c.RaftPath(c.leader, c.follower))
	}},
	{"only the route between the leader and a follower is down", "no route", func(c *cluster) (*node.Node, func()) {
		return c.follower, hold(c.RoutePath(c.leader, c.follower))
	}},
	{"the leader's route port is blocked", "no route", func(c *cluster) (*node.Node, func()) {
		return c.leader, hold(c.RoutePath(c.leader, c.follower), c.RoutePath(c.leader, c.other))
	}},
	{"the leader's Raft port is blocked", "Raft port", func(c *cluster) (*node.Node, func()) {
		return c.leader, hold(c.inbound(c.leader))
	}},
	{"a follower is partitioned", "no leader", func(c *cluster) (*node.Node, func()) {
		return c.follower, hold(c.Apart(c.follower), c.RoutePath(c.follower, c.leader), c.RoutePath(c.follower, c.other))
	}},
	{"a distant follower loses the leader", "no leader", func(c *cluster) (*node.Node, func()) {
		path := c.Apart(c.follower)
		path.Each(func(k *faultnet.Link) { k.Delay(120*time.Millisecond, 120*time.Millisecond) })
		path.Hold(true, true)
		return c.follower, func() { path.Hold(false, false) } // the distance stays
	}},
}

// TestHalfBrokenNode: whatever is wrong with one node, every kind of writer succeeds again, every
// kind of consumer is current or says that it is stale, and the node reports the broken part. After
// the repair it serves again.
func TestHalfBrokenNode(t *testing.T) {
	t.Parallel()
	var rows longtest.Subtests
	defer rows.Wait()
	for _, f := range faults {
		rows.Run(t, f.name, func(t *testing.T) { f.run(startCluster(t)) })
	}
}

// TestHalfBrokenNodeWithSlowBeacons repeats the rows in which beacons stop, with a longer beacon
// period. To repeat all tests, pass -degraded.beacons.
func TestHalfBrokenNodeWithSlowBeacons(t *testing.T) {
	t.Parallel()
	var rows longtest.Subtests
	defer rows.Wait()
	for _, f := range faults {
		if f.problem == "no route" {
			rows.Run(t, f.name, func(t *testing.T) {
				f.run(startCluster(t, func(c *node.Config) { c.BeaconPeriod = 3 * time.Second }))
			})
		}
	}
}

func (f fault) run(c *cluster) {
	clients := c.openClients()
	c.await(clients, "is current", isCurrent)

	c.findRoles()
	broken, repair := f.inject(c)
	repair = sync.OnceFunc(repair)
	defer repair() // a node cannot close while its disk hangs
	c.write()
	c.awaitProblem(broken, f.problem)
	c.await(clients, "is current or stale", isHonest)
	c.await([]client{newcomer(c, broken)}, "is current", isCurrent)

	repair()
	c.awaitRecovery(clients)
}

// TestSlowDisksCauseNoElection: if all disks are slow together, the leader reports its disk, but
// stays in office.
func TestSlowDisksCauseNoElection(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	for _, n := range c.Nodes {
		defer slowDisk(n)()
	}
	wait.Eventually(t, "the leader's log mentions its disk", func() bool {
		clustertest.PutAtLeader(t, c.Nodes, key, "v")
		return len(c.logs[c.leader.ID()].Lines("disk is slow or hangs: a write")) > 0
	})
	for id, log := range c.logs {
		if lines := log.Lines("stepping down, because"); len(lines) > 0 {
			t.Errorf("%s stepped down: %s", id, lines[0])
		}
	}
}

// TestLogOnTheHungDisk: the leader also steps down if its own log lines block along with its disk.
func TestLogOnTheHungDisk(t *testing.T) {
	t.Parallel()
	files := make(map[string]*sync.RWMutex)
	c := startCluster(t, func(config *node.Config) {
		files[config.ID] = new(sync.RWMutex)
		config.Logger = slog.New(blockingLog{config.Logger.Handler(), files[config.ID]})
	})
	files[c.leader.ID()].Lock()
	defer files[c.leader.ID()].Unlock()
	defer hangDisk(c.leader)()
	c.write()
	wait.Eventually(t, "the former leader is stale", func() bool { return clustertest.Inside(c.leader).Verdict().Stale })
}

// blockingLog blocks while file is locked, except for the lines of Raft and the NATS server. Those
// warn of every pause of the host, and stop working until the logger returns; see
// [node.Config.Logger].
type blockingLog struct {
	slog.Handler
	file *sync.RWMutex
}

func (l blockingLog) Handle(ctx context.Context, r slog.Record) error {
	l.file.RLock()
	defer l.file.RUnlock()
	return l.Handler.Handle(ctx, r)
}

func (l blockingLog) WithAttrs(attrs []slog.Attr) slog.Handler {
	next := l.Handler.WithAttrs(attrs)
	if slices.ContainsFunc(attrs, func(a slog.Attr) bool { return a.Key == "part" }) {
		return next
	}
	return blockingLog{next, l.file}
}

// TestLeaderLosesExternalNATS: the leader's links to external NATS go silent, and another node
// takes over.
func TestLeaderLosesExternalNATS(t *testing.T) {
	t.Parallel()
	c := layout{size: 3, external: true}.start(t)
	defer loseNATS(c, c.leader)()
	wait.Eventually(t, "the leader reports NATS", func() bool { return strings.Contains(c.leader.Status().Problem, "NATS server") })
	if _, err := clustertest.ClientOn(t, c.connect(c.leader)).Put(wait.Bounded(t), key, nil); err != nil {
		t.Errorf("Put over NATS: %v", err)
	}
}

// TestLeaderCannotSendToNATS: nothing that the leader sends on one of its connections arrives,
// although it still receives requests. It steps aside without waiting for nats.go to give the
// connection up.
func TestLeaderCannotSendToNATS(t *testing.T) {
	t.Parallel()
	for i, name := range []string{"service", "publisher"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			wait.Unpaused(t, health.Tolerance(*electionTimeout), func() error {
				links := make(map[string][2]*faultnet.Link)
				server := clustertest.ExternalBroker(t)
				c := layout{size: 3, external: true}.start(t, func(config *node.Config) {
					k := [2]*faultnet.Link{faultnet.NewLink(t, server.ConnectedAddr()), faultnet.NewLink(t, server.ConnectedAddr())}
					links[config.ID], config.NATSURL, config.NATSPublisherURL = k, k[0].URL(), k[1].URL()
				})
				link, service := links[c.leader.ID()][i], natslink.Of(clustertest.Inside(c.leader).Broker.Service)
				epoch := service.Epoch()
				link.Stall(faultnet.ToServer)
				defer link.Heal()
				replaced := func() bool { return !slices.Contains([]string{"", c.leader.ID()}, c.other.Leader()) }
				wait.Eventually(t, "the leader steps aside", func() bool {
					_, _ = server.Request("kv.get."+key, nil, 50*time.Millisecond) // it only has to reach the leader
					return replaced() || len(c.logs[c.leader.ID()].Lines("transferring leadership")) > 0
				})
				if service.Epoch() != epoch {
					return errors.New("the leader stepped aside only after it had lost its connection")
				}
				wait.Eventually(t, "another node is the leader", replaced)
				if _, err := clustertest.ClientOn(t, server).Put(wait.Bounded(t), key, nil); err != nil {
					t.Fatalf("Put after the transfer: %v", err)
				}
				return nil
			})
		})
	}
}

// TestSlowLinkToNATSKeepsTheLeader: its pings or their pongs wait for several seconds behind large
// values.
func TestSlowLinkToNATSKeepsTheLeader(t *testing.T) {
	t.Parallel()
	const size = 900 << 10
	for name, c := range map[string]struct {
		link, toServer, toClient, requests int
		subject                            string
		payload                            int
	}{
		"replies":  {toServer: size, requests: 6, subject: "kv.get.large"},
		"requests": {toClient: size, requests: 6, subject: "kv.put.large", payload: size},
		"event":    {link: 1, toServer: size / 9, requests: 1, subject: "kv.put.event", payload: size},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			wait.Retry(t, func() error {
				links := make(map[string][2]*faultnet.Link)
				server := clustertest.ExternalBroker(t)
				cluster := layout{size: 3, external: true}.start(t, func(config *node.Config) {
					k := [2]*faultnet.Link{faultnet.NewLink(t, server.ConnectedAddr()), faultnet.NewLink(t, server.ConnectedAddr())}
					links[config.ID], config.NATSURL, config.NATSPublisherURL = k, k[0].URL(), k[1].URL()
					config.ElectionTimeout = 750 * time.Millisecond // the longest that does not raise the tolerance
				})
				if _, err := clustertest.ClientOn(t, server).Put(wait.Bounded(t), "large", make([]byte, size)); err != nil {
					return err
				}
				term, began := cluster.leader.Status().Term, time.Now()
				links[cluster.leader.ID()][c.link].Slow(c.toServer, c.toClient)
				arrivals, err := server.SubscribeSync([]string{"replies", "watch.event"}[c.link])
				for range c.requests {
					err = errors.Join(err, server.PublishRequest(c.subject, "replies", make([]byte, c.payload)))
				}
				for i := 0; i < c.requests && err == nil; i++ {
					_, err = arrivals.NextMsg(20 * time.Second)
				}
				for _, line := range cluster.logs[cluster.leader.ID()].Lines("transferring leadership") {
					if strings.Contains(line, "the NATS server at") {
						t.Fatalf("the leader stepped aside: %s", line)
					}
				}
				switch now := cluster.leader.Status().Term; {
				case now != term: // Raft does not use the slow link
					return fmt.Errorf("the host caused an election, from term %d to %d", term, now)
				case err != nil:
					t.Fatal(err)
				case time.Since(began) < 5*time.Second:
					return errors.New("the load did not use the slow link, so the leader had changed before")
				}
				return nil
			})
		})
	}
}

// TestLaggingFollowerRejectsVerifications: it does not make a watch wait for a revision that the
// leader could serve. It still serves the revisions that it has, and other reads still wait. That
// ends when it has lost the leader, because it then leaves all stale reads to the others, so only
// the follower with a hung disk always gets through every check.
func TestLaggingFollowerRejectsVerifications(t *testing.T) {
	t.Parallel()
	for name, inject := range map[string]func(*cluster) func(){
		"link": func(c *cluster) func() { return hold(c.Apart(c.follower)) },
		"disk": func(c *cluster) func() { return hangDisk(c.follower) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			wait.Retry(t, func() error { return checkLaggingFollower(t, name, inject) })
		})
	}
}

// checkLaggingFollower returns an error if the leader has changed.
func checkLaggingFollower(t *testing.T, name string, inject func(*cluster) func()) error {
	c := startCluster(t)
	leader := clustertest.Inside(c.leader).Consensus.Raft
	term := leader.CurrentTerm()
	deposed := func() bool { return c.leader.Leader() != c.leader.ID() || leader.CurrentTerm() != term }
	applied := c.write()
	for _, n := range c.Nodes { // any of them may get the verification of that revision
		wait.Eventually(t, n.ID()+" applies the write", func() bool { return n.Revision() >= applied })
	}
	defer inject(c)()
	missing, conn := c.write(), clustertest.Connect(t, c.follower.NATSURL())
	resigned := func() bool { return deposed() || name == "link" && c.follower.Leader() == "" }
	paths := func() string { // any node may get the request
		return fmt.Sprint(conn.Stats().Reconnects, clustertest.Inside(c.follower).Publishing.Routes())
	}
	rejection := func(subject string, minRevision any) string {
		m := &natsgo.Msg{Subject: subject, Data: []byte(key), Header: natsgo.Header{protocol.HeaderMinRev: {fmt.Sprint(minRevision)}}}
		var reply *natsgo.Msg
		wait.Eventually(t, "a request keeps its route", func() bool { // a busy host can break it, and NATS does not resend what was on it
			var err error
			before := paths()
			ctx, cancel := context.WithCancel(wait.Bounded(t))
			var watcher sync.WaitGroup
			watcher.Go(func() { // waiting for a lost reply would use up the caller's deadline
				for timing.Sleep(ctx, 50*time.Millisecond) && paths() == before {
				}
				cancel()
			})
			reply, err = conn.RequestMsgWithContext(ctx, m)
			cancel()
			watcher.Wait()
			if err != nil && paths() == before && !resigned() {
				t.Fatalf("%s for revision %v: %v", subject, minRevision, err)
			}
			return err == nil
		})
		return reply.Header.Get(micro.ErrorHeader)
	}
	for _, revision := range []any{missing, protocol.Current} {
		wait.Eventually(t, fmt.Sprint("the follower rejects a verification of revision ", revision), func() bool {
			return strings.Contains(rejection("kv.stale.since", revision), "use another node") || resigned()
		})
	}
	if got := rejection("kv.stale.since", applied); got != "" && !resigned() {
		t.Errorf("a verification of an applied revision was rejected: %s", got)
	}
	wait.Eventually(t, "a list waits for its revision", func() bool {
		return strings.Contains(rejection("kv.stale.list", missing), "has not reached") || resigned()
	})
	if deposed() {
		return errors.New("a busy host has caused an election, in which a hung follower loses the leader")
	}
	return nil
}

// TestNodeWithoutNATSDoesNotLead: a follower cannot reach external NATS. A transfer to it is
// rejected, a leader that stops picks the other voter, and if the follower is elected all the same,
// it passes leadership on.
func TestNodeWithoutNATSDoesNotLead(t *testing.T) {
	t.Parallel()
	c := layout{size: 3, external: true}.start(t)
	unfit := c.follower // the lower ID, which a leader would otherwise pick
	defer loseNATS(c, unfit)()
	awaitReport := func() {
		wait.Eventually(t, "the leader learns of the fault", func() bool {
			c.findRoles()
			return clustertest.Inside(c.leader).Consensus.Unfit(unfit.ID()) != ""
		})
	}
	awaitReport()
	if err := c.leader.Transfer(wait.Bounded(t), unfit.ID()); err == nil || !strings.Contains(err.Error(), "cannot use its NATS server") {
		t.Errorf("Transfer to %s returned %v; want it rejected because of NATS", unfit.ID(), err)
	}

	wait.Eventually(t, "the follower is elected", func() bool {
		if leader, _ := clustertest.Split(t, c.Nodes); leader != unfit {
			_ = clustertest.Inside(leader).Consensus.TransferLeadership(wait.Bounded(t), unfit.ID()) // retried
		}
		return clustertest.Inside(unfit).Consensus.Raft.State() == raft.Leader
	})
	if _, err := clustertest.ClientOn(t, c.connect(unfit)).Put(wait.Bounded(t), key, nil); err != nil {
		t.Fatalf("Put over NATS: %v", err)
	}

	awaitReport()
	transfers := len(c.logs[unfit.ID()].Lines("transferring leadership"))
	clustertest.Stop(t, c.leader)
	c.write()
	if lines := c.logs[unfit.ID()].Lines("transferring leadership"); len(lines) > transfers {
		t.Errorf("the stopped leader chose the unfit node %s as its successor: %s", unfit.ID(), lines[transfers])
	}
}

// TestSilentNATSServerIsLeft: one of two external servers goes silent for a single node, which has
// no successor. Both of its connections move to the other server.
func TestSilentNATSServerIsLeft(t *testing.T) {
	t.Parallel()
	server := clustertest.ExternalBroker(t)
	config, log := clustertest.OnBroker(t, server), new(clustertest.Log)
	config.Logger = slog.New(slog.NewTextHandler(log, nil))
	var links [2][]*faultnet.Link
	for i, url := range []*string{&config.NATSURL, &config.NATSPublisherURL} {
		links[i] = []*faultnet.Link{faultnet.NewLink(t, server.ConnectedAddr()), faultnet.NewLink(t, server.ConnectedAddr())}
		*url = links[i][0].URL() + "," + links[i][1].URL()
	}
	n := clustertest.StartReady(t, config)
	events := clustertest.Subscribe(t, server, key)
	broker := clustertest.Inside(n).Broker
	defer hold(linkOf(broker.Service, links[0]), linkOf(broker.Publisher, links[1]))()
	revision, err := clustertest.ClientOn(t, server).Put(wait.Bounded(t), key, nil)
	if err != nil || !events.Hears(wait.Bounded(t), revision) {
		t.Fatalf("Put returned %d, %v; want success, followed by its event", revision, err)
	}
	if lines := log.Lines("reconnecting to another one"); len(lines) == 0 {
		t.Error("the node waited for a slower timeout instead of leaving the silent server")
	}
}

// TestAllDisksStall: no node can do better than another, so all stay ready and serve reads,
// although each reports its disk.
func TestAllDisksStall(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	written := c.write()
	var put sync.WaitGroup
	defer put.Wait()
	for _, n := range c.Nodes {
		if _, err := n.Get(wait.Bounded(t), key, node.Stale(written)); err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range c.Nodes {
		defer hangDisk(n)()
	}
	put.Go(func() { _, _ = c.leader.Put(wait.Bounded(t), "other", nil) }) // it only has to reach the disks
	for _, n := range c.Nodes {
		wait.Eventually(t, n.ID()+" reports its disk", func() bool { return strings.Contains(n.Status().Problem, "disk") })
	}
	for _, n := range c.Nodes {
		wait.Eventually(t, n.ID()+" is ready and serves a read", func() bool {
			return clustertest.Do(t, http.MethodGet, n.HTTPURL()+"/readyz", "").Code == http.StatusOK &&
				clustertest.Do(t, http.MethodGet, n.HTTPURL()+"/v1/kv/"+key, "").Code == http.StatusOK
		})
	}
}

// TestSingleNodeReportsItsDisk: a single node has no successor, so it reports that its disk hangs,
// and stays ready for reads.
func TestSingleNodeReportsItsDisk(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	resume := sync.OnceFunc(hangDisk(n))
	defer resume()
	result := make(chan error, 1)
	go func() {
		_, err := n.Put(t.Context(), "k", nil)
		result <- err
	}()
	wait.Eventually(t, "the status and the metrics report the disk", func() bool {
		return strings.Contains(n.Status().Problem, "disk") && clustertest.Metric(t, n, `watchcast_log_write_pending_seconds\S*`) > 1
	})
	if response, body := clustertest.Fetch(t, http.MethodGet, n.HTTPURL()+"/readyz"); response.StatusCode != http.StatusOK {
		t.Errorf("/readyz returned %s: %s; want 200", response.Status, body)
	}
	resume()
	if err := wait.Within(t, "the put", func() error { return <-result }); err != nil {
		t.Errorf("Put after the disk has resumed: %v", err)
	}
	wait.Eventually(t, "the node is healthy again", func() bool { return n.Status().Problem == "" })
}

// TestMembersListTheProblem: the leader knows which member is unhealthy, and why.
func TestMembersListTheProblem(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	defer hangDisk(c.follower)()
	c.write()
	wait.Eventually(t, "the leader lists the follower's disk", func() bool {
		return slices.ContainsFunc(clustertest.AwaitLeader(t, c.Nodes).Members(), func(m node.Member) bool {
			return m.ID == c.follower.ID() && strings.Contains(m.Problem, "disk")
		})
	})
	wait.Eventually(t, "the follower's metrics report it as stale", func() bool {
		return clustertest.Metric(t, c.follower, `watchcast_stale\S*`) == 1
	})
}

// TestRequestsLeaveABrokenNode: a node that has lost the leader rejects HTTP writes instead of
// waiting for one, because it knows that another node is serving. Stale reads still work.
func TestRequestsLeaveABrokenNode(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	if _, err := c.follower.Get(wait.Bounded(t), key, node.Stale(c.write())); err != nil {
		t.Fatal(err)
	}
	defer hold(c.RaftPath(c.leader, c.follower))()
	url := c.follower.HTTPURL() + "/v1/kv/" + key
	wait.Eventually(t, "a put is sent to another node", func() bool {
		r := clustertest.Do(t, http.MethodPut, url, "v")
		return r.Code == http.StatusServiceUnavailable && strings.Contains(r.Body, "use another node")
	})
	if r := clustertest.Do(t, http.MethodGet, url+"?stale", ""); r.Code != http.StatusOK {
		t.Errorf("a stale read returned %d %s; want 200", r.Code, r.Body)
	}
}

// TestClientsMoveWhileOnlyTheLeaderServes: a node that has lost the leader sends its NATS clients
// away, even if the only peer that it reaches is unhealthy too, because the leader's Raft port is
// blocked. It does not keep rejecting those that return.
func TestClientsMoveWhileOnlyTheLeaderServes(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	plain := plainClient(c, c.follower)
	plain.name = "the plain NATS client"
	c.await([]client{plain}, "is current", isCurrent)
	leader, other := c.leader, c.other
	defer hold(c.RaftPath(leader, c.follower), c.inbound(leader))()
	wait.Eventually(t, "the other follower is cut off, or has a new leader", func() bool {
		return clustertest.Inside(other).Unready() != "" || other.Leader() != leader.ID()
	})
	defer hold(c.RoutePath(leader, c.follower))()
	c.await([]client{plain}, "is current again", isCurrent)
	wait.Eventually(t, "the follower lets returning clients stay", func() bool { return !clustertest.Inside(c.follower).Verdict().MoveNATSClients })
}

// TestDistantNodesNameTheSetting: nodes that are too far apart for the election timeout log the
// flag to raise.
func TestDistantNodesNameTheSetting(t *testing.T) {
	t.Parallel()
	const timeout = 500 * time.Millisecond
	c := startCluster(t, func(c *node.Config) { c.ElectionTimeout = timeout })
	c.Apart(c.follower).Each(func(k *faultnet.Link) { k.Delay(timeout*3/10, timeout*3/10) })
	wait.Eventually(t, "the log mentions the flag and the round trip", func() bool {
		lines := c.logs[c.follower.ID()].Lines("--election-timeout on every node")
		return len(lines) > 0 && strings.Contains(lines[0], "round_trip=")
	})
}
