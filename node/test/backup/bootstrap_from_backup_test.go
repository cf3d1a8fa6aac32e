package backup_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestFromBackup: a lost cluster is replaced by one bootstrapped from its backup, while clients
// keep writing and watching. No write that the new cluster acknowledged is lost, and no watch sees
// the keys as deleted. A later start ignores the backup, and other nodes join.
func TestFromBackup(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	config.NATS, config.Raft = freeport.Address(t), freeport.Address(t)
	old := clustertest.StartReady(t, config)
	for i := range 100 {
		clustertest.Put(t, old, fmt.Sprint("app.", i), "old")
	}
	c := clustertest.ClientOn(t, clustertest.Connect(t, old.NATSURL(), nats.ClientConn()...))
	w, err := c.Watch(t.Context(), "app.>", nats.WatchOptions{}) // it must outlast many waits
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.Stop)
	for synced := false; !synced; {
		u, err := w.Next(wait.Bounded(t))
		if err != nil {
			t.Fatal(err)
		}
		synced = u.Kind == nats.Synced
	}
	config.FromBackup = filepath.Join(t.TempDir(), "state.backup")
	file, err := os.Create(config.FromBackup)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := old.Backup(wait.Bounded(t), file); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(file.Close(), old.Close()); err != nil {
		t.Fatal(err)
	}

	var writing sync.WaitGroup
	const writes = 200
	for i := range 4 { // from before the new cluster exists
		writing.Go(func() {
			for j := range writes {
				if _, err := c.Put(wait.Bounded(t), fmt.Sprint("new.", i, ".", j), nil); err != nil {
					t.Error(err)
				}
			}
		})
	}
	config.DataDir = t.TempDir()
	n := clustertest.StartReady(t, config)
	writing.Wait()
	clustertest.Put(t, n, "app.last", "new")
	for last := false; !last; {
		u, err := w.Next(wait.Bounded(t))
		if err != nil {
			t.Fatal(err)
		}
		if u.Kind == nats.Changed {
			last = u.Event.Key == "app.last"
			if !last {
				t.Errorf("the watch received %s %s, want only app.last", u.Event.Op, u.Event.Key)
			}
		}
	}
	const keys = 100 + 4*writes + 1
	if got := n.Status().Keys; got != keys {
		t.Errorf("the new cluster has %d keys; want %d", got, keys)
	}

	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	n = clustertest.StartReady(t, config)
	if got := n.Status().Keys; got != keys {
		t.Errorf("after a restart there are %d keys; want %d", got, keys)
	}
	other := clustertest.Single(t)
	other.ID, other.Raft, other.Join = "n2", freeport.Address(t), config.Raft
	joined := clustertest.Start(t, other)
	wait.Eventually(t, "the new member receives the keys", func() bool { return joined.Status().Keys == keys })
}

// TestFromBackupRejected: an invalid file, or a node that is not the only initial member, is
// rejected before anything starts.
func TestFromBackupRejected(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	clustertest.Put(t, n, "a", "1")
	var whole bytes.Buffer
	if _, err := n.Backup(wait.Bounded(t), &whole); err != nil {
		t.Fatal(err)
	}
	good, short := filepath.Join(t.TempDir(), "good"), filepath.Join(t.TempDir(), "short")
	if err := errors.Join(os.WriteFile(good, whole.Bytes(), 0o600), os.WriteFile(short, whole.Bytes()[:whole.Len()-1], 0o600)); err != nil {
		t.Fatal(err)
	}
	for name, adjust := range map[string]func(*node.Config){
		"no file":       func(c *node.Config) { c.FromBackup = good + ".gone" },
		"half a file":   func(c *node.Config) { c.FromBackup = short },
		"a directory":   func(c *node.Config) { c.FromBackup = t.TempDir() },
		"not the first": func(c *node.Config) { c.FromBackup, c.Raft, c.Join = good, freeport.Address(t), "127.0.0.1:1" },
		"one of several": func(c *node.Config) {
			c.FromBackup, c.Peers = good, map[string]string{node.DefaultID: freeport.Address(t), "n2": "127.0.0.1:1"}
			c.Routes, c.ClusterSecret = "127.0.0.1:0", "a secret of this test"
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := clustertest.Single(t)
			adjust(&c)
			if wrong := c.Check(); len(wrong) != 1 || !strings.Contains(wrong[0].Error(), "FromBackup") {
				t.Errorf("Check: %v", wrong)
			}
			n, err := node.Start(wait.Bounded(t), c)
			if !errors.Is(err, node.ErrConfig) || !strings.Contains(err.Error(), "FromBackup") {
				t.Errorf("started = %v, error = %v; want ErrConfig for FromBackup", n != nil, err)
			}
			c.FromBackup, c.Raft, c.Join, c.Peers, c.Routes, c.ClusterSecret = good, "", "", nil, "", "" // the data directory is as good as new
			if n := clustertest.StartReady(t, c); n.Status().Keys != 1 {
				t.Errorf("with the right file the node has %d keys, want 1", n.Status().Keys)
			}
		})
	}
}

// TestFromBackupWithOversizedValue: a value in the backup exceeds the NATS server's maximum
// payload. The node shuts down instead of leading an empty cluster. With a larger maximum, the next
// start restores the keys.
func TestFromBackupWithOversizedValue(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	clustertest.Put(t, n, "long", strings.Repeat("v", 100<<10))
	c := clustertest.Single(t)
	c.FromBackup = filepath.Join(t.TempDir(), "state.backup")
	backup, _ := clustertest.BackupOf(t, n)
	if err := os.WriteFile(c.FromBackup, backup, 0o600); err != nil {
		t.Fatal(err)
	}
	small := c
	small.MaxPayload = 64 << 10
	n = clustertest.Start(t, small)
	wait.Within(t, "the node's shutdown", func() struct{} { return <-n.Failed() })
	if err := n.Err(); !errors.Is(err, fsm.ErrValueTooLarge) {
		t.Errorf("the node stopped with %v; want %v", err, fsm.ErrValueTooLarge)
	}
	clustertest.Stop(t, n)
	gone := c
	gone.FromBackup += ".gone"
	if _, err := node.Start(wait.Bounded(t), gone); !errors.Is(err, node.ErrConfig) {
		t.Errorf("a start without the file: %v; want %v, because there are no keys yet", err, node.ErrConfig)
	}
	if n = clustertest.StartReady(t, c); n.Status().Keys != 1 {
		t.Errorf("after a start with the file the node has %d keys, want 1", n.Status().Keys)
	}
	clustertest.Stop(t, n)
	if n = clustertest.StartReady(t, gone); n.Status().Keys != 1 { // the file is no longer needed
		t.Errorf("after another start the node has %d keys, want 1", n.Status().Keys)
	}
}

// TestFromBackupKeepsTTLs: the new cluster continues from the backup's time, so its keys expire on
// schedule.
func TestFromBackupKeepsTTLs(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	if err := clustertest.Inside(n).SetTime(time.Hour); err != nil {
		t.Fatal(err)
	}
	if _, err := n.Put(wait.Bounded(t), "k", nil, node.TTL(time.Minute)); err != nil {
		t.Fatal(err)
	}
	c := clustertest.SingleInMemory(t)
	c.FromBackup = filepath.Join(t.TempDir(), "state.backup")
	backup, _ := clustertest.BackupOf(t, n)
	if err := os.WriteFile(c.FromBackup, backup, 0o600); err != nil {
		t.Fatal(err)
	}
	n = clustertest.StartReady(t, c)
	k, err := n.Get(wait.Bounded(t), "k")
	if left, expires := n.Remaining(k); err != nil || !expires || left > time.Minute {
		t.Errorf("the key's TTL is %v, %v, %v; want at most a minute", left, expires, err)
	}
}
