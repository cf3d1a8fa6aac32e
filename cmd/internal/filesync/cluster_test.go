package filesync

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/watch"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// nodeWithData returns functions that start and stop a node with a given data directory, always at
// the same address.
func nodeWithData(t *testing.T) (start func(data string) *node.Node, stop func(*node.Node)) {
	t.Helper()
	address, err := freeport.Find()
	if err != nil {
		t.Fatal(err)
	}
	start = func(data string) *node.Node {
		return nodetest.Start(t, func(c *node.Config) { c.InMemory, c.DataDir, c.NATS = false, data, address })
	}
	return start, func(n *node.Node) {
		t.Helper()
		if err := n.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// TestAnotherClusterDeletesNothing: if the node restarts with another data directory that lacks the
// keys, sync keeps its files and watch reports no deletions, even though that cluster once had the
// same keys at higher revisions. Once it has most of the keys, it replaces the first cluster.
func TestAnotherClusterDeletesNothing(t *testing.T) {
	t.Parallel()
	start, stop := nodeWithData(t)
	first, second, dir := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "conf")+"/"
	n := start(second)
	for range 10 {
		for _, key := range []string{"app.a", "app.b"} {
			clitest.Put(t, n, key, "old")
			if _, err := n.Delete(t.Context(), key); err != nil {
				t.Fatal(err)
			}
		}
	}
	stop(n)

	n = start(first)
	clitest.Put(t, n, "app.a", "1")
	clitest.Put(t, n, "app.b", "2")
	s := startSync(t, n.NATSURL(), "app.>", dir, "--settle", "10ms")
	s.Await("the files", func() bool { return files(t, dir) == "a=1 b=2 " })
	id := clitest.ReadFile(dir + clusterName)
	w := clitest.Start(t, watch.Watch, n.NATSURL(), "app.>", "--", "sh", "-c", `echo "$WATCHCAST_OP $WATCHCAST_KEY"`)
	w.AwaitStderr("changes follow")
	stop(n)

	n = start(second)
	for _, c := range []*clitest.Command{s, w} {
		c.AwaitStderr("the nodes now belong to another cluster")
	}
	s.AwaitStderr("this one lacks 2 of their 2 keys")
	w.AwaitStderr("that lacks many of the keys")
	clitest.Put(t, n, "app.c", "by hand")
	if got := files(t, dir); got != "a=1 b=2 " {
		t.Errorf("files = %s, want a=1 b=2", got)
	}
	if now := clitest.ReadFile(dir + clusterName); now != id {
		t.Errorf("the directory records cluster %q, although it keeps the files of %q", now, id)
	}
	stop(n)

	n = start(first)
	clitest.Put(t, n, "app.a", "3")
	s.Await("the first cluster's keys", func() bool { return files(t, dir) == "a=3 b=2 " })
	w.Await("watch prints the first cluster's changes", func() bool { return strings.Count(w.Stdout.String(), "put app.a\n") == 2 })
	if got := w.Stdout.String(); strings.Contains(got, "delete") || strings.Contains(got, "app.c") {
		t.Errorf("the command ran for a change of the other cluster:\n%s", got)
	}
	stop(n)

	n = start(second)
	clitest.Put(t, n, "app.a", "4")
	clitest.Put(t, n, "app.d", "5")
	s.Await("the other cluster's keys", func() bool { return files(t, dir) == "a=4 c=by hand d=5 " })
	if now := clitest.ReadFile(dir + clusterName); now == id || now == "" {
		t.Errorf("the directory records cluster %q, want the ID of the cluster whose files it now holds", now)
	}
	w.Await("the deletion", func() bool { return strings.Contains(w.Stdout.String(), "delete app.b") })
	w.Stop()
	s.Stop()
	stop(n)
}

// TestSyncStartsAtAnotherCluster: if sync starts while the only reachable node has another data
// directory that lacks most of the keys, it keeps all files until the right node is back. It adopts
// the other cluster if that has most of the keys, or if the user has deleted the recorded cluster
// ID.
func TestSyncStartsAtAnotherCluster(t *testing.T) {
	t.Parallel()
	start, stop := nodeWithData(t)
	first, second, dir := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "conf")+"/"
	n := start(first)
	for _, key := range []string{"app.a", "app.b", "app.c"} {
		clitest.Put(t, n, key, "1")
	}
	mustSync(t, n, "app.>", dir)
	id := clitest.ReadFile(dir + clusterName)
	stop(n)

	n = start(second)
	clitest.Put(t, n, "app.c", "2")
	clitest.Put(t, n, "app.d", "2")
	s := startSync(t, n.NATSURL(), "app.>", dir, "--settle", "10ms")
	s.AwaitStderr("are from another cluster, and this one lacks 2 of their 3 keys, so they were left unchanged")
	limit := 250 * time.Millisecond
	wait.Eventually(t, "--once gives up because of the cluster", func() bool {
		limit *= 2 // until it is long enough for this host to get a reply
		code, output := syncOnce(t, n, "app.>", dir, "--wait", limit.String())
		if code != cli.Failed {
			t.Fatalf("with --once: exit code %d, stderr %q", code, output)
		}
		return strings.Contains(output, "no node of the expected cluster replied within "+limit.String())
	})
	if got := files(t, dir); got != "a=1 b=1 c=1 " {
		t.Errorf("files = %s, want a=1 b=1 c=1", got)
	}
	stop(n)

	n = start(first)
	clitest.Put(t, n, "app.a", "3")
	s.Await("the first cluster's keys", func() bool { return files(t, dir) == "a=3 b=1 c=1 " })
	s.Stop()
	stop(n)

	n = start(second)
	if err := os.Remove(dir + clusterName); err != nil {
		t.Fatal(err)
	}
	mustSync(t, n, "app.>", dir)
	if got := files(t, dir); got != "c=2 d=2 " {
		t.Errorf("without the first cluster's ID, files = %s; want c=2 d=2", got)
	}
	other := clitest.ReadFile(dir + clusterName)
	stop(n)

	n = start(first)
	clitest.Put(t, n, "app.d", "4")
	mustSync(t, n, "app.>", dir)
	if got := files(t, dir); got != "a=3 b=1 c=1 d=4 " {
		t.Errorf("with a cluster that has all keys, files = %s; want a=3 b=1 c=1 d=4", got)
	}
	if now := clitest.ReadFile(dir + clusterName); id == "" || other == id || now != id {
		t.Errorf("the recorded cluster IDs were %q, %q and %q; want the first, another, and the first again", id, other, now)
	}
	stop(n)
}

// TestSyncKeepsFilesOfItsCluster: while sync runs, a node with another data directory gets more
// keys than the first cluster had. The first cluster's files stay, and are the only ones once its
// node is back.
func TestSyncKeepsFilesOfItsCluster(t *testing.T) {
	t.Parallel()
	start, stop := nodeWithData(t)
	first, dir := t.TempDir(), filepath.Join(t.TempDir(), "conf")+"/"
	n := start(first)
	for _, key := range []string{"app.a", "app.b"} {
		clitest.Put(t, n, key, "1")
	}
	s := startSync(t, n.NATSURL(), "app.>", dir, "--settle", "10ms")
	s.Await("the keys", func() bool { return files(t, dir) == "a=1 b=1 " })
	stop(n)

	n = start(t.TempDir())
	for _, key := range []string{"app.f1", "app.f2", "app.f3"} {
		clitest.Put(t, n, key, "2")
	}
	s.AwaitStderr("are from another cluster, and this one lacks 2 of their 2 keys, so they were left unchanged")
	if got := files(t, dir); got != "a=1 b=1 " {
		t.Errorf("files = %s, want a=1 b=1", got)
	}
	stop(n)

	n = start(first)
	clitest.Put(t, n, "app.a", "3")
	s.Await("a change of the first cluster", func() bool { return files(t, dir) == "a=3 b=1 " })
}

// TestSyncLeavesTheWrongCluster: sync starts at a node of another cluster, which keeps running, and
// moves to the right one.
func TestSyncLeavesTheWrongCluster(t *testing.T) {
	t.Parallel()
	start, stop := nodeWithData(t)
	data, dir := t.TempDir(), filepath.Join(t.TempDir(), "conf")+"/"
	right, wrong := start(data), nodetest.Start(t)
	clitest.Put(t, right, "app.a", "1")
	mustSync(t, right, "app.>", dir)
	clitest.Put(t, right, "app.a", "2")
	servers := wrong.NATSURL() + "," + right.NATSURL()
	stop(right)

	s := startSync(t, servers, "app.>", dir, "--settle", "10ms")
	s.AwaitStderr("are from another cluster")
	start(data)
	s.Await("the right cluster's keys", func() bool { return files(t, dir) == "a=2 " })
	s.Stop()
}

func TestAnotherClusterIsNoticedBehindRemovedLink(t *testing.T) {
	t.Parallel()
	start, stop := nodeWithData(t)
	n, link := start(t.TempDir()), filepath.Join(t.TempDir(), "conf")
	must(t, os.Symlink(t.TempDir(), link))
	clitest.Put(t, n, "app.a", "1")
	s := startSync(t, n.NATSURL(), "app.>", link)
	s.AwaitStderr("written")
	must(t, os.Remove(link))
	stop(n)
	start(t.TempDir())
	s.AwaitStderr("this one lacks 1 of their 1 keys")
	s.Stop()
}

// TestRestartedSyncKeepsItsFile: it adopts a wiped cluster only once that has enough keys, or the
// user has deleted the record.
func TestRestartedSyncKeepsItsFile(t *testing.T) {
	t.Parallel()
	first, wiped, dir := clitest.StartNode(t), clitest.StartNode(t), t.TempDir()
	file := filepath.Join(dir, "app.env")
	for _, key := range []string{"app.a", "app.b", "app.c"} {
		clitest.Put(t, first, key, "good")
	}
	mustSync(t, first, "app.>", file)
	clitest.Put(t, wiped, "app.a", "new")
	s := startSync(t, wiped.NATSURL(), "app.>", file)
	s.AwaitStderr("are from another cluster")
	s.Stop()
	if got := clitest.ReadFile(file); strings.Count(got, "good") != 3 {
		t.Errorf("the file holds %q", got)
	}
	must(t, os.Remove(filepath.Join(dir, sideName(clusterRecord, "app.env"))))
	mustSync(t, wiped, "app.>", file)
	mustSync(t, first, "app.>", file)
}

// TestFileForOtherKeysMayChangeItsCluster: an added layer does not make them other keys.
func TestFileForOtherKeysMayChangeItsCluster(t *testing.T) {
	t.Parallel()
	staging, production, file := clitest.StartNode(t), clitest.StartNode(t), filepath.Join(t.TempDir(), "app.env")
	clitest.Put(t, staging, "stg.a", "1")
	clitest.Put(t, staging, "stg.b", "1")
	clitest.Put(t, production, "prod.a", "2")
	mustSync(t, staging, "stg.>", file)
	s := startSync(t, production.NATSURL(), "stg.>", "prod.>", file)
	s.AwaitStderr("are from another cluster")
	s.Stop()
	mustSync(t, production, "prod.>", file)
}
