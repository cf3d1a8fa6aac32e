//go:build docker

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

var (
	// leads matches where a session shows which node is the leader.
	leads = regexp.MustCompile(`(?m)"leader": "(n\d)"|^(n\d) .* leader$`)

	columns = regexp.MustCompile(`  +`)
)

// TestDemoSessions runs the sessions in the docs that need the demo, and compares their output.
// Numbers and the leader may differ. It also checks the claims in the comments next to the
// commands.
func TestDemoSessions(t *testing.T) {
	var text string
	for _, page := range []string{"docs/guide/cluster.md", "README.md", "docs/guide/install.md"} { // the last one removes the demo
		text += readPage(t, page)
	}
	c := startCluster(t)
	c.demoRuns()
	c.env = append(c.env, "COMPOSE_PROJECT_NAME="+project, "PATH="+bin+":"+os.Getenv("PATH"), "XDG_CONFIG_HOME="+t.TempDir())
	promises := c.promises()
	typed := 0
	for _, s := range session.FindAllStringSubmatch(text, -1) {
		inPage := "n2"
		if shown := leads.FindStringSubmatch(s[1]); shown != nil {
			inPage = shown[1] + shown[2]
		} else if !strings.Contains(s[1], "docker compose") {
			continue
		}
		leader := c.leader(c.nodes).name
		for _, step := range prompt.Split(s[1], -1)[1:] {
			command, printed := cutCommand(step)
			typed++
			command = c.shows(command, printed, inPage, leader)
			said := strings.TrimLeft(remark.FindString(step), " #")
			if check := promises[said]; check != nil {
				check(command)
				delete(promises, said)
			}
		}
		if strings.Contains(s[1], "compose kill") && !strings.Contains(s[1], "compose start") {
			c.typed("docker compose start n1 n2 n3")
			for _, m := range c.nodes {
				c.awaitReady(m)
			}
		}
	}
	if typed < 12 {
		t.Errorf("the page has %d commands for the demo; are they still found?", typed)
	}
	for said := range promises {
		t.Errorf("no command has the remark %q any more", said)
	}
}

// typed runs a command of the page, in the directory of compose.yaml, and returns what it prints.
func (c *cluster) typed(command string) string {
	c.t.Helper()
	here := []string{"docker compose", os.Getenv("COMPOSE")}
	for i, m := range c.nodes {
		here = append(here, fmt.Sprintf("127.0.0.1:%d", 4222+i), strings.TrimPrefix(m.url, "nats://"),
			fmt.Sprintf("127.0.0.1:%d", 8080+i), strings.TrimPrefix(m.http, "http://"))
	}
	if strings.HasPrefix(command, "watchcast ") { // only the containers know the names of the nodes
		here = append(here, "watchcast ", "docker exec "+c.container("n1")+" /watchcast ")
	}
	return c.must(c.command("bash", "-c", "cd .. && "+strings.NewReplacer(here...).Replace(command)))
}

// shows reruns a command until it prints what the page shows, with the actual leader in place of
// the page's. It returns the command as it was run.
func (c *cluster) shows(command, printed, inPage, leader string) (typed string) {
	c.t.Helper()
	var out string
	defer func() { c.t.Logf("$ %s\n%s", typed, out) }()
	c.eventually(fmt.Sprintf("%s prints what the page shows:\n%s", command, printed), func() bool {
		names := strings.NewReplacer(inPage, leader, leader, inPage)
		typed = names.Replace(command)
		out = c.typed(typed)
		// Members are in the order of their names. The demo has no n4.
		lines := slices.Sorted(strings.Lines(names.Replace(printed)))
		lines = slices.DeleteFunc(lines, func(line string) bool { return strings.HasPrefix(line, "n4 ") })
		want := columns.ReplaceAllString(wanted(strings.Join(lines, "")), " +")
		if regexp.MustCompile(want).MatchString(out) {
			return true
		}
		leader = c.leader(c.nodes).name // the leader may have changed since the last attempt
		return false
	})
	return typed
}

// promises returns checks for the claims that the page makes next to commands. Each check receives
// the command after it has run.
func (c *cluster) promises() map[string]func(command string) {
	return map[string]func(string){
		"both subscribers print it": func(string) {
			for _, s := range []string{"subscriber-1", "subscriber-2"} {
				c.eventually(s+" shows mykey", func() bool {
					return strings.Contains(c.must(c.docker("logs", c.container(s))), "mykey")
				})
			}
		},
		"changes keep arriving": func(string) {
			since := time.Now().Format(time.RFC3339Nano)
			c.eventually("subscriber-1 shows further changes", func() bool {
				return strings.Contains(c.must(c.docker("logs", "--since", since, c.container("subscriber-1"))), "demo.count")
			})
		},
		"all nodes are healthy again": func(command string) {
			c.eventually("all nodes are healthy", func() bool {
				return strings.Count(c.typed(command), "(healthy)") == len(c.nodes)
			})
		},
		"then n2 and n3: no data is lost": func(command string) {
			restarted := command[strings.LastIndex(command, " ")+1:]
			for _, m := range c.nodes {
				if m.name != restarted {
					c.typed(strings.TrimSuffix(command, restarted) + m.name)
				}
				for _, m := range c.nodes {
					c.awaitReady(m)
				}
			}
			for _, m := range c.nodes {
				mustMatch(c.t, "mykey at "+m.name, m.nats("req", "kv.get.mykey", ""), "hello")
			}
		},
		"removes containers, network and data": func(string) {
			label := "label=com.docker.compose.project=" + project
			for _, left := range [][]string{{"ps", "--all"}, {"network", "ls"}, {"volume", "ls"}} {
				if out := c.must(c.docker(append(left, "--quiet", "--filter", label)...)); out != "" {
					c.t.Errorf("docker compose down leaves what docker %s shows: %s", strings.Join(left, " "), out)
				}
			}
		},
	}
}

// TestDockerRun runs the manual's command for a single node. The host reaches both ports, and a new
// container has the keys.
func TestDockerRun(t *testing.T) {
	const name = project + "-single"
	c := &cluster{t: t, env: os.Environ()}
	natsAddress, httpAddress := "127.0.0.1:"+freePort(t), "127.0.0.1:"+freePort(t)
	command := mustMatch(t, "install.md", readPage(t, "docs/guide/install.md"), "(?s)```sh\n(docker run .*?)```")[1]
	for old, own := range map[string]string{
		"docker run": "docker run --detach --pull never --name " + name, "watchcast:/data": name + ":/data",
		"127.0.0.1:4222:": natsAddress + ":", "127.0.0.1:8080:": httpAddress + ":",
	} {
		if !strings.Contains(command, old) { // or the test would use a real port or volume
			t.Fatalf("the manual's command does not contain %q", old)
		}
		command = strings.Replace(command, old, own, 1)
	}
	remove := func() {
		c.docker("rm", "--force", name)
		c.docker("volume", "rm", name)
	}
	remove()
	t.Cleanup(remove)
	watchcast := func(args ...string) output { return c.command(filepath.Join(bin, "watchcast"), args...) }
	run := func() {
		c.must(c.command("sh", "-c", command))
		c.eventually("the node is ready", func() bool { return watchcast("health", "--http", httpAddress).err == nil })
	}
	run()
	c.must(watchcast("put", "-s", natsAddress, "k", "kept"))
	c.must(c.docker("rm", "--force", name))
	run()
	if got := c.must(watchcast("get", "-s", natsAddress, "k")); got != "kept" {
		t.Errorf("the value in a new container is %q, want kept", got)
	}
}
