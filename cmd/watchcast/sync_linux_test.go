package main

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestSyncThroughFaults: sync is killed repeatedly while keys change, its connection breaks, and
// the node restarts. Afterwards the files match the keys, and the command has seen the latest ones.
func TestSyncThroughFaults(t *testing.T) {
	t.Parallel()
	address, err := freeport.Find()
	if err != nil {
		t.Fatal(err)
	}
	home := t.TempDir()
	start := func() *node.Node {
		return nodetest.Start(t, func(c *node.Config) { c.InMemory, c.DataDir, c.NATS = false, filepath.Join(home, "node"), address })
	}
	n, proxy := start(), faultnet.NewLink(t, address)
	dir, seen := filepath.Join(home, "conf"), filepath.Join(home, "seen")
	begin := func() *clitest.Spawned {
		return startSelf(t, home, saying(t, nil), "sync", "app.>", dir+"/", "--server", proxy.URL(), "--settle", "0s", "--", "sh", "-c", `cat "$0"/* > "$1.new"; mv "$1.new" "$1"`, dir, seen)
	}
	keys := make(map[string]string)
	change := func(i int) {
		t.Helper()
		key, value := fmt.Sprint("k", i*7%30), fmt.Sprint("value ", i, ";")
		var err error
		if _, there := keys[key]; there && i%3 == 0 {
			_, err = n.Delete(t.Context(), "app."+key)
			delete(keys, key)
		} else {
			_, err = n.Put(t.Context(), "app."+key, []byte(value))
			keys[key] = value
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	files := func() map[string]string {
		found := make(map[string]string)
		all, _ := filepath.Glob(dir + "/k*")
		for _, path := range all {
			if data, err := os.ReadFile(path); err == nil {
				found[filepath.Base(path)] = string(data)
			}
		}
		return found
	}
	for round := range 8 {
		cmd := begin()
		wait.Eventually(t, "the files match the keys", func() bool { return maps.Equal(files(), keys) })
		for i := range 60 {
			change(100*round + i)
			if i == 20 && round%2 == 1 {
				proxy.Cut()
			}
		}
		if round == 4 {
			if err := n.Close(); err != nil {
				t.Fatal(err)
			}
			n = start()
		}
		for i := range 5 * round { // so that it is killed at different places
			change(100*round + 60 + i)
		}
		cmd.Process.Kill()
		cmd.Wait()
		change(100*round + 99)
	}
	begin()
	wait.Eventually(t, "the files match the keys", func() bool { return maps.Equal(files(), keys) })
	wait.Eventually(t, "the command sees the files", func() bool {
		data, err := os.ReadFile(seen)
		for _, value := range keys {
			if err != nil || !strings.Contains(string(data), value) {
				return false
			}
		}
		return strings.Count(string(data), ";") == len(keys)
	})
}
