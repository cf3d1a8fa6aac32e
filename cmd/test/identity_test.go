package test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// withFlag returns arguments with another value for a flag.
func withFlag(args []string, flag, value string) []string {
	args = slices.Clone(args)
	args[slices.Index(args, flag)+1] = value
	return args
}

// TestOtherClustersDirectory starts a node with the data directory of the node with the same ID in
// another cluster. That directory has a longer log and a higher term, so Raft alone would overwrite
// the data of all the others. The node is rejected, logs the reason, and exits, while the others
// continue. With its own directory it rejoins.
func TestOtherClustersDirectory(t *testing.T) {
	t.Parallel()
	other := clitest.StartCluster(t, 3, nil)
	foreign := clitest.PutSome(t, other.Dial(), "foreign", 100)
	i := other.Leader()
	other.Nodes[i].Kill()
	other.Leader() // in a higher term
	other.Restart(i)
	other.StopAll()

	// The same names and addresses.
	c := &clitest.Cluster{T: t, Env: other.Env, NATS: other.NATS, Nodes: make([]*clitest.Process, 3)}
	for i := range 3 {
		c.Dirs = append(c.Dirs, t.TempDir())
		c.Args = append(c.Args, withFlag(other.Args[i], "--data", c.Dirs[i]))
		c.Nodes[i] = clitest.StartProcess(t, c.Env, c.Args[i]...)
	}
	for _, p := range c.Nodes {
		p.AwaitReady()
	}
	acknowledged := clitest.PutSome(t, c.Dial(), "own", 20)
	const wrong = 2
	turnedAway := func(p *clitest.Process) {
		t.Helper()
		if code := p.Wait(); code != exitFailed {
			t.Errorf("exit code %d, want %d", code, exitFailed)
		}
		p.WantErrorLine(`^node: data from another cluster: this node belongs to cluster [0-9a-f-]{36}, but its member n[12] to cluster [0-9a-f-]{36}; keep this directory; if that cluster is the right one, start n3 with its directory for that cluster, or with a new one; otherwise .* recover from quorum loss\n$`)
	}

	c.Nodes[wrong].Signal(os.Interrupt)
	c.Nodes[wrong].Wait()
	intruder := clitest.StartProcess(t, c.Env, other.Args[wrong]...)
	turnedAway(intruder)
	if said := c.Nodes[0].Stderr.String() + c.Nodes[1].Stderr.String(); !strings.Contains(said, "rejected a node from another cluster; start it with its data directory for this cluster") || !strings.Contains(said, "peer=n3") {
		t.Errorf("the other nodes did not log the rejected node:\n%s", said)
	}
	for key, revision := range clitest.PutSome(t, c.Dial(), "later", 20) {
		acknowledged[key] = revision
	}

	// All nodes start simultaneously, so that the foreign one also stands for election.
	for _, i := range []int{0, 1} {
		c.Nodes[i].Kill()
	}
	intruder = clitest.StartProcess(t, c.Env, other.Args[wrong]...)
	for _, i := range []int{0, 1} {
		c.Nodes[i] = clitest.StartProcess(t, c.Env, c.Args[i]...)
	}
	turnedAway(intruder)
	for _, i := range []int{0, 1} {
		c.Nodes[i].AwaitReady()
	}
	c.Restart(wrong)
	for key, revision := range clitest.PutSome(t, c.Dial(), "last", 20) {
		acknowledged[key] = revision
	}
	c.WantAll(acknowledged)
	conn := c.Dial()
	for key := range foreign {
		if reply, err := conn.Request("kv.get."+key, nil, wait.Timeout); err != nil || reply.Header.Get("Nats-Service-Error-Code") != "404" {
			t.Fatalf("get of the other cluster's key %s = %+v, %v; want 404", key, reply, err)
		}
	}
}

// TestSameID starts a second process with a running node's ID, but with its own directory and
// addresses. It is rejected, and the cluster continues, even while the first process is stopped.
func TestSameID(t *testing.T) {
	t.Parallel()
	c := clitest.StartCluster(t, 3, nil)
	acknowledged := clitest.PutSome(t, c.Dial(), "before", 20)
	args := c.Args[2]
	for _, flag := range []string{"--data", "--nats", "--raft", "--routes"} {
		value := t.TempDir()
		if flag != "--data" {
			value = freeport.Address(t)
		}
		args = withFlag(args, flag, value)
	}
	second := clitest.StartProcess(t, c.Env, args...)
	if code := second.Wait(); code != exitFailed {
		t.Errorf("exit code %d, want %d", code, exitFailed)
	}
	second.WantErrorLine(`^node: another process is using this node ID, n3, at 127\.0\.0\.1:\d+; stop one of the two, or assign it a unique ID\n$`)

	c.Nodes[2].Kill()
	c.Restart(2)
	for key, revision := range clitest.PutSome(t, c.Dial(), "after", 20) {
		acknowledged[key] = revision
	}
	c.WantAll(acknowledged)
}

// TestClonedDataDirectory starts a copy of the leader's data directory on other addresses, as after
// its host was cloned. The copy is rejected, and never becomes the leader. Each reports where the
// other is. Once the original is gone the copy takes its place, and from then on the original is
// rejected.
func TestClonedDataDirectory(t *testing.T) {
	t.Parallel()
	c := clitest.StartCluster(t, 3, nil)
	acknowledged := clitest.PutSome(t, c.Dial(), "before", 20)
	i := c.Leader()
	address := func(args []string) string { return args[slices.Index(args, "--raft")+1] }
	cloned := filepath.Join(t.TempDir(), "clone")
	if err := os.CopyFS(cloned, os.DirFS(c.Dirs[i])); err != nil {
		t.Fatal(err)
	}
	original, args := c.Args[i], withFlag(c.Args[i], "--data", cloned)
	for _, flag := range []string{"--nats", "--raft", "--routes"} {
		args = withFlag(args, flag, freeport.Address(t))
	}
	refused := func(p *clitest.Process, member []string) {
		t.Helper()
		if code := p.Wait(); code != exitFailed {
			t.Errorf("exit code %d, want %d", code, exitFailed)
		}
		p.WantErrorLine(fmt.Sprintf(`^node: another process is using this node ID, n%d, at %s, and one of the two data directories is a copy of the other, as n\d at \S+ reports; stop one of the two; .*\n$`, i+1, address(member)))
	}

	second := clitest.StartProcess(t, c.Env, args...)
	refused(second, original)
	c.Nodes[i].AwaitStderr(`rejected another process that is running on a copy of this node's data directory.* address=` + address(args))
	if strings.Contains(second.Stderr.String(), "msg=leading") {
		t.Error("the copy became the leader")
	}

	c.Nodes[i].Kill()
	c.Args[i], c.NATS[i] = args, args[slices.Index(args, "--nats")+1]
	c.Restart(i)
	wait.Eventually(t, "the cluster adopts the address of the copy", func() bool {
		return slices.ContainsFunc(c.Nodes, func(p *clitest.Process) bool { return strings.Contains(p.Stderr.String(), "moved to "+address(args)) })
	})
	refused(clitest.StartProcess(t, c.Env, original...), args)
	c.Nodes[i].AwaitStderr(`rejected another process that is running on a copy of this node's data directory.* address=` + address(original))
	for key, revision := range clitest.PutSome(t, c.Dial(), "after", 20) {
		acknowledged[key] = revision
	}
	c.WantAll(acknowledged)
}

// TestDirectoryOfAnotherNode: a node rejects another node's data directory, with which one
// directory could vote twice.
func TestDirectoryOfAnotherNode(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	first := clitest.StartProcess(t, nil, clitest.NodeArgs(dir, "--id", "n1")...)
	first.AwaitReady()
	first.Signal(os.Interrupt)
	first.Wait()
	second := clitest.StartProcess(t, nil, clitest.NodeArgs(dir, "--id", "n2")...)
	if code := second.Wait(); code != cli.Failed {
		t.Errorf("exit code %d, want %d", code, cli.Failed)
	}
	second.WantErrorLine(`this directory belongs to node "n1", not "n2"; use that ID, or use a separate directory for "n2"`)
	clitest.StartProcess(t, nil, clitest.NodeArgs(dir, "--id", "n1")...).AwaitReady()
}

// TestJoinWithOtherClustersDirectory: a joining node's directory holds a cluster that it
// bootstrapped alone before it crashed. The node is rejected with a one-line error, and neither
// cluster changes.
func TestJoinWithOtherClustersDirectory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	member := clitest.StartSeed(t, "n1")
	conn := clitest.Dial(t, member.NATSURL())
	revision := putKey(t, conn, "k", "v")

	own := clitest.NodeArgs(dir, "--id", "n2")
	loner := clitest.StartProcess(t, nil, own...)
	loner.AwaitReady()
	theirs := putKey(t, clitest.Dial(t, loner.NATSURL()), "k", "of another cluster")
	loner.Kill()
	if err := os.RemoveAll(filepath.Join(dir, "announced")); err != nil { // as after an earlier crash
		t.Fatal(err)
	}
	p := clitest.StartProcess(t, nil, append(own, "--raft", freeport.Address(t), "--join", "http://"+member.HTTPAddr())...)
	if code := p.Wait(); code != cli.Failed {
		t.Errorf("exit code %d, want %d", code, cli.Failed)
	}
	p.WantErrorLine(`^node: cannot join http://\S+: node: data from another cluster: .* has data from cluster [0-9a-f-]{36}, and the cluster to join is [0-9a-f-]{36}; if this node's disk is not mounted, mount it; otherwise use a new --data directory to join it, or omit --join\n$`)

	wantKey(t, conn, "k", "v", revision)
	if code, said, wrong := clitest.Run(t, "members", "--http", member.HTTPAddr()); code != cli.OK || strings.Contains(said, "n2") {
		t.Errorf("members: exit code %d, %q %q; want n1 alone", code, said, wrong)
	}
	again := clitest.StartProcess(t, nil, own...)
	again.AwaitReady()
	wantKey(t, clitest.Dial(t, again.NATSURL()), "k", "of another cluster", theirs)
}

// TestSecondProcess: only one process can use a directory. The second is rejected, and does not
// disturb the first.
func TestSecondProcess(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	first := clitest.StartProcess(t, nil, clitest.NodeArgs(dir)...)
	first.AwaitReady()
	second := clitest.StartProcess(t, nil, clitest.NodeArgs(dir)...)
	if code := second.Wait(); code != cli.Failed {
		t.Errorf("exit code %d, want %d", code, cli.Failed)
	}
	if said := second.Stderr.String(); !regexp.MustCompile(`^node: data directory .*another process is using it; stop that process.*\n$`).MatchString(said) {
		t.Errorf("stderr %q, want one line that the data directory is in use", said)
	}
	reply, err := clitest.Dial(t, first.NATSURL()).Request("kv.put.k", []byte("v"), wait.Timeout)
	if err != nil || reply.Header.Get(protocol.HeaderRev) == "" {
		t.Fatalf("the first process stopped accepting writes: %v", err)
	}
}
