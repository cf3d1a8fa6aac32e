package node

import (
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/raftstore"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// wantAddresses waits until all nodes have the members with the configured addresses and with their
// current data directories. It also checks that the exported addresses do not have the directory.
func wantAddresses(t *testing.T, nodes ...*Node) {
	t.Helper()
	for _, n := range nodes {
		for _, m := range nodes {
			want := transport.MemberAddress(m.config.Raft, m.members.Identity.Get().Directory)
			eventually(t, n.ID()+" has "+m.ID()+" at "+string(want), func() bool { return n.members.AddressOf(m.ID()) == want })
		}
		for _, m := range n.Members() {
			if strings.Contains(m.Raft, "/") || !transport.Dialable(m.Raft) {
				t.Errorf("%s tells people that %s is at %s", n.ID(), m.ID, m.Raft)
			}
		}
	}
}

// TestAllAddressesChanged: all nodes of a cluster restart with other addresses, which they get with
// Peers. The cluster continues, and stores the new addresses.
func TestAllAddressesChanged(t *testing.T) {
	t.Parallel()
	nodes := clusterOf(t, 3)
	revision := put(t, leaderAmong(t, nodes), "k", "v")
	wantAddresses(t, nodes...)
	peers := make(map[string]string)
	for _, n := range nodes {
		stop(t, n)
		peers[n.ID()] = freeport.Address(t)
	}
	for i, n := range nodes {
		config := n.config
		config.Raft, config.Peers = peers[n.ID()], peers
		nodes[i] = start(t, config)
	}
	wantValue(t, leaderAmong(t, nodes), "k", "v", revision)
	wantAddresses(t, nodes...)
}

// bootstrapOld creates a data directory as version 704ce69 does when it founds a cluster: the addresses
// in Raft's configuration have no data directory.
func bootstrapOld(t *testing.T, c Config) {
	t.Helper()
	if c.ID == "" {
		c.ID = DefaultID
	}
	members := raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(c.ID), Address: raft.ServerAddress(c.ID)}}}
	if len(c.Peers) > 0 {
		members.Servers = nil
	}
	for _, id := range c.peerIDs() {
		members.Servers = append(members.Servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(c.Peers[id])})
	}
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(c.ID)
	_, transport := raft.NewInmemTransport("")
	withRaftLog(t, c, func(dir *datadir.Dir, log *wal.WAL) error {
		err := raft.BootstrapCluster(conf, log, log, raft.NewDiscardSnapshotStore(), transport, members)
		snapshots := os.MkdirAll(dir.Snapshots(), 0o750)
		identity, _ := json.Marshal(datadir.Identity{Node: c.ID, Directory: uuid.NewString()})
		return errors.Join(err, snapshots, os.WriteFile(dir.Identity(), identity, 0o640))
	})
}

// withRaftLog calls f with the data directory and the Raft log of a node that does not run.
func withRaftLog(t *testing.T, c Config, f func(*datadir.Dir, *wal.WAL) error) {
	t.Helper()
	dir, err := datadir.Open(c.DataDir)
	if err != nil {
		t.Fatal(err)
	}
	log, err := raftstore.OpenLog(dir.Raft(), hclog.NewNullLogger(), func(error) {})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(f(dir, log), log.Close(), dir.Close()); err != nil {
		t.Fatal(err)
	}
}

// TestMembersOfAnOlderVersion: members that version 704ce69 has added keep their votes. Once all nodes
// run this version, the leader adds their data directories to their addresses. That causes no election.
func TestMembersOfAnOlderVersion(t *testing.T) {
	t.Parallel()
	configs := foundersOf(t, 3)
	var nodes []*Node
	for i, c := range configs {
		bootstrapOld(t, c)
		if i < 2 {
			nodes = append(nodes, start(t, c))
		}
	}
	leader := leaderAmong(t, nodes)
	revision := put(t, leader, "k", "v")
	if wrong := leader.members.WrongAddresses(bounded(t)); len(wrong) > 0 {
		t.Errorf("the leader would change the addresses %v, although the data directory of one member is unknown", wrong)
	}
	nodes = append(nodes, start(t, configs[2]))
	wantAddresses(t, nodes...)
	wantValue(t, leaderAmong(t, nodes), "k", "v", revision)
}

// TestOldDiskOfAReplacedNode: a node was removed, and has joined again with a new data directory. If it
// is started with the old directory, it says so, and has no vote.
func TestOldDiskOfAReplacedNode(t *testing.T) {
	t.Parallel()
	log := &logged{}
	nodes := clusterOf(t, 3, withHTTP, func(c *Config) { c.Logger = slog.New(slog.NewTextHandler(log, nil)) })
	leader, others := split(t, nodes)
	replaced, other := others[0], others[1]
	put(t, leader, "k", "old")
	stop(t, replaced)
	if err := leader.Remove(bounded(t), replaced.ID()); err != nil {
		t.Fatal(err)
	}
	config := replaced.config
	config.DataDir, config.Peers, config.Join = t.TempDir(), nil, leader.HTTPURL()
	anew := join(t, config)
	awaitMember(t, leader, anew.ID(), true)
	revision := put(t, leader, "k", "new")
	stop(t, anew)
	soon := replaced.config
	soon.ElectionTimeout = 500 * time.Millisecond // it asks the others after twice this time without a leader
	misplaced := start(t, soon)
	eventually(t, "it says that it has the wrong directory", func() bool { return strings.Contains(misplaced.unready(), "joined with the data directory") })
	stop(t, misplaced)
	stop(t, other)
	stop(t, leader)

	for _, n := range []*Node{replaced, leader, anew} {
		simulated(&n.config)
	}
	old := start(t, replaced.config)
	leader = start(t, leader.config)
	from := impersonate(t, anew)
	from.handOver(leader)
	eventually(t, "the old disk is refused", func() bool { return len(log.lines("runs on another data directory")) > 0 })
	if leader.Leader() != "" || old.Leader() != "" {
		t.Errorf("%q leads with the old disk's vote", leader.Leader())
	}
	stop(t, old)
	from.depose(leader, 0) // as a candidate it would ask again only after an election timeout
	wantValue(t, leaderAmong(t, []*Node{leader, start(t, anew.config)}), "k", "new", revision)
}

// TestIdentityFromTheLog: the identity file is lost, and the node restores it from the Raft log. The
// member keeps its vote.
func TestIdentityFromTheLog(t *testing.T) {
	t.Parallel()
	nodes := clusterOf(t, 3)
	leader, others := split(t, nodes)
	revision := put(t, leader, "k", "v")
	was := others[0].members.Identity.Get()
	stop(t, others[0])
	stop(t, others[1])
	if err := os.Remove(filepath.Join(others[0].config.DataDir, "identity")); err != nil {
		t.Fatal(err)
	}
	if _, err := datadir.OpenIdentityFile(others[0].dir.Identity(), others[0].ID()); err != nil { // as in a start that failed later
		t.Fatal(err)
	}
	again := start(t, others[0].config)
	if now := again.members.Identity.Get(); now.Directory != was.Directory {
		t.Errorf("its directory is %s; it was %s", now.Directory, was.Directory)
	}
	wantValue(t, leaderAmong(t, []*Node{leader, again}), "k", "v", revision)
}

// TestNonvoterLosesItsDisk: a non-voter that lost its disk joins again by itself with an empty data
// directory. That is safe because it has never voted.
func TestNonvoterLosesItsDisk(t *testing.T) {
	t.Parallel()
	leader, _, config := takenIn(t)
	config.DataDir = t.TempDir()
	n := join(t, config)
	revision := put(t, leader, "k", "again")
	if _, err := n.Get(bounded(t), "k", Stale(revision)); err != nil {
		t.Fatal(err)
	}
	wantAddresses(t, leader, n)
}

// TestOlderVersionDoesNotJoin: a node of version 704ce69 cannot dial members whose addresses have a
// data directory. It is refused with the reason.
func TestOlderVersionDoesNotJoin(t *testing.T) {
	t.Parallel()
	leader := founder(t)
	old := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"id":"n2","cluster":"","founded":false,"max_payload":1048576}`)
	}))
	t.Cleanup(old.Close)
	err := leader.AddNonvoter(bounded(t), "n2", old.Listener.Addr().String())
	errstest.OneLine(t, err, ErrBadMember, "n2", "older version")
	if members := leader.Members(); len(members) != 1 {
		t.Errorf("the members are %v", members)
	}
}
