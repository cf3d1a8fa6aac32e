//go:build docker

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// drill is a cluster of containers. Each node's configuration and secrets are in a directory on
// this host, laid out like /etc/watchcast.
type drill struct {
	*cluster
	dir   string
	ports map[string][2]string // of a node on this machine: NATS, HTTP
}

const drillNetwork = project + "-drill"

// drillPause is the longest that the cluster may go without acknowledging a write.
const drillPause = time.Second

// TestDrill does in a minute what an operator does in a year, under a light load of writes and
// watches: it rotates the secret, replaces it with certificates, adds a user, replaces every host,
// and restores a deleted prefix. No write waits for more than a second, and nothing is lost.
func TestDrill(t *testing.T) {
	c := startDrill(t)
	load := c.startLoad()
	began := time.Now()
	did := func(what string) {
		t.Helper()
		load.goesOn(20)
		t.Logf("%s: %v, longest pause %v", what, time.Since(began).Round(time.Millisecond), load.longestPause())
		began = time.Now()
	}
	initial := []string{"n1", "n2", "n3"}
	for i := range 10 {
		load.put(fmt.Sprintf("app.%d", i), "kept")
	}
	did("started, and wrote")

	c.secrets(initial, "the first secret of the drill", "another secret of the drill")
	for _, id := range initial {
		c.awaitLog(id, `reloaded the cluster secrets.* secrets=2`)
	}
	c.secrets(initial, "another secret of the drill")
	for _, id := range initial {
		c.awaitLog(id, `reloaded the cluster secrets.* secrets=1`)
	}
	did("changed the secret")

	c.certificates("n1", "n2", "n3")
	c.restart(initial, "certs: /etc/watchcast")
	c.secrets(initial, "")
	did("went from the secret to certificates")

	c.users(initial, `{user: late, password: "a new password"}`)
	c.eventually("the new user writes", func() bool {
		return c.command(natsCLI(), "-s", "nats://late:a%20new%20password@"+c.nats("n2"), "--no-context", "req", "kv.put.late", "x").err == nil
	})
	did("added a user")

	for i, old := range initial {
		id := fmt.Sprintf("n%d", i+4)
		c.prepare(id)
		c.certificates(id)
		c.start(id, "join: "+[]string{"n3", "n3", "n4"}[i], "certs: /etc/watchcast")
		c.eventually(id+" votes", func() bool { return strings.Contains(c.watchcast(id, "members").text, id+":7000  voter") })
		c.must(c.watchcast(old, "leave"))
		c.must(c.docker("stop", "--time", "15", c.container(old)))
	}
	did("replaced all machines")

	const node = "n6"
	var saved string
	c.eventually("a backup has the keys", func() bool {
		files, _ := filepath.Glob(filepath.Join(c.dir, node, "backups", "*.backup"))
		slices.Sort(files)
		if len(files) == 0 {
			return false
		}
		saved = files[len(files)-1]
		return strings.Count(c.command("watchcast", "list", "app.>", "--backup", saved).text, "kept") == 10
	})
	aside := filepath.Join(c.dir, "aside.backup") // the node deletes old ones
	if err := os.Link(saved, aside); err != nil {
		t.Fatal(err)
	}
	c.must(c.command("watchcast", "delete", "--all", "app.>", "-s", c.nats(node), "--user", "admin", "--password", "drill"))
	load.put("app.3", "changed since")
	c.must(c.watchcast(node, "restore", "--only", "app.>", "--missing", aside))
	did("put a prefix back")

	load.end()
	load.nothingLost()
	if pause := load.longestPause(); pause > drillPause {
		t.Errorf("no write was acknowledged for %v; want %v at most", pause, drillPause)
	}
}

func startDrill(t *testing.T) *drill {
	t.Helper()
	c := &drill{cluster: &cluster{t: t, env: append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"))}, dir: t.TempDir(), ports: make(map[string][2]string)}
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	remove := func() {
		for _, id := range strings.Fields(c.docker("ps", "--all", "--quiet", "--filter", "network="+drillNetwork).text) {
			c.docker("rm", "--force", "--volumes", id)
		}
		c.docker("network", "rm", drillNetwork)
	}
	remove() // what a killed run has left
	t.Cleanup(remove)
	c.must(c.docker("network", "create", drillNetwork))
	initial := []string{"n1", "n2", "n3"}
	for _, id := range initial {
		c.prepare(id)
	}
	c.secrets(initial, "the first secret of the drill")
	for _, id := range initial {
		c.run(id, "peers: {n1: n1, n2: n2, n3: n3}")
	}
	for _, id := range initial {
		c.awaitReady(id)
	}
	return c
}

// container returns the name of a node's container.
func (c *drill) container(id string) string { return drillNetwork + "-" + id }

func (c *drill) nats(id string) string { return "127.0.0.1:" + c.ports[id][0] }

// prepare makes the directory of a node.
func (c *drill) prepare(id string) {
	c.t.Helper()
	if err := os.MkdirAll(filepath.Join(c.dir, id, "backups"), 0o755); err != nil {
		c.t.Fatal(err)
	}
	c.ports[id] = [2]string{freePort(c.t), freePort(c.t)}
	c.secrets([]string{id}, "")
	c.users([]string{id}, "")
}

// write replaces a file in the directories of nodes.
func (c *drill) write(ids []string, name, text string) {
	c.t.Helper()
	for _, id := range ids {
		path := filepath.Join(c.dir, id, name)
		if err := os.WriteFile(path+".new", []byte(text), 0o600); err != nil {
			c.t.Fatal(err)
		}
		if err := os.Rename(path+".new", path); err != nil {
			c.t.Fatal(err)
		}
	}
}

func (c *drill) secrets(ids []string, secrets ...string) {
	c.t.Helper()
	c.write(ids, "secrets", strings.Join(secrets, "\n")+"\n")
}

func (c *drill) users(ids []string, more string) {
	c.t.Helper()
	c.write(ids, "clients.conf", "authorization { users = [\n{user: admin, password: drill}\n"+more+"\n] }\nallow_non_tls: true\n")
}

// certificates gives certificates to nodes.
func (c *drill) certificates(ids ...string) {
	c.t.Helper()
	var peers []string
	for _, id := range ids {
		peers = append(peers, id+"="+id)
	}
	made := filepath.Join(c.dir, "certs")
	c.must(c.command("watchcast", "certs", made, "--peers", strings.Join(peers, ",")))
	for _, id := range ids {
		for _, name := range []string{"node.pem", "node.key", "ca.pem"} {
			text, err := os.ReadFile(filepath.Join(made, id, name))
			if err != nil {
				c.t.Fatal(err)
			}
			c.write([]string{id}, name, string(text))
		}
	}
}

// settings writes the settings of a node.
func (c *drill) settings(id string, more ...string) {
	c.t.Helper()
	c.write([]string{id}, "watchcast.yaml", strings.Join(append([]string{
		"id: " + id, "data: /data", "nats: 0.0.0.0:4222", "http: 0.0.0.0:8080", "raft: " + id + ":7000",
		"nats-config: /etc/watchcast/clients.conf", "http-users-only: true",
		"backup-dir: /etc/watchcast/backups", "backup-every: 1s", "backup-keep: 3",
	}, more...), "\n")+"\n")
}

// run starts the container of a new node.
func (c *drill) run(id string, more ...string) {
	c.t.Helper()
	c.settings(id, append(more, "cluster-secret-file: /etc/watchcast/secrets")...)
	c.must(c.docker("run", "--detach", "--name", c.container(id), "--network", drillNetwork, "--network-alias", id,
		"--volume", filepath.Join(c.dir, id)+":/etc/watchcast", "--volume", "/data",
		"--publish", c.nats(id)+":4222", "--publish", "127.0.0.1:"+c.ports[id][1]+":8080",
		"--entrypoint", "/watchcast", "watchcast", "node", "--config", "/etc/watchcast/watchcast.yaml"))
}

// start starts a node that joins.
func (c *drill) start(id string, settings ...string) {
	c.t.Helper()
	c.run(id, settings...)
	c.awaitReady(id)
}

// restart restarts nodes one at a time, with extra settings.
func (c *drill) restart(ids []string, more ...string) {
	c.t.Helper()
	for _, id := range ids {
		c.settings(id, append(more, "peers: {n1: n1, n2: n2, n3: n3}", "cluster-secret-file: /etc/watchcast/secrets")...)
		c.must(c.docker("restart", "--time", "15", c.container(id)))
		c.awaitReady(id)
	}
}

// awaitReady waits until the health check of a node succeeds.
func (c *drill) awaitReady(id string) {
	c.t.Helper()
	var last output
	defer func() {
		if c.t.Failed() {
			c.t.Log(last.err, c.docker("logs", "--tail", "30", c.container(id)))
		}
	}()
	c.eventually(id+" is ready", func() bool {
		last = c.docker("exec", c.container(id), "/watchcast", "health")
		return last.err == nil
	})
}

func (c *drill) awaitLog(id, pattern string) {
	c.t.Helper()
	c.eventually(id+" logs "+pattern, func() bool {
		return c.command("sh", "-c", "docker logs "+c.container(id)+" 2>&1 | grep -q '"+pattern+"'").err == nil
	})
}

// watchcast runs an HTTP admin command against a node, as the administrator.
func (c *drill) watchcast(id string, args ...string) output {
	args = append(args, "--http", "127.0.0.1:"+c.ports[id][1], "--user", "admin", "--password", "drill")
	if _, err := os.Stat(filepath.Join(c.dir, id, "node.pem")); err == nil {
		args = append(args, "--certs", filepath.Join(c.dir, id))
	}
	return c.command("watchcast", args...)
}
