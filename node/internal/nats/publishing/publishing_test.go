package publishing

import (
	"encoding/json"
	"log/slog"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/nats/broker"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// singleNode is a [Cluster] of one node.
type singleNode struct {
	id       string // the cluster ID; empty until the node learns it
	revision uint64
	foreign  string
	replaced int // calls of StopIfAbandoned
}

func (a *singleNode) Cluster() (fsm.Cluster, bool)    { return fsm.Cluster{ID: a.id}, a.id != "" }
func (a *singleNode) Revision() uint64                { return a.revision }
func (a *singleNode) MemberIDs() []string             { return []string{"n1"} }
func (a *singleNode) IsAlive(string, uint64) bool     { return true }
func (a *singleNode) NoteForeignBeacon(leader string) { a.foreign = leader }
func (a *singleNode) StopIfAbandoned(string) bool     { a.replaced++; return true }

func started(t *testing.T, c Cluster) *Publishing {
	t.Helper()
	var subjects protocol.Subjects
	if err := subjects.Check(); err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.NewTextHandler(t.Output(), nil))
	b, err := broker.Start(t.Context(), broker.Options{
		ID: "n1", Subjects: subjects, Logger: log, Failed: func(err error) { t.Error(err) },
		Embedded: broker.Embedded{Listen: "127.0.0.1:0", MaxPayload: 1 << 20, MaxClients: 10},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.Close)
	p := New(Options{Node: "n1", Subjects: subjects, Logger: log})
	if err := p.Start(b, c); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	return p
}

// TestBeacons: a beacon is ignored if it is from another cluster, or from an older term than an
// earlier beacon.
func TestBeacons(t *testing.T) {
	cluster := &singleNode{id: "own", revision: 7}
	p := started(t, cluster)
	receive := func(b protocol.Beacon) {
		t.Helper()
		data, err := json.Marshal(b)
		if err != nil {
			t.Fatal(err)
		}
		p.member.Receive(&natsgo.Msg{Subject: p.options.Subjects.Beacon(), Data: data})
	}
	before := datadir.Position{Cluster: "own", Term: 5, Revision: 7}
	p.Record.Note(before)
	for _, b := range []protocol.Beacon{
		{Cluster: "another", Term: before.Term + 1, Safe: before.Revision + 10},
		{Cluster: "own", Term: before.Term - 1, Safe: before.Revision + 10},
	} {
		receive(b)
		if got, _ := p.Record.Get(); got != before {
			t.Errorf("after beacon %+v the record is %+v; want %+v", b, got, before)
		}
	}
	p.member.Receive(&natsgo.Msg{Subject: p.options.Subjects.Beacon(), Data: []byte("garbage")})
	receive(protocol.Beacon{Cluster: "own", Term: before.Term, Safe: before.Revision + 1, Published: before.Revision + 2})
	if got, _ := p.Record.Get(); got.Revision != before.Revision+1 {
		t.Errorf("the record is %+v after a beacon with safe revision %d", got, before.Revision+1)
	}
	if got := p.PublishedRevision(); got != before.Revision+2 {
		t.Errorf("published revision is %d; want %d", got, before.Revision+2)
	}
	if cluster.replaced != 1 {
		t.Errorf("before it knew a leader, the node checked %d times whether its cluster was replaced; want once", cluster.replaced)
	}
	receive(protocol.Beacon{Cluster: "own", Term: before.Term, Age: 60_000})
	receive(protocol.Beacon{Cluster: "another", Term: 1, Age: 1000})
	if cluster.replaced != 1 {
		t.Error("a younger cluster counts as a replacement")
	}
	receive(protocol.Beacon{Cluster: "another", Term: 1, Age: 120_000})
	if cluster.replaced != 2 {
		t.Error("an older cluster does not count as a replacement")
	}
	cluster.id = ""
	receive(protocol.Beacon{Cluster: "another", Node: "n9", Term: 1})
	if cluster.foreign != "n9" {
		t.Errorf("a node without a cluster was notified of leader %q; want n9", cluster.foreign)
	}
}

// TestUnheard: a leader notices that it does not receive its own beacons, as happens when its two
// connections are in different NATS accounts. Its events may then reach no one.
func TestUnheard(t *testing.T) {
	t.Parallel()
	p := started(t, &singleNode{id: "own"})
	ring, err := fanout.NewRing(fanout.RingOptions{})
	if err != nil {
		t.Fatal(err)
	}
	want := func(when string, unheard bool) {
		t.Helper()
		if p.MissesOwnBeacons() != unheard {
			t.Errorf("%s: MissesOwnBeacons = %v, want the opposite", when, !unheard)
		}
	}
	silent := func() { p.heard.Store(new(time.Now().Add(-unheardTimeout - time.Second))) }
	want("a follower without a leader", false)
	silent()
	if _, err := p.NewTerm(1, ring, StartPosition{}); err != nil {
		t.Fatal(err)
	}
	want("a new leader", false)
	silent()
	want("a leader that has heard nothing for long", true)
	data, err := json.Marshal(protocol.Beacon{Cluster: "own", Node: "n1", Term: 1})
	if err != nil {
		t.Fatal(err)
	}
	p.member.Receive(&natsgo.Msg{Subject: p.options.Subjects.Beacon(), Data: data})
	want("after its beacon", false)
	silent()
	p.End()
	want("a follower whose leader is silent", false)
}

// TestFollowerRecordsAcknowledgements: a follower records what all members have received, without
// waiting for the leader's next beacon.
func TestFollowerRecordsAcknowledgements(t *testing.T) {
	p := started(t, &singleNode{id: "own", revision: 9})
	p.member.Acks.SetMembers([]string{"n1", "n2"})
	for _, c := range []struct {
		ack  protocol.Ack
		want uint64
	}{
		{protocol.Ack{Cluster: "own", Term: 5, Node: "n1", Seq: 1, Received: 8}, 0},
		{protocol.Ack{Cluster: "another", Term: 5, Node: "n2", Seq: 1, Received: 9}, 0},
		{protocol.Ack{Cluster: "own", Term: 5, Node: "n2", Seq: 1, Received: 7}, 7},
	} {
		data, err := json.Marshal(c.ack)
		if err != nil {
			t.Fatal(err)
		}
		p.member.Receive(&natsgo.Msg{Subject: p.options.Subjects.Ack(), Data: data})
		if got, _ := p.Record.Get(); got.Revision != c.want {
			t.Errorf("after %+v the record is %+v; want revision %d", c.ack, got, c.want)
		}
	}
}

// TestResolveStart: a leader starts publishing after the recorded position. Without a usable record
// it announces the whole state as lost.
func TestResolveStart(t *testing.T) {
	for _, c := range []struct {
		name     string
		revision uint64
		record   datadir.Position
		after    uint64
		lost     bool
	}{
		{"a new cluster", 0, datadir.Position{}, 0, false},
		{"recorded", 9, datadir.Position{Cluster: "own", Term: 1, Revision: 7}, 7, false},
		{"no record", 9, datadir.Position{}, 9, true},
		{"of another cluster", 9, datadir.Position{Cluster: "another", Term: 1, Revision: 7}, 9, true},
		{"beyond the state's revision", 9, datadir.Position{Cluster: "own", Term: 1, Revision: 10}, 9, true},
	} {
		file := filepath.Join(t.TempDir(), "published")
		written := New(Options{Record: file, Logger: slog.New(slog.DiscardHandler)})
		written.Record.Note(c.record)
		if err := written.Record.Sync(); err != nil {
			t.Fatal(err)
		}
		p := New(Options{Record: file, Logger: slog.New(slog.DiscardHandler)})
		p.cluster = &singleNode{id: "own", revision: c.revision}
		begin := p.ResolveStart()
		if begin.after != c.after || (begin.lost != nil) != c.lost {
			t.Errorf("%s: starts after %d, with a loss of %v; want %d, %t", c.name, begin.after, begin.lost, c.after, c.lost)
		}
	}
}

// TestLaterTermMayPublishLess: a leader may publish a restore that is never committed. Once there
// is another leader, a node must not wait for that revision.
func TestLaterTermMayPublishLess(t *testing.T) {
	p := started(t, &singleNode{id: "own"})
	p.Record.Note(datadir.Position{Cluster: "own", Term: 2, Revision: 500})
	for _, step := range []struct{ term, published, want uint64 }{{2, 500, 500}, {3, 24, 24}, {2, 501, 24}, {3, 23, 24}} {
		p.noteAnnounced(protocol.Beacon{Term: step.term, Published: step.published})
		if got := p.PublishedRevision(); got != step.want {
			t.Errorf("after revision %d in term %d, PublishedRevision() = %d; want %d", step.published, step.term, got, step.want)
		}
	}
}

// TestLastBeaconShowsNoActiveLeader: a beacon from before a node became leaderless may be the last
// one of a lost quorum, however recent it is. A later one counts until the next is overdue.
func TestLastBeaconShowsNoActiveLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Publishing
		p.heard.Store(new(time.Now()))
		time.Sleep(protocol.BeaconPeriod)
		leaderless := time.Now()
		before := p.LeaderActiveSince(leaderless)
		time.Sleep(time.Millisecond)
		p.heard.Store(new(time.Now()))
		after := p.LeaderActiveSince(leaderless)
		time.Sleep(2 * protocol.BeaconPeriod)
		if overdue := p.LeaderActiveSince(leaderless); before || !after || overdue {
			t.Errorf("active = %v with an earlier beacon, %v with a later one, and %v after a silence; want false, true, false", before, after, overdue)
		}
	})
}
