package node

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
	"github.com/watchcast/watchcast/nats"
)

// TestFromBackup: a lost cluster is replaced by one with the keys of its backup, while clients go on writing and watching.
// No write that the new cluster has acknowledged is lost, and no watch is told that the keys were deleted. A later start
// ignores the backup, and other nodes join.
func TestFromBackup(t *testing.T) {
	t.Parallel()
	config := single(t)
	config.NATS, config.Raft = freeport.Address(t), freeport.Address(t)
	old := lead(t, config)
	for i := range 100 {
		put(t, old, fmt.Sprint("app.", i), "old")
	}
	c := clientOn(t, connect(t, old.NATSURL(), nats.ClientConn()...))
	w, err := c.Watch(bounded(t), "app.>", nats.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.Stop)
	for synced := false; !synced; {
		u, err := w.Next(bounded(t))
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
	if _, err := old.Backup(bounded(t), file); err != nil {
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
				if _, err := c.Put(bounded(t), fmt.Sprint("new.", i, ".", j), nil); err != nil {
					t.Error(err)
				}
			}
		})
	}
	config.DataDir = t.TempDir()
	n := lead(t, config)
	writing.Wait()
	put(t, n, "app.last", "new")
	for last := false; !last; {
		u, err := w.Next(bounded(t))
		if err != nil {
			t.Fatal(err)
		}
		if u.Kind == nats.Changed {
			if last = u.Event.Key == "app.last"; !last {
				t.Errorf("the watch gets %s %s", u.Event.Op, u.Event.Key)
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
	n = lead(t, config)
	if got := n.Status().Keys; got != keys {
		t.Errorf("after a restart there are %d keys; want %d", got, keys)
	}
	other := single(t)
	other.ID, other.Raft, other.Join = "n2", freeport.Address(t), config.Raft
	joined := start(t, other)
	eventually(t, "another node has the keys", func() bool { return joined.Status().Keys == keys })
}

// TestFromBackupRefused: a wrong file, or a node that does not found a cluster alone, is refused before anything begins.
func TestFromBackupRefused(t *testing.T) {
	t.Parallel()
	n := lead(t, inMemoryAlone(t))
	put(t, n, "a", "1")
	var whole bytes.Buffer
	if _, err := n.Backup(bounded(t), &whole); err != nil {
		t.Fatal(err)
	}
	good, short := filepath.Join(t.TempDir(), "good"), filepath.Join(t.TempDir(), "short")
	if err := errors.Join(os.WriteFile(good, whole.Bytes(), 0o600), os.WriteFile(short, whole.Bytes()[:whole.Len()-1], 0o600)); err != nil {
		t.Fatal(err)
	}
	for name, adjust := range map[string]func(*Config){
		"no file":       func(c *Config) { c.FromBackup = good + ".gone" },
		"half a file":   func(c *Config) { c.FromBackup = short },
		"a directory":   func(c *Config) { c.FromBackup = t.TempDir() },
		"not the first": func(c *Config) { c.FromBackup, c.Raft, c.Join = good, freeport.Address(t), "127.0.0.1:1" },
		"one of several": func(c *Config) {
			c.FromBackup, c.Peers = good, map[string]string{DefaultID: freeport.Address(t), "n2": "127.0.0.1:1"}
			c.Routes, c.ClusterSecret = "127.0.0.1:0", "a secret of this test"
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := single(t)
			adjust(&c)
			if wrong := c.Check(); len(wrong) != 1 || !strings.Contains(wrong[0].Error(), "FromBackup") {
				t.Errorf("Check: %v", wrong)
			}
			n, err := Start(bounded(t), c)
			if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "FromBackup") {
				t.Errorf("started: %v, %v", n != nil, err)
			}
			c.FromBackup, c.Raft, c.Join, c.Peers, c.Routes, c.ClusterSecret = good, "", "", nil, "", "" // the data directory is as good as new
			if n := lead(t, c); n.Status().Keys != 1 {
				t.Errorf("then the right file gives %d keys", n.Status().Keys)
			}
		})
	}
}

// TestFromBackupThatDoesNotFit: the broker takes no messages as long as a value in the backup. The node stops, instead of
// leading a cluster without keys. With a broker that takes them, the next start has the keys.
func TestFromBackupThatDoesNotFit(t *testing.T) {
	t.Parallel()
	n := lead(t, inMemoryAlone(t))
	put(t, n, "long", strings.Repeat("v", 100<<10))
	c := single(t)
	c.FromBackup = filepath.Join(t.TempDir(), "state.backup")
	backup, _ := backupOf(t, n)
	if err := os.WriteFile(c.FromBackup, backup, 0o600); err != nil {
		t.Fatal(err)
	}
	small := c
	small.MaxPayload = 64 << 10
	n = start(t, small)
	within(t, "the end", func() struct{} { return <-n.Failed() })
	if err := n.Err(); !errors.Is(err, fsm.ErrValueTooLarge) {
		t.Errorf("it stopped for %v; want %v", err, fsm.ErrValueTooLarge)
	}
	stop(t, n)
	gone := c
	gone.FromBackup += ".gone"
	if _, err := Start(bounded(t), gone); !errors.Is(err, ErrConfig) {
		t.Errorf("a start without the file: %v; want %v, because there are no keys yet", err, ErrConfig)
	}
	if n = lead(t, c); n.Status().Keys != 1 {
		t.Errorf("then there are %d keys", n.Status().Keys)
	}
	stop(t, n)
	if n = lead(t, gone); n.Status().Keys != 1 { // the file is not needed any more
		t.Errorf("after another start there are %d keys", n.Status().Keys)
	}
}

// TestFromBackupKeepsTimeToLive: the new cluster goes on with the time of the backup, so its keys expire as they should.
func TestFromBackupKeepsTimeToLive(t *testing.T) {
	t.Parallel()
	n := lead(t, inMemoryAlone(t))
	e, _ := n.currentTerm()
	e.clock.set(time.Hour)
	if _, err := n.Put(bounded(t), "k", nil, TTL(time.Minute)); err != nil {
		t.Fatal(err)
	}
	c := inMemoryAlone(t)
	c.FromBackup = filepath.Join(t.TempDir(), "state.backup")
	backup, _ := backupOf(t, n)
	if err := os.WriteFile(c.FromBackup, backup, 0o600); err != nil {
		t.Fatal(err)
	}
	n = lead(t, c)
	k, err := n.Get(bounded(t), "k")
	if left, expires := n.Remaining(k); err != nil || !expires || left > time.Minute {
		t.Errorf("it lives for %v, %v, %v; want a minute at most", left, expires, err)
	}
}
