package client

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/internal/testing/freeport"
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
			put(t, n, key, "old")
			if _, err := n.Delete(t.Context(), key); err != nil {
				t.Fatal(err)
			}
		}
	}
	stop(n)

	n = begin(first)
	put(t, n, "app.a", "1")
	put(t, n, "app.b", "2")
	s := startSync(t, n.NATSURL(), "app.>", dir, "--settle", "10ms")
	s.until("the files", func() bool { return files(t, dir) == "a=1 b=2 " })
	id := text(dir + ".watchcast-cluster")
	w := start(t, Watch, n.NATSURL(), "app.>", "--", "sh", "-c", `echo "$WATCHCAST_OP $WATCHCAST_KEY"`)
	w.says("changes follow")
	stop(n)

	n = begin(second)
	for _, c := range []*running{s, w} {
		c.says("the nodes belong to another cluster now")
		c.says("which lacks many of the keys")
	}
	put(t, n, "app.c", "by hand")
	w.until("the new key", func() bool { return strings.Contains(w.stdout.String(), "put app.c\n") })
	if got := files(t, dir); got != "a=1 b=2 " {
		t.Errorf("the directory has %s", got)
	}
	if now := text(dir + ".watchcast-cluster"); now != id {
		t.Errorf("the directory names cluster %q, although it keeps the files of %q", now, id)
	}
	stop(n)

	n = begin(first)
	put(t, n, "app.a", "3")
	s.until("the first cluster's keys", func() bool { return files(t, dir) == "a=3 b=2 " })
	w.until("the same", func() bool {
		told := w.stdout.String()
		return strings.Count(told, "put app.a\n") == 2 && strings.Contains(told, "delete app.c\n")
	})
	if got := w.stdout.String(); strings.Contains(got, "delete app.a") || strings.Contains(got, "delete app.b") {
		t.Errorf("the command has run for %s", got)
	}
	stop(n)

	n = begin(second)
	put(t, n, "app.a", "4")
	put(t, n, "app.d", "5")
	s.until("the other cluster's keys", func() bool { return files(t, dir) == "a=4 c=by hand d=5 " })
	if now := text(dir + ".watchcast-cluster"); now == id || now == "" {
		t.Errorf("the directory names cluster %q, but has the files of another one", now)
	}
	w.until("the deletion", func() bool { return strings.Contains(w.stdout.String(), "delete app.b") })
	w.stop()
	s.stop()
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
		put(t, n, key, "1")
	}
	mustSync(t, n, "app.>", dir)
	id := text(dir + ".watchcast-cluster")
	stop(n)

	n = begin(second)
	put(t, n, "app.c", "2")
	put(t, n, "app.d", "2")
	s := startSync(t, n.NATSURL(), "app.>", dir, "--settle", "10ms")
	s.says("are from another cluster, and this one lacks 2 of their 3 keys, so all stay as they are")
	code, said := syncOnce(t, n, "app.>", dir, "--wait", "1s")
	if code != cli.Failed || !strings.Contains(said, "no node of the right cluster has answered within 1s") {
		t.Errorf("with --once: exit code %d, said %q", code, said)
	}
	if got := files(t, dir); got != "a=1 b=1 c=1 " {
		t.Errorf("the directory has %s", got)
	}
	stop(n)

	n = begin(first)
	put(t, n, "app.a", "3")
	s.until("the first cluster's keys", func() bool { return files(t, dir) == "a=3 b=1 c=1 " })
	s.stop()
	stop(n)

	n = begin(second)
	if err := os.Remove(dir + ".watchcast-cluster"); err != nil {
		t.Fatal(err)
	}
	mustSync(t, n, "app.>", dir)
	if got := files(t, dir); got != "c=2 d=2 " {
		t.Errorf("without the id of the first cluster, the directory has %s", got)
	}
	other := text(dir + ".watchcast-cluster")
	stop(n)

	n = begin(first)
	put(t, n, "app.d", "4")
	mustSync(t, n, "app.>", dir)
	if got := files(t, dir); got != "a=3 b=1 c=1 d=4 " {
		t.Errorf("with a cluster that has all keys, the directory has %s", got)
	}
	if now := text(dir + ".watchcast-cluster"); id == "" || other == id || now != id {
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
		put(t, n, key, "1")
	}
	s := startSync(t, n.NATSURL(), "app.>", dir, "--settle", "10ms")
	s.until("the keys", func() bool { return files(t, dir) == "a=1 b=1 " })
	stop(n)

	n = begin(t.TempDir())
	for _, key := range []string{"app.f1", "app.f2", "app.f3"} {
		put(t, n, key, "2")
	}
	s.says("are from another cluster, and this one lacks 2 of their 2 keys, so all stay as they are")
	if got := files(t, dir); got != "a=1 b=1 " {
		t.Errorf("the directory has %s", got)
	}
	stop(n)

	n = begin(first)
	put(t, n, "app.a", "3")
	s.until("a change of the first cluster", func() bool { return files(t, dir) == "a=3 b=1 " })
}
