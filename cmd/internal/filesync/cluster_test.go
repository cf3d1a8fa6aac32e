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

// nodeWithData returns functions that start a node with a data directory, always at the same address, and stop it.
func nodeWithData(t *testing.T) (begin func(data string) *node.Node, stop func(*node.Node)) {
	t.Helper()
	address, err := freeport.Find()
	if err != nil {
		t.Fatal(err)
	}
	begin = func(data string) *node.Node {
		return nodetest.Start(t, func(c *node.Config) { c.InMemory, c.DataDir, c.NATS = false, data, address })
	}
	return begin, func(n *node.Node) {
		t.Helper()
		if err := n.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// TestAnotherClusterDeletesNothing: when the node is started with another data directory, without the keys, sync keeps its
// files, and watch tells no deletion. That cluster had the same keys once, at higher revisions. If it has most of the
// keys, it replaces the first one.
func TestAnotherClusterDeletesNothing(t *testing.T) {
	t.Parallel()
	begin, stop := nodeWithData(t)
	first, second, dir := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "conf")+"/"
	n := begin(second)
	for range 10 {
		for _, key := range []string{"app.a", "app.b"} {
			clitest.Put(t, n, key, "old")
			if _, err := n.Delete(t.Context(), key); err != nil {
				t.Fatal(err)
			}
		}
	}
	stop(n)

	n = begin(first)
	clitest.Put(t, n, "app.a", "1")
	clitest.Put(t, n, "app.b", "2")
	s := startSync(t, n.NATSURL(), "app.>", dir, "--settle", "10ms")
	s.Await("the files", func() bool { return files(t, dir) == "a=1 b=2 " })
	id := clitest.ReadFile(dir + ".watchcast-cluster")
	w := clitest.Start(t, watch.Watch, n.NATSURL(), "app.>", "--", "sh", "-c", `echo "$WATCHCAST_OP $WATCHCAST_KEY"`)
	w.AwaitStderr("changes follow")
	stop(n)

	n = begin(second)
	for _, c := range []*clitest.Command{s, w} {
		c.AwaitStderr("the nodes now belong to another cluster")
		c.AwaitStderr("that lacks many of the keys")
	}
	clitest.Put(t, n, "app.c", "by hand")
	w.Await("the new key", func() bool { return strings.Contains(w.Stdout.String(), "put app.c\n") })
	if got := files(t, dir); got != "a=1 b=2 " {
		t.Errorf("the directory has %s", got)
	}
	if now := clitest.ReadFile(dir + ".watchcast-cluster"); now != id {
		t.Errorf("the directory names cluster %q, although it keeps the files of %q", now, id)
	}
	stop(n)

	n = begin(first)
	clitest.Put(t, n, "app.a", "3")
	s.Await("the first cluster's keys", func() bool { return files(t, dir) == "a=3 b=2 " })
	w.Await("the same", func() bool {
		told := w.Stdout.String()
		return strings.Count(told, "put app.a\n") == 2 && strings.Contains(told, "delete app.c\n")
	})
	if got := w.Stdout.String(); strings.Contains(got, "delete app.a") || strings.Contains(got, "delete app.b") {
		t.Errorf("the command has run for %s", got)
	}
	stop(n)

	n = begin(second)
	clitest.Put(t, n, "app.a", "4")
	clitest.Put(t, n, "app.d", "5")
	s.Await("the other cluster's keys", func() bool { return files(t, dir) == "a=4 c=by hand d=5 " })
	if now := clitest.ReadFile(dir + ".watchcast-cluster"); now == id || now == "" {
		t.Errorf("the directory names cluster %q, but has the files of another one", now)
	}
	w.Await("the deletion", func() bool { return strings.Contains(w.Stdout.String(), "delete app.b") })
	w.Stop()
	s.Stop()
	stop(n)
}

// TestSyncStartsAtAnotherCluster: when sync starts while only a node with another data directory answers, which lacks
// most of the keys, it keeps all files until the right node is back. It takes the keys of the other cluster if that has
// most of them, or if the user has deleted the id of the first one.
func TestSyncStartsAtAnotherCluster(t *testing.T) {
	t.Parallel()
	begin, stop := nodeWithData(t)
	first, second, dir := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "conf")+"/"
	n := begin(first)
	for _, key := range []string{"app.a", "app.b", "app.c"} {
		clitest.Put(t, n, key, "1")
	}
	mustSync(t, n, "app.>", dir)
	id := clitest.ReadFile(dir + ".watchcast-cluster")
	stop(n)

	n = begin(second)
	clitest.Put(t, n, "app.c", "2")
	clitest.Put(t, n, "app.d", "2")
	s := startSync(t, n.NATSURL(), "app.>", dir, "--settle", "10ms")
	s.AwaitStderr("are from another cluster, and this one lacks 2 of their 3 keys, so they were left unchanged")
	limit := 250 * time.Millisecond
	wait.Eventually(t, "--once gives up because of the cluster", func() bool {
		limit *= 2 // until it is long enough for this machine to get a reply
		code, said := syncOnce(t, n, "app.>", dir, "--wait", limit.String())
		if code != cli.Failed {
			t.Fatalf("with --once: exit code %d, said %q", code, said)
		}
		return strings.Contains(said, "no node of the expected cluster replied within "+limit.String())
	})
	if got := files(t, dir); got != "a=1 b=1 c=1 " {
		t.Errorf("the directory has %s", got)
	}
	stop(n)

	n = begin(first)
	clitest.Put(t, n, "app.a", "3")
	s.Await("the first cluster's keys", func() bool { return files(t, dir) == "a=3 b=1 c=1 " })
	s.Stop()
	stop(n)

	n = begin(second)
	if err := os.Remove(dir + ".watchcast-cluster"); err != nil {
		t.Fatal(err)
	}
	mustSync(t, n, "app.>", dir)
	if got := files(t, dir); got != "c=2 d=2 " {
		t.Errorf("without the id of the first cluster, the directory has %s", got)
	}
	other := clitest.ReadFile(dir + ".watchcast-cluster")
	stop(n)

	n = begin(first)
	clitest.Put(t, n, "app.d", "4")
	mustSync(t, n, "app.>", dir)
	if got := files(t, dir); got != "a=3 b=1 c=1 d=4 " {
		t.Errorf("with a cluster that has all keys, the directory has %s", got)
	}
	if now := clitest.ReadFile(dir + ".watchcast-cluster"); id == "" || other == id || now != id {
		t.Errorf("the directory named the clusters %q, %q and %q", id, other, now)
	}
	stop(n)
}

// TestSyncKeepsFilesOfItsCluster: while sync runs, a node with another data directory gets more keys than the first one had.
// The files of the first one stay. When its node is back, there are no others.
func TestSyncKeepsFilesOfItsCluster(t *testing.T) {
	t.Parallel()
	begin, stop := nodeWithData(t)
	first, dir := t.TempDir(), filepath.Join(t.TempDir(), "conf")+"/"
	n := begin(first)
	for _, key := range []string{"app.a", "app.b"} {
		clitest.Put(t, n, key, "1")
	}
	s := startSync(t, n.NATSURL(), "app.>", dir, "--settle", "10ms")
	s.Await("the keys", func() bool { return files(t, dir) == "a=1 b=1 " })
	stop(n)

	n = begin(t.TempDir())
	for _, key := range []string{"app.f1", "app.f2", "app.f3"} {
		clitest.Put(t, n, key, "2")
	}
	s.AwaitStderr("are from another cluster, and this one lacks 2 of their 2 keys, so they were left unchanged")
	if got := files(t, dir); got != "a=1 b=1 " {
		t.Errorf("the directory has %s", got)
	}
	stop(n)

	n = begin(first)
	clitest.Put(t, n, "app.a", "3")
	s.Await("a change of the first cluster", func() bool { return files(t, dir) == "a=3 b=1 " })
}
