package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/admin/archive"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
)

// drilled is a node in its own process, which takes a backup every second.
type drilled struct {
	*clitest.Process
	id, nats, http, backups string
}

func drill(t *testing.T) (nodes []drilled) {
	t.Helper()
	c := clitest.NewCluster(t, 3, nil)
	for i, args := range c.Args {
		n := drilled{id: fmt.Sprint("n", i+1), nats: c.NATS[i], http: freeport.Address(t), backups: t.TempDir()}
		args[slices.Index(args, "--http")+1] = n.http
		n.Process = clitest.StartProcess(t, c.Env, slices.Concat([]string{"node", "--backup-dir", n.backups, "--backup-every", "1s"}, args)...)
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		wait.Eventually(t, n.id+" is ready", func() bool {
			return dispatch(t.Context(), []string{"health", "--http", n.http}, &bytes.Buffer{}, &bytes.Buffer{}) == cli.OK
		})
	}
	return nodes
}

// before returns a node's newest backup from before a given time.
func (n drilled) before(t *testing.T, moment time.Time) (file string) {
	t.Helper()
	entries, err := os.ReadDir(n.backups)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if b, ok := archive.Parse(e.Name()); ok && !b.Time.After(moment) {
			file = filepath.Join(n.backups, e.Name())
		}
	}
	return file
}

// TestRecoverDeletedPrefix follows the scenario in docs/guide/backup.md: nodes take scheduled backups,
// the leader crashes, someone deletes app.>, and another node's backup restores it while other
// clients write and watch.
func TestRecoverDeletedPrefix(t *testing.T) {
	t.Parallel()
	nodes := drill(t)
	var status struct{ Leader string }
	wait.Eventually(t, "n1 knows the leader", func() bool {
		text, _ := program(t, cli.OK, "status", "--json", "--http", nodes[0].http)
		return json.Unmarshal([]byte(text), &status) == nil && status.Leader != ""
	})
	var leader drilled
	var others []drilled
	for _, n := range nodes {
		if n.id == status.Leader {
			leader = n
		} else {
			others = append(others, n)
		}
	}
	servers := others[0].nats + "," + others[1].nats
	for key, value := range map[string]string{"app.color": "blue", "app.db.host": "x", "app.db.port": "5432"} {
		program(t, cli.OK, "put", key, value, "--server", servers)
	}
	settings, _ := program(t, cli.OK, "list", "app.>", "--server", servers)
	wait.Eventually(t, "every node has a backup of the keys", func() bool {
		for _, n := range nodes {
			file := n.before(t, time.Now())
			if file == "" {
				return false
			}
			if out, _ := program(t, cli.OK, "list", "--backup", file, "app.>", "--server", servers); out != settings {
				return false
			}
		}
		return true
	})

	leader.Kill()
	c, err := nats.Dial(t.Context(), "nats://"+strings.ReplaceAll(servers, ",", ",nats://"))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	watched, err := c.Mirror(t.Context(), ">")
	if err != nil {
		t.Fatal(err)
	}
	defer watched.Close()
	stop, wrote := make(chan struct{}), make(chan string, 1)
	go func() { // another program
		last := ""
		for i := 0; ; i++ {
			select {
			case <-stop:
				wrote <- last
				return
			case <-time.After(5 * time.Millisecond): // leaves CPU time for the nodes
			}
			if _, err := c.Put(t.Context(), "orders.last", fmt.Append(nil, i)); err == nil {
				last = fmt.Sprint(i)
			}
		}
	}()

	deleted := time.Now()
	program(t, cli.OK, "delete", "--all", "app.>", "--server", servers)
	wait.Eventually(t, "a backup is taken after the deletion", func() bool { return others[0].before(t, time.Now()) != others[0].before(t, deleted) })
	file := others[0].before(t, deleted)
	if out, _ := program(t, cli.OK, "restore", "--only", "app.>", "--dry-run", file, "--http", others[1].http); strings.Count(out, "+ app.") != 3 {
		t.Errorf("the dry run printed %q, want 3 added keys", out)
	}
	if out, _ := program(t, cli.OK, "restore", "--only", "app.>", file, "--http", others[1].http); out != "3 keys written, 0 deleted, 0 unchanged\n" {
		t.Errorf("restore printed %q, want 3 keys written", out)
	}
	if out, _ := program(t, cli.OK, "list", "app.>", "--server", servers); out != settings {
		t.Errorf("keys = %q, want %q", out, settings)
	}
	close(stop)
	last := wait.Receive(t, "the writer stops", wrote)
	wait.Eventually(t, "the watch receives all keys", func() bool {
		order, _ := watched.Get("orders.last")
		color, _ := watched.Get("app.color")
		return string(order) == last && string(color) == "blue"
	})
}
