package server

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/freeport"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

// with returns arguments with another value for a flag.
func with(args []string, flag, value string) []string {
	args = slices.Clone(args)
	args[slices.Index(args, flag)+1] = value
	return args
}

// stopAll stops every node.
func (c *processes) stopAll() {
	c.t.Helper()
	for _, p := range c.nodes {
		p.signal(os.Interrupt)
	}
	for _, p := range c.nodes {
		if code := p.exit(); code != cli.OK {
			c.t.Errorf("exit code %d", code)
		}
	}
}

// TestOtherClustersDirectory starts a node with the data directory of the node with the same id in
// another cluster. That has a longer log and a higher term, so Raft alone would replace the data of all
// others. The node is refused, says why, and ends, and the others continue. With its own directory it
// takes part again.
func TestOtherClustersDirectory(t *testing.T) {
	t.Parallel()
	other := startCluster(t, 3, nil)
	foreign := putSome(t, other.dial(), "foreign", 100)
	i := other.leader()
	other.nodes[i].kill()
	other.leader() // in a higher term
	other.restart(i)
	other.stopAll()

	// The same names and addresses.
	c := &processes{t: t, env: other.env, nats: other.nats, nodes: make([]*process, 3)}
	for i := range 3 {
		c.dirs = append(c.dirs, t.TempDir())
		c.args = append(c.args, with(other.args[i], "--data", c.dirs[i]))
		c.nodes[i] = startProcess(t, c.env, c.args[i]...)
	}
	for _, p := range c.nodes {
		p.ready()
	}
	acknowledged := putSome(t, c.dial(), "own", 20)
	const wrong = 2
	turnedAway := func(p *process) {
		t.Helper()
		if code := p.exit(); code != exitItself {
			t.Errorf("exit code %d, want %d", code, exitItself)
		}
		p.oneLine(`^node: data of another cluster: this node belongs to cluster [0-9a-f-]{36}, but its member n[12] to cluster [0-9a-f-]{36}; keep this directory, and start n3 with its directory of that cluster, or with a new one\n$`)
	}

	c.nodes[wrong].signal(os.Interrupt)
	c.nodes[wrong].exit()
	intruder := startProcess(t, c.env, other.args[wrong]...)
	turnedAway(intruder)
	if said := c.nodes[0].stderr.String() + c.nodes[1].stderr.String(); !strings.Contains(said, "refused a node of another cluster; start it with the data directory that belongs here") || !strings.Contains(said, "peer=n3") {
		t.Errorf("the others do not log the refused node:\n%s", said)
	}
	for key, revision := range putSome(t, c.dial(), "later", 20) {
		acknowledged[key] = revision
	}

	// All start at once, so that the foreign node stands for election, too.
	for _, i := range []int{0, 1} {
		c.nodes[i].kill()
	}
	intruder = startProcess(t, c.env, other.args[wrong]...)
	for _, i := range []int{0, 1} {
		c.nodes[i] = startProcess(t, c.env, c.args[i]...)
	}
	turnedAway(intruder)
	for _, i := range []int{0, 1} {
		c.nodes[i].ready()
	}
	c.restart(wrong)
	for key, revision := range putSome(t, c.dial(), "last", 20) {
		acknowledged[key] = revision
	}
	c.wantAll(acknowledged)
	conn := c.dial()
	for key := range foreign {
		if reply, err := conn.Request("kv.get."+key, nil, limit); err != nil || reply.Header.Get("Nats-Service-Error-Code") != "404" {
			t.Fatalf("%s, of the other cluster, is here: %+v, %v", key, reply, err)
		}
	}
}

// TestSameID starts a second process with the id of a running node, with its own directory and
// addresses. It is refused, and the cluster continues, even while the first process is stopped.
func TestSameID(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, nil)
	acknowledged := putSome(t, c.dial(), "before", 20)
	args := c.args[2]
	for _, flag := range []string{"--data", "--nats", "--raft", "--routes"} {
		value := t.TempDir()
		if flag != "--data" {
			value = freeport.Address(t)
		}
		args = with(args, flag, value)
	}
	second := startProcess(t, c.env, args...)
	if code := second.exit(); code != exitItself {
		t.Errorf("exit code %d, want %d", code, exitItself)
	}
	second.oneLine(`^node: another process takes part under this ID, n3, at 127\.0\.0\.1:\d+; stop one of the two, or give it an ID of its own\n$`)

	c.nodes[2].kill()
	c.restart(2)
	for key, revision := range putSome(t, c.dial(), "after", 20) {
		acknowledged[key] = revision
	}
	c.wantAll(acknowledged)
}

// TestCopyBesideTheOriginal starts a copy of the leader's data directory at other addresses, as after somebody has
// cloned its machine. The copy is refused, and never leads. Both say where the other one is. When the original is
// gone, the copy takes its place, and then it is the original that is refused.
func TestCopyBesideTheOriginal(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, nil)
	acknowledged := putSome(t, c.dial(), "before", 20)
	i := c.leader()
	address := func(args []string) string { return args[slices.Index(args, "--raft")+1] }
	cloned := filepath.Join(t.TempDir(), "clone")
	if err := os.CopyFS(cloned, os.DirFS(c.dirs[i])); err != nil {
		t.Fatal(err)
	}
	original, args := c.args[i], with(c.args[i], "--data", cloned)
	for _, flag := range []string{"--nats", "--raft", "--routes"} {
		args = with(args, flag, freeport.Address(t))
	}
	refused := func(p *process, member []string) {
		t.Helper()
		if code := p.exit(); code != exitItself {
			t.Errorf("exit code %d, want %d", code, exitItself)
		}
		p.oneLine(fmt.Sprintf(`^node: another process takes part under this ID, n%d, at %s, and one of the two data directories is a copy of the other, as n\d at \S+ reports; stop one of the two; .*\n$`, i+1, address(member)))
	}

	second := startProcess(t, c.env, args...)
	refused(second, original)
	c.nodes[i].waitErr(`another process runs on a copy of this node's data directory.* address=` + address(args))
	if strings.Contains(second.stderr.String(), "msg=leading") {
		t.Error("the copy has led")
	}

	c.nodes[i].kill()
	c.args[i], c.nats[i] = args, args[slices.Index(args, "--nats")+1]
	c.restart(i)
	awaitMoved := fmt.Sprintf(`moved to %s`, address(args))
	for end := time.Now().Add(limit); !strings.Contains(c.nodes[0].stderr.String()+c.nodes[1].stderr.String()+c.nodes[2].stderr.String(), awaitMoved); {
		if time.Now().After(end) {
			t.Fatal("the cluster does not take the address of the copy")
		}
		putSome(t, c.dial(), "meanwhile", 1)
	}
	refused(startProcess(t, c.env, original...), args)
	c.nodes[i].waitErr(`another process runs on a copy of this node's data directory.* address=` + address(original))
	for key, revision := range putSome(t, c.dial(), "after", 20) {
		acknowledged[key] = revision
	}
	c.wantAll(acknowledged)
}

// TestDirectoryOfAnotherNode: a node refuses the data directory of another node. With it, one directory
// could vote twice.
func TestDirectoryOfAnotherNode(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	first := startProcess(t, nil, nodeArgs(dir, "--id", "n1")...)
	first.ready()
	first.signal(os.Interrupt)
	first.exit()
	second := startProcess(t, nil, nodeArgs(dir, "--id", "n2")...)
	if code := second.exit(); code != cli.Failed {
		t.Errorf("exit code %d, want %d", code, cli.Failed)
	}
	second.oneLine(`says that this directory belongs to node "n1", not "n2"; give it that ID, or give "n2" a directory of its own`)
	startProcess(t, nil, nodeArgs(dir, "--id", "n1")...).ready()
}

// TestJoinWithOtherClustersDirectory: a node is to join, but its directory has a cluster that it
// founded alone before it crashed. It is refused with one line, and neither cluster changes.
func TestJoinWithOtherClustersDirectory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	args := func(dir, id string) []string { return nodeArgs(dir, "--id", id, "--raft", freeport.Address(t)) }
	member := startProcess(t, nil, args(t.TempDir(), "n1")...)
	member.ready()
	conn := dial(t, member.url())
	revision := putKey(t, conn, "k", "v")

	own := args(dir, "n2")
	loner := startProcess(t, nil, own...)
	loner.ready()
	theirs := putKey(t, dial(t, loner.url()), "k", "of another cluster")
	loner.kill()
	if err := os.RemoveAll(filepath.Join(dir, "announced")); err != nil { // as after an earlier crash
		t.Fatal(err)
	}
	p := startProcess(t, nil, append(own, "--join", "http://"+member.httpAddr())...)
	if code := p.exit(); code != cli.Failed {
		t.Errorf("exit code %d, want %d", code, cli.Failed)
	}
	p.oneLine(`^node: cannot join http://\S+: node: data of another cluster: .* has data of cluster [0-9a-f-]{36}, and the cluster to join is [0-9a-f-]{36}; give a new DataDir \(--data\) to join it, or leave out Join \(--join\)\n$`)

	wantKey(t, conn, "k", "v", revision)
	if code, said, wrong := ended(t, "members", "--http", member.httpAddr()); code != cli.OK || strings.Contains(said, "n2") {
		t.Errorf("members: exit code %d, %q %q; want n1 alone", code, said, wrong)
	}
	again := startProcess(t, nil, own...)
	again.ready()
	wantKey(t, dial(t, again.url()), "k", "of another cluster", theirs)
}
