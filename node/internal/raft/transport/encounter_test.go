package transport

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// process returns a node of a cluster with these voters. A * after them means that it has a leader,
// and no voters mean that the standing is unknown.
func process(id, cluster, voters string, restores int) Process {
	p := Process{Identity: datadir.Identity{Node: id, Cluster: cluster}}
	if ids, led := strings.CutSuffix(voters, "*"); ids != "" {
		p.Standing = &Standing{Voters: strings.Fields(ids), Restores: restores, HasLeader: led}
	}
	return p
}

// TestWhichClusterStops is the table of decisions in ADR 12, with the cases that resemble each
// rule.
func TestWhichClusterStops(t *testing.T) {
	t.Parallel()
	const three, five = "n1 n2 n3", "n1 n2 n3 n4 n5"
	empty, single, old := process("n1", "", "", 0), process("n1", "B", "n1*", 0), process("n2", "A", three, 0)
	beacon := process("", "B", "", 0)
	ledFor := func(tenure time.Duration, id, cluster, voters string, restores int) Process {
		p := process(id, cluster, voters, restores)
		p.Standing.Tenure = tenure
		return p
	}
	restored := ledFor(time.Minute, "n1", "B", "n1*", 1)
	for _, c := range []struct {
		name       string
		self, peer Process
		contact    Contact
		nonvoters  string
		heard      string
		foreign    string // members that were seen in cluster B
		want       verdict
	}{
		{name: "a member", self: old, peer: process("n3", "A", three, 5), contact: dialedPeer, want: keepRunning},
		{name: "an empty peer", self: old, peer: empty, contact: QueriedPeer, want: keepRunning},

		{name: "empty, and dialed", self: empty, peer: old, contact: dialedByPeer, want: doNotBootstrap},
		{name: "empty, and dialed by a node without a standing", self: empty, peer: process("n2", "A", "", 0), contact: dialedByPeer, want: doNotBootstrap},
		{name: "empty, and queried by a non-voter", self: empty, peer: process("n2", "A", "n1", 0), contact: QueriedByPeer, want: doNotBootstrap},
		{name: "empty, and querying", self: empty, peer: old, contact: QueriedPeer, want: keepRunning},

		{name: "one of three", self: single, peer: old, contact: dialedByPeer, want: stopOutnumbered},
		{name: "one of two", self: single, peer: process("n2", "A", "n1 n2", 0), contact: QueriedByPeer, want: stopOutnumbered},
		{name: "two of five", self: process("n1", "B", "n1 n2*", 0), peer: process("n3", "A", five, 0), contact: dialedByPeer, want: stopOutnumbered},
		{name: "two of three", self: process("n1", "B", "n1 n2*", 0), peer: process("n3", "A", three, 0), contact: dialedByPeer, want: keepRunning},
		{name: "one voter with non-voters, of three", self: single, nonvoters: "n4 n5", peer: old, contact: dialedByPeer, want: stopOutnumbered},
		{name: "the only voter there", self: single, peer: process("n2", "A", "n1", 0), contact: QueriedByPeer, want: keepRunning},
		{name: "no voter there", self: single, peer: process("n2", "A", "n2 n3 n4*", 0), contact: dialedByPeer, want: keepRunning},
		{name: "a leftover backup", self: process("n1", "B", "n1*", 1), peer: process("n2", "A", three, 1), contact: dialedByPeer, want: stopOutnumbered},
		{name: "a recovery that has one node so far", self: process("n1", "B", "n1*", 1), peer: old, contact: dialedByPeer, want: keepRunning},
		{name: "loading a backup", self: process("n1", "B", "n1*", -1), peer: old, contact: dialedByPeer, want: keepRunning},
		{name: "finding a node that is loading a backup", self: process("n2", "A", "n1 n2", 0), peer: process("n1", "B", "n1 n3*", -1), contact: dialedPeer, want: keepRunning},
		{name: "a caller without a standing", self: single, peer: process("n2", "A", "", 0), contact: dialedByPeer, want: keepRunning},
		{name: "the majority, which finds a minority", self: process("n2", "A", "n1 n2", 0), peer: single, contact: dialedPeer, want: keepRunning},

		{name: "recovered", self: old, peer: process("n1", "B", three+"*", 1), contact: dialedPeer, want: stopReplaced},
		{name: "recovered, seen by a non-voter", self: process("n4", "A", three, 0), nonvoters: "n4", peer: process("n1", "B", "n1 n5*", 1), contact: QueriedPeer, want: stopReplaced},
		{name: "recovered, and electing", self: old, peer: process("n1", "B", three, 1), contact: QueriedPeer, want: askAgain},
		{name: "restored, without a leader", self: old, peer: process("n1", "B", three, 1), contact: dialedPeer, want: noteForeign},
		{name: "a single restored node", self: old, peer: process("n1", "B", "n1*", 1), contact: dialedPeer, want: noteForeign},
		{name: "as many restores", self: process("n2", "A", three, 1), peer: process("n1", "B", three+"*", 1), contact: dialedPeer, want: noteForeign},
		{name: "a restored cluster that dials", self: old, peer: process("n1", "B", three+"*", 1), contact: dialedByPeer, want: noteForeign},
		{name: "a restored cluster with other IDs", self: old, peer: process("x1", "B", "x1 x2*", 1), contact: dialedPeer, want: keepRunning},
		{name: "a restored cluster with a running member's ID", self: old, heard: "n1", peer: process("n1", "B", three+"*", 1), contact: dialedPeer, want: noteForeign},
		{name: "recovered, and dialed by lost nodes", self: process("n1", "A", three, 1), foreign: "n3", peer: process("n2", "B", three+"*", 0), contact: dialedByPeer, want: keepRunning},

		{name: "no quorum is left", self: old, foreign: "n3", peer: process("n1", "B", three, 0), contact: dialedPeer, want: stopDeserted},
		{name: "an unknown count is not zero", self: process("n2", "A", three, 1), foreign: "n3", peer: process("n1", "B", "", 0), contact: dialedByPeer, want: stopDeserted},
		{name: "a quorum was heard", self: old, foreign: "n3", heard: "n3", peer: process("n1", "B", three, 0), contact: dialedPeer, want: noteForeign},
		{name: "a leader is known", self: process("n2", "A", three+"*", 0), foreign: "n3", peer: process("n1", "B", three, 0), contact: dialedPeer, want: noteForeign},
		{name: "only a non-voter is foreign", self: old, nonvoters: "n4", foreign: "n3", peer: process("n4", "B", three, 0), contact: dialedPeer, want: noteForeign},
		{name: "a non-voter whose voter has started over", self: process("n2", "A", "n1", 0), nonvoters: "n2", peer: single, contact: QueriedPeer, want: keepRunning},
		{name: "a restored node with routes, which led first", self: old, peer: restored, contact: dialedPeer, want: stopDeserted},
		{name: "a restored node with routes, which led later", self: ledFor(time.Hour, "n2", "A", three+"*", 0), peer: restored, contact: dialedPeer, want: noteForeign},
		{name: "a restored node with routes, seen at the start", self: old, peer: restored, contact: QueriedPeer, want: keepRunning},
		{name: "an unrelated cluster with the same IDs, which led first", self: old, peer: ledFor(time.Hour, "n1", "B", three+"*", 0), contact: dialedPeer, want: noteForeign},
		{name: "the beacon of a member's new cluster", self: old, foreign: "n1", peer: beacon, contact: earlierLeader, want: stopDeserted},
		{name: "the beacon of an unrelated cluster", self: old, peer: beacon, contact: earlierLeader, want: keepRunning},
		{name: "a beacon without a cluster", self: old, foreign: "n1", contact: earlierLeader, want: keepRunning},
	} {
		e := encounter{self: c.self, peer: c.peer, contact: c.contact, heard: strings.Fields(c.heard), foreign: make(map[string]string)}
		if c.self.Standing != nil {
			e.members = slices.Concat(c.self.Standing.Voters, strings.Fields(c.nonvoters))
		}
		for id := range strings.FieldsSeq(c.foreign) {
			e.foreign[id] = "B"
		}
		if got := e.decide(); got != c.want {
			t.Errorf("%s: the verdict is %d (%s); want %d", c.name, got, e.explain(got), c.want)
		}
	}
}

// TestRemedyNeedsQuorum: a member can be removed only if the others have a quorum.
func TestRemedyNeedsQuorum(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		voters, others  string
		remove, recover bool
	}{
		{"n1 n2 n3*", "", true, false},
		{"n1 n2 n3", "", true, true},
		{"", "", true, true},
		{"n1 n2", "", false, true},
		{"n1 n2 n3 n4", "n1 n4", false, true},
	} {
		text := process("n2", "A", c.voters, 0).Remedy("n1", strings.Fields(c.others)...)
		if strings.Contains(text, "watchcast remove n1 on n2") != c.remove || strings.Contains(text, "--stale on n2") != c.recover {
			t.Errorf("with the voters %q, the remedy is %q; want remove = %v and recover = %v", c.voters, text, c.remove, c.recover)
		}
	}
}

// TestHandshakeOfManyVotersFits: peers reject a larger handshake, so it omits the standing instead.
func TestHandshakeOfManyVotersFits(t *testing.T) {
	t.Parallel()
	var wire bytes.Buffer
	if err := (handshake{Process: process("n1", "A", strings.Repeat("a-long-node-id ", 300), 0)}).send(&wire); err != nil {
		t.Fatal(err)
	}
	var got handshake
	if err := got.receive(&wire); err != nil || got.Node != "n1" || got.Standing != nil {
		t.Errorf("received %+v, %v; want n1 without a standing", got, err)
	}
}
