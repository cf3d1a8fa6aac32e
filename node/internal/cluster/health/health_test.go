package health

import (
	"strings"
	"testing"
	"time"
)

const (
	electionTimeout = 250 * time.Millisecond
	tick            = 200 * time.Millisecond
)

// scene is what node n1 of three observes. It starts healthy, with n2 as the leader.
type scene struct {
	Facts
	n2, n3   Peer
	unrouted map[string]bool
	stored   map[string]bool // the followers that have the write in progress
	monitor  *Monitor
	now      time.Time
}

func newScene(leader string) *scene {
	s := &scene{monitor: NewMonitor("n1", electionTimeout), now: time.Now(), unrouted: make(map[string]bool)}
	s.Facts = Facts{Active: true, Leader: leader, Voters: 3, RoutedQuorum: true, RouteTo: func(id string) bool { return !s.unrouted[id] }}
	s.StoredBy = func(id string) bool { return s.stored[id] }
	well := Report{Leader: leader, Serving: true, CanLead: true, FastDisk: true, FastQuorum: true}
	s.n2, s.n3 = Peer{ID: "n2", Voter: true, Report: well}, Peer{ID: "n3", Voter: true, Report: well}
	s.run(5*time.Second, nil)
	return s
}

// run judges the scene once per tick for d, after calling step, and returns all verdicts.
func (s *scene) run(d time.Duration, step func()) (verdicts []Verdict) {
	for end := s.now.Add(d); s.now.Before(end); {
		s.now = s.now.Add(tick)
		if step != nil {
			step()
		}
		verdicts = append(verdicts, s.monitor.Judge(s.now, s.Facts, []Peer{s.n2, s.n3}))
	}
	return verdicts
}

// actions lists what a verdict makes the node do.
func actions(v Verdict) string {
	var all []string
	for _, a := range []struct {
		name string
		on   bool
	}{
		{"stale", v.Stale}, {"watches", v.MoveWatches}, {"nats", v.MoveNATSClients}, {"reject", v.RejectRequests},
		{"stranded", v.Stranded}, {"resign", v.Resign}, {"transfer to " + v.Successor, v.Successor != ""},
	} {
		if a.on {
			all = append(all, a.name)
		}
	}
	return strings.Join(all, ", ")
}

// TestVerdicts: a node does nothing about a brief fault, and steps aside for a lasting one only if
// a peer can do better. It decides early enough to leave half of the five seconds for an election
// and for clients to move.
func TestVerdicts(t *testing.T) {
	t.Parallel()
	hang := func(s *scene) { s.Writing += tick; s.stored = map[string]bool{"n2": true, "n3": true} }
	blockPort := func(s *scene) { s.Leader, s.n2.Report, s.n3.Serving, s.n3.CutOff = "", Report{}, false, true }
	for _, c := range []struct {
		name, leader     string
		step             func(*scene) // before each tick
		problem, actions string
	}{
		{"the leader's disk hangs", "n1", hang, "disk", "resign"},
		{"all disks are slow", "n1", func(s *scene) { hang(s); s.n2.FastDisk, s.n3.FastDisk = false, false }, "disk", ""},
		{"two disks are slow", "n1", func(s *scene) { hang(s); s.n2.FastDisk = false }, "disk", ""},
		{"the followers are still receiving a large write", "n1", func(s *scene) { s.Writing += tick }, "disk", ""},
		{"one follower is a non-voter", "n1", func(s *scene) { hang(s); s.n3.Voter, s.Voters = false, 2 }, "disk", ""},
		{"the followers send no report", "n1", func(s *scene) { hang(s); s.n2.Report, s.n3.Report = Report{}, Report{} }, "disk", ""},
		{"a follower's disk hangs", "n2", func(s *scene) { s.Writing += tick; s.n2.Revision++ }, "disk", "stale, watches"},
		{"replication stalls", "n2", func(s *scene) { s.Published++ }, "behind", "stale, watches"},
		{"a busy follower stays one tick behind", "n2", func(s *scene) { s.Revision = s.Published; s.Published += 1000 }, "", ""},
		{"the link to the leader is down", "n2", func(s *scene) {
			s.Leader, s.unrouted["n2"], s.n2 = "", true, Peer{ID: "n2", Voter: true}
		}, "n2 is the leader", "stale, watches, nats, reject"},
		{"that link is down, and the leader's Raft port is blocked", "n2", func(s *scene) {
			blockPort(s)
			s.unrouted["n2"] = true
		}, NoLeader, "stale, stranded"},
		{"only Raft is down, and the leader's Raft port is blocked", "n2", blockPort, NoLeader, "stale"},
		{"a peer cannot reach this former leader", "n1", func(s *scene) { blockPort(s); s.unrouted["n1"] = true }, NoLeader, "stale"},
		{"only Raft is down", "n2", func(s *scene) { s.Leader = "" }, "Raft ports", "stale, watches, reject"},
		{"this node is slow to store its vote in a leadership transfer", "n2", func(s *scene) {
			s.Leader, s.SlowVotes = "", true
		}, "the disk of n1", "stale, watches, reject"},
		{"only Raft is down, and a peer is slow to vote", "n2", func(s *scene) {
			s.Leader, s.n3.SlowVotes = "", true
		}, "Raft ports", "stale, watches, reject"},
		{"only the route is down", "n2", func(s *scene) { s.unrouted["n2"] = true }, "no route", "nats"},
		{"no node has a route to the leader", "n2", func(s *scene) { s.unrouted["n2"], s.n2.Serving, s.n3.Serving = true, false, false }, "no route", ""},
		{"there is no quorum", "n2", func(s *scene) { s.Leader, s.n2.Report, s.n3.Report = "", Report{}, Report{} }, NoLeader, "stale"},
		{"the nodes are too far apart", "n2", func(s *scene) {
			s.Leader, s.n2.Report, s.n3.Report, s.n2.Distant = "", Report{}, Report{}, true
		}, "--election-timeout", "stale"},
		{"the leader has no routes", "n1", func(s *scene) {
			s.unrouted["n1"], s.n2.Serving, s.n3.Serving, s.n2.CanLead = true, false, false, false
		}, "no route", "transfer to n3"},
		{"no node has routes", "n1", func(s *scene) { s.unrouted["n1"], s.n2.Report, s.n3.Report = true, Report{}, Report{} }, "no route", ""},
		{"external NATS rejects the leader", "n1", func(s *scene) { s.NATS = "rejected" }, "rejected", "transfer to n2"},
		{"the leader's events reach nobody", "n1", func(s *scene) { s.Unpublished = "unheard" }, "unheard", ""},
		{"the leader does not respond", "n2", func(s *scene) { s.n2.Report = Report{}; s.n2.Unanswered += tick }, "does not respond", "reject"},
		{"one follower cannot reach the leader", "n1", func(s *scene) { s.n2.CutOff = true }, "", ""},
	} {
		s := newScene(c.leader)
		verdicts := s.run(2*time.Second, func() { c.step(s) })
		for _, early := range verdicts[:ElectionTime/tick] {
			if early.Problem != "" || actions(early) != "" {
				t.Errorf("%s: within the first second, problem = %q and actions = %q; want none", c.name, early.Problem, actions(early))
			}
		}
		v := verdicts[len(verdicts)-1]
		if !strings.Contains(v.Problem, c.problem) || (v.Problem == "") != (c.problem == "") || actions(v) != c.actions {
			t.Errorf("%s: problem = %q and actions = %q; want %q and %q", c.name, v.Problem, actions(v), c.problem, c.actions)
		}
	}
}

// TestSlowDiskStaysStale: a follower with a slow disk catches up after each write. It must not
// count as fresh in between, and becomes fresh only after a check that started once the fault was
// over.
func TestSlowDiskStaysStale(t *testing.T) {
	t.Parallel()
	s := newScene("n2")
	verdicts := s.run(time.Minute, func() {
		s.Published++
		s.Writing += tick
		if s.Writing > 2*time.Second {
			s.LastWrite, s.Writing, s.Revision = s.Writing, 0, s.Published
		}
	})
	for i, v := range verdicts[2*time.Second/tick:] {
		if !v.Stale || v.Unverified || !v.Disk || v.CanLead {
			t.Fatalf("verdict %d = %+v; want the node to stay stale because of its disk", i, v)
		}
	}
	s.Writing, s.Revision = 0, s.Published
	if v := s.run(5*time.Second, nil); !v[len(v)-1].Stale || !v[len(v)-1].Unverified {
		t.Fatalf("after the fault, the verdict is %+v; want stale and unverified", v[len(v)-1])
	}
	s.Confirmed = s.now
	if v := s.run(tick, nil)[0]; v.Stale || !v.Serving {
		t.Errorf("after the check, the verdict is %+v; want fresh and serving", v)
	}
}

// TestOldSlowWriteDoesNotDisqualify: an idle node whose last write was slow can still become the
// leader. Its clients may be unable to write until it does.
func TestOldSlowWriteDoesNotDisqualify(t *testing.T) {
	t.Parallel()
	s := newScene("n2")
	s.LastWrite = time.Minute
	if v := s.run(tick, nil)[0]; !v.CanLead {
		t.Errorf("verdict = %+v; want CanLead", v)
	}
}

// TestWithdrawnRevisionIsNotAwaited: a leader announces a restore, and is deposed before it is
// committed. The follower must not wait for that revision.
func TestWithdrawnRevisionIsNotAwaited(t *testing.T) {
	t.Parallel()
	s := newScene("n2")
	s.Published, s.n2.Revision = 500, 500
	s.run(time.Second, nil)
	s.Leader, s.Published = "n3", 0
	for _, v := range s.run(time.Minute, nil) {
		if v.Stale {
			t.Fatalf("verdict = %+v; want a fresh node", v)
		}
	}
}

// TestNATSRestartCausesNoTransfer: a peer that reconnects to external NATS just before the leader
// does is no better.
func TestNATSRestartCausesNoTransfer(t *testing.T) {
	t.Parallel()
	s := newScene("n1")
	s.NATS, s.n2.CanLead, s.n3.CanLead = "no connection", false, false
	s.run(time.Minute, nil)
	s.n2.CanLead = true
	for _, v := range s.run(time.Second, nil) {
		if v.Successor != "" {
			t.Fatalf("successor = %q; want none", v.Successor)
		}
	}
}

// TestHungLeaderWithALostLink: the leader reaches only n2, so it resigns if n2 reports that it has
// a quorum without the leader. If n3 is down instead, nobody could take over, and the leader keeps
// serving reads.
func TestHungLeaderWithALostLink(t *testing.T) {
	t.Parallel()
	for _, reachesN3 := range []bool{true, false} {
		s := newScene("n1")
		s.n3.Report, s.n2.FastQuorum, s.stored = Report{}, reachesN3, map[string]bool{"n2": true}
		verdicts := s.run(time.Minute, func() { s.Writing += tick })
		for i, v := range verdicts {
			at := time.Duration(i+1) * tick
			if early, late := at <= minTolerance+calmInterval, at >= 3*time.Second; v.Resign && (early || !reachesN3) || !v.Resign && late && reachesN3 {
				t.Fatalf("with n2 reaching n3 = %v, the verdict after %v has the wrong Resign = %v", reachesN3, at, v.Resign)
			}
		}
	}
}

// TestFastQuorumExcludesTheLeader: a follower vouches only for a quorum that could elect another
// leader.
func TestFastQuorumExcludesTheLeader(t *testing.T) {
	t.Parallel()
	s := newScene("n2")
	if v := s.run(tick, nil)[0]; !v.FastQuorum {
		t.Errorf("with n3 healthy, the verdict is %+v; want FastQuorum", v)
	}
	s.n3.FastDisk = false
	if v := s.run(tick, nil)[0]; v.FastQuorum {
		t.Errorf("with only the leader's disk fast, the verdict is %+v; want no FastQuorum", v)
	}
}

// TestWithdrawsForItsDiskOnlyIfAnotherNodeServes: the node reports its disk in either case.
func TestWithdrawsForItsDiskOnlyIfAnotherNodeServes(t *testing.T) {
	t.Parallel()
	for _, serving := range []bool{true, false} {
		s := newScene("n2")
		s.n2.Serving, s.n3.Serving, s.Writing = false, serving, time.Minute
		if v := s.run(tick, nil)[0]; !v.Disk || v.Withdraw != serving {
			t.Errorf("with another node serving = %v, verdict = %+v; want a disk fault, and Withdraw only if another node serves", serving, v)
		}
	}
}

// TestUnfitNodePassesLeadershipOn: its fault has already lasted, so the tolerance does not start
// again.
func TestUnfitNodePassesLeadershipOn(t *testing.T) {
	t.Parallel()
	s := newScene("n2")
	s.NATS = "no connection"
	if v := s.run(time.Minute, nil); v[len(v)-1].Successor != "" {
		t.Errorf("as a follower, the verdict is %+v; want no successor", v[len(v)-1])
	}
	s.Leader, s.n2.Report = "n1", Report{}
	if v := s.run(tick, nil)[0]; v.Successor != "n3" {
		t.Errorf("as the leader, the verdict is %+v; want n3 as the successor", v)
	}
}

// TestStrandedWithoutReports: a node that reaches no Raft port sends its NATS clients away only if
// they may be missing a leader.
func TestStrandedWithoutReports(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*scene)
		want   bool
	}{
		"the route to the leader is down":     {func(*scene) {}, true},
		"a new leader serves over its route":  {func(s *scene) { s.Beacons = true }, false},
		"every route works":                   {func(s *scene) { clear(s.unrouted) }, false},
		"an overloaded peer is slow to elect": {func(s *scene) { s.n3.Unanswered = 10 * time.Second }, false},
	} {
		s := newScene("n2")
		s.Leader, s.unrouted["n2"] = "", true
		s.n2, s.n3 = Peer{ID: "n2", Voter: true, Unanswered: time.Minute}, Peer{ID: "n3", Voter: true, Unanswered: time.Minute}
		c.change(s)
		verdicts := s.run(5*time.Second, nil)
		if got := verdicts[len(verdicts)-1].Stranded; got != c.want {
			t.Errorf("%s: Stranded is %v, want %v", name, got, c.want)
		}
	}
}
