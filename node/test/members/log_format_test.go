package members_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/cluster/membership"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

const upgradeRemedy = "stop all nodes and then upgrade them all, or upgrade them one release at a time"

// supports makes a node lead in these log formats only. Zeros select this release's.
func supports(oldest, latest int) func(*node.Config) {
	return func(c *node.Config) {
		clustertest.Tuning(c).Formats = membership.Formats{Oldest: oldest, Latest: latest}
	}
}

// TestFormatFollowsTheMembers: a cluster has the newest log format that all members support, from
// its start and across restores. It gets the next one when the last member is upgraded, without an
// election, and no node can join while that happens.
func TestFormatFollowsTheMembers(t *testing.T) {
	t.Parallel()
	const latest, previous = fsm.LatestFormat, fsm.WindowFormat // the last format that rejects some writes
	ctx := wait.Bounded(t)
	nodes := clustertest.StartCluster(t, 3, supports(previous, latest), func(c *node.Config) {
		if c.ID == "n3" {
			supports(previous, previous)(c)
		}
	})
	leader, others := clustertest.Split(t, nodes)
	if leader == nodes[2] {
		if err := leader.Transfer(ctx, others[0].ID()); err != nil {
			t.Fatal(err)
		}
		leader = clustertest.AwaitLeader(t, nodes)
	}
	inside, term := clustertest.Inside(leader), leader.Status().Term
	wantFormat := func(when string, want int) {
		t.Helper()
		common, err := inside.Members.CommonFormat(ctx)
		if has := leader.Status().Format; has != want || common > want || err != nil {
			t.Fatalf("%s, the cluster has format %d, and the members support %d, %v; want %d", when, has, common, err, want)
		}
	}
	wantFormat("at the start", previous)
	_, err := leader.Put(ctx, "k", []byte("8080"), node.WithType(nats.TypeString))
	errstest.OneLine(t, err, fsm.ErrOldFormat, "once all members are upgraded")

	older, _ := clustertest.BackupOf(t, leader)
	newer, _ := clustertest.BackupOf(t, clustertest.StartReady(t, clustertest.SingleInMemory(t)))
	_, err = leader.Restore(ctx, bytes.NewReader(newer))
	errstest.OneLine(t, err, node.ErrOldMember, "until all members are upgraded")
	clustertest.RestoreInto(t, leader, older)
	wantFormat("after a restore", previous)

	clustertest.Stop(t, nodes[2])
	wantFormat("with the old member down", previous)

	// The closed gate holds back the leader's own attempts, so that the test can look at one.
	if err := inside.RestoreGate.Close(ctx); err != nil {
		t.Fatal(err)
	}
	nodes[2] = clustertest.Restart(t, nodes[2], supports(previous, latest))
	attempt, end := context.WithCancel(ctx)
	defer end()
	var joined error
	inside.Members.RaiseFormat(attempt, func(int) error {
		end()
		joined = leader.AddNonvoter(attempt, "n4", freeport.Address(t))
		return nil
	})
	inside.RestoreGate.Open()
	if !errors.Is(joined, node.ErrBusy) {
		t.Errorf("a join while the format is raised = %v, want ErrBusy", joined)
	}

	for _, n := range nodes {
		follow(t, n)("the latest format on "+n.ID(), func(m node.Membership) bool { return m.Format == latest })
	}
	if now := leader.Status().Term; now != term {
		t.Errorf("the term went from %d to %d", term, now)
	}
	clustertest.RestoreInto(t, leader, older)
	wantFormat("after restoring an older backup", latest)
	clustertest.RestoreInto(t, leader, newer)
}

// TestBootstrapFromOldBackupHasTheLatestFormat: the format does not come from the backup.
func TestBootstrapFromOldBackupHasTheLatestFormat(t *testing.T) {
	t.Parallel()
	backup, _ := clustertest.BackupOf(t, clustertest.StartSeed(t, supports(4, 4)))
	n := clustertest.StartSeed(t, func(c *node.Config) { c.FromBackup = clustertest.WriteTemp(t, "backup", backup) })
	if format := n.Status().Format; format != fsm.LatestFormat {
		t.Errorf("the cluster has format %d, want %d", format, fsm.LatestFormat)
	}
}

// laterFields holds what each release adds to the introduction of 0.1, as far as these tests need it.
// No release sends its version.
var laterFields = map[string]string{
	"0.1":  ``,
	"0.2":  `,"directory":"d"`,
	"0.3":  `,"directory":"d","format":2,"run":"r","serves":true`,
	"0.13": `,"directory":"d","format":4,"run":"r","serves":true,"checks_secret":false`,
	"0.19": `,"directory":"d","format":5,"run":"r","serves":true,"checks_secret":false`,
	"0.21": `,"directory":"d","format":7,"run":"r","serves":true,"checks_secret":false`,
	"0.22": `,"directory":"d","format":8,"run":"r","serves":true,"checks_secret":false`,
}

// fakeNode responds at a Raft address as a node of a release does. If cluster is empty, it belongs
// to none. format is that of its cluster.
func fakeNode(t *testing.T, address, id, release, cluster string, format int) *httptest.Server {
	t.Helper()
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/identity", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"id":%q,"cluster":%q,"founded":%t,"max_payload":1048576%s}`, id, cluster, cluster != "", laterFields[release])
	})
	mux.HandleFunc("GET /v1/members", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"leader":%q,"members":[{"id":%[1]q,"raft":%q,"voter":true}],"format":%d}`, id, address, format)
	})
	mux.HandleFunc("POST /v1/members", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "{}") })
	s := &httptest.Server{Config: &http.Server{Handler: mux}}
	wait.Eventually(t, address+" is free", func() bool {
		var err error
		s.Listener, err = net.Listen("tcp", address)
		return err == nil
	})
	s.Start()
	t.Cleanup(s.Close)
	return s
}

// oldCluster returns the configurations of three stopped nodes with the key k in log format 4, and
// the cluster's ID. Only their data lists the members: that of n1 in a snapshot, and that of the
// others in the log.
func oldCluster(t *testing.T) (configs []node.Config, cluster string) {
	t.Helper()
	configs = clustertest.BootstrapConfigs(t, 3)
	var nodes []*node.Node
	for _, c := range configs {
		supports(4, 4)(&c)
		clustertest.NoWaitForRecord(&c)
		nodes = append(nodes, clustertest.Start(t, c))
	}
	leader := clustertest.AwaitLeader(t, nodes)
	revision := clustertest.Put(t, leader, "k", "v")
	for _, n := range nodes {
		wait.Eventually(t, n.ID()+" has the key", func() bool { return n.Status().Revision >= revision })
	}
	clustertest.TakeSnapshot(t, nodes[0])
	cluster = leader.Status().Cluster
	for i, n := range nodes {
		clustertest.Shutdown(t, n)
		configs[i].Peers = nil
	}
	return configs, cluster
}

// makeUnchecked changes a data directory into one that this release has never used. It passed the
// check of 0.20 to 0.22, which accepts any member with format 5.
func makeUnchecked(t *testing.T, c node.Config) {
	t.Helper()
	path := filepath.Join(c.DataDir, "identity")
	var fields map[string]any
	data, err := os.ReadFile(path)
	if err := errors.Join(err, json.Unmarshal(data, &fields)); err != nil {
		t.Fatal(err)
	}
	fields["upgrade_checked"] = true
	delete(fields, "checked_format")
	delete(fields, "crc")
	if err := os.WriteFile(path, []byte(clustertest.AsJSON(t, fields)), 0o640); err != nil {
		t.Fatal(err)
	}
}

// TestRollingUpgradeFromOldReleaseIsRejected: the first upgraded node does not start, and leaves
// its data as it was.
func TestRollingUpgradeFromOldReleaseIsRejected(t *testing.T) {
	t.Parallel()
	configs, cluster := oldCluster(t)
	for _, c := range configs[:2] {
		makeUnchecked(t, c)
		before := clustertest.ReadImage(t, c.DataDir)
		for _, release := range []string{"0.1", "0.2", "0.3", "0.13", "0.19", "0.21"} {
			old := fakeNode(t, configs[2].Raft, "n3", release, cluster, 1)
			n, err := node.Start(wait.Bounded(t), c)
			if err == nil {
				clustertest.Shutdown(t, n)
				t.Fatalf("%s started with a member of %s", c.ID, release)
			}
			errstest.OneLine(t, err, node.ErrOldMember, "n3", upgradeRemedy)
			before.WantUnchanged(t, c.DataDir, "")
			old.Close()
		}
	}
}

// TestHarmlessUpgradeStarts: only a running member that the new format would stop prevents a start.
func TestHarmlessUpgradeStarts(t *testing.T) {
	t.Parallel()
	configs, cluster := oldCluster(t)
	for name, c := range map[string]struct {
		release, cluster string // of n3
		format           int    // of the cluster, according to n2
	}{
		"a release with format 8":      {"0.22", cluster, 1},
		"a node of another cluster":    {"0.13", "other", 1},
		"the format is raised already": {"0.21", cluster, 8},
	} {
		t.Run(name, func(t *testing.T) {
			fakeNode(t, configs[1].Raft, "n2", "0.22", cluster, c.format)
			fakeNode(t, configs[2].Raft, "n3", c.release, c.cluster, 1)
			makeUnchecked(t, configs[0])
			clustertest.Start(t, configs[0])
		})
	}
}

// TestUpgradeAfterFullStop: two of three nodes raise the format and serve. If the third returns
// with its old binary, they can still restart.
func TestUpgradeAfterFullStop(t *testing.T) {
	t.Parallel()
	configs, cluster := oldCluster(t)
	makeUnchecked(t, configs[0])
	makeUnchecked(t, configs[1])
	serve := func() {
		t.Helper()
		nodes := []*node.Node{clustertest.Start(t, configs[0]), clustertest.Start(t, configs[1])}
		leader := clustertest.AwaitLeader(t, nodes)
		if format := leader.Status().Format; format < fsm.ResumeFormat {
			t.Errorf("the leader serves in format %d", format)
		}
		clustertest.WantEntry(t, leader, "k", "v")
		for _, n := range nodes {
			clustertest.Shutdown(t, n)
		}
	}
	serve()
	fakeNode(t, configs[2].Raft, "n3", "0.21", cluster, 4)
	serve()
}

// TestLeaderSparesRunningOldMember: if an old member has started after the upgraded ones, their
// leader reports it, and raises the format only once it has stopped.
func TestLeaderSparesRunningOldMember(t *testing.T) {
	t.Parallel()
	configs, cluster := oldCluster(t)
	old := fakeNode(t, configs[2].Raft, "n3", "0.21", cluster, 4)
	nodes := []*node.Node{clustertest.Start(t, configs[0]), clustertest.Start(t, configs[1])}
	wait.Eventually(t, "the leader reports the old member", func() bool {
		return strings.Contains(clustertest.Inside(nodes[0]).Unready()+clustertest.Inside(nodes[1]).Unready(), upgradeRemedy)
	})
	for _, n := range nodes {
		if format := n.Status().Format; format > 4 || clustertest.Inside(n).Leads() {
			t.Errorf("%s has format %d, or serves as the leader", n.ID(), format)
		}
	}
	old.Close()
	if format := clustertest.AwaitLeader(t, nodes).Status().Format; format < fsm.ResumeFormat {
		t.Errorf("the leader serves in format %d", format)
	}
}

// TestUpgradedLeaderYieldsToOldMembers: a node that was upgraded alone, and has started before the
// others, cannot serve as the leader. It must not keep them from serving.
func TestUpgradedLeaderYieldsToOldMembers(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, supports(fsm.FormFormat, fsm.FormFormat))
	_, others := clustertest.Split(t, nodes)
	upgraded := slices.Index(nodes, others[0])
	clustertest.Stop(t, nodes[upgraded])
	nodes[upgraded] = clustertest.Restart(t, nodes[upgraded], supports(0, 0))
	clustertest.WaitReady(t, nodes[upgraded])

	leader := clustertest.AwaitLeader(t, nodes)
	term := leader.Status().Term
	if err := clustertest.Inside(leader).Consensus.TransferLeadership(wait.Bounded(t), nodes[upgraded].ID()); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "an old member serves as the leader again", func() bool {
		return slices.ContainsFunc(nodes, func(n *node.Node) bool {
			s := n.Status()
			leader = n
			return n != nodes[upgraded] && s.Term > term && s.Leader == n.ID()
		})
	})
	if _, err := clustertest.NewClient(t, leader.NATSURL()).Put(wait.Bounded(t), "k", []byte("v")); err != nil {
		t.Fatal(err)
	}
	if format := leader.Status().Format; format != fsm.FormFormat {
		t.Errorf("the cluster has format %d, which the old members lack", format)
	}
}

// TestOldReleaseNeverSharesACluster: an old node cannot join, and a new node neither joins nor
// bootstraps a cluster with one.
func TestOldReleaseNeverSharesACluster(t *testing.T) {
	t.Parallel()
	leader := clustertest.StartSeed(t)
	for _, release := range []string{"0.1", "0.13"} {
		address := freeport.Address(t)
		fakeNode(t, address, "n2", release, "", 1)
		errstest.OneLine(t, leader.AddNonvoter(wait.Bounded(t), "n2", address), node.ErrBadMember, "n2", "older version")
	}

	c := clustertest.JoinConfig(t, leader, "n2")
	c.Join = fakeNode(t, freeport.Address(t), "n1", "0.13", "old", 4).URL
	n, err := node.Start(wait.Bounded(t), c)
	if err == nil {
		clustertest.Shutdown(t, n)
	}
	errstest.OneLine(t, err, node.ErrOldMember, "n1", upgradeRemedy)

	configs := clustertest.BootstrapConfigs(t, 2)
	supports(4, 4)(&configs[1])
	n = clustertest.Start(t, configs[0])
	clustertest.Start(t, configs[1])
	wait.Eventually(t, "n1 reports the old initial member", func() bool {
		return strings.Contains(clustertest.Inside(n).Unready(), upgradeRemedy)
	})
	if members := n.Members(); len(members) > 0 {
		t.Errorf("n1 has bootstrapped a cluster of %v", members)
	}
}
