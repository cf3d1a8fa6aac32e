//go:build docker

package e2e

import (
	"maps"
	"path/filepath"
	"syscall"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats"
)

// healing starts a self-healing subscriber for each node. It connects to that node first, and to
// the others when that one is down.
func (c *cluster) healing() map[string]*process {
	c.t.Helper()
	subs := make(map[string]*process)
	for _, m := range c.nodes {
		servers := m.url + "," + c.urls()
		subs[m.name] = m.watching("held."+m.name, filepath.Join(bin, "subscriber"), "-s", servers, "--state", "--json", "e2e.>", "held."+m.name)
	}
	return subs
}

// pause stops a process with SIGSTOP; resume continues it.
func (p *process) pause() { p.Signal(syscall.SIGSTOP) }

func (p *process) resume() { p.Signal(syscall.SIGCONT) }

// healed waits until each subscriber's output matches the state of the store.
func (c *cluster) healed(subs map[string]*process) {
	c.t.Helper()
	want := c.listed("e2e.>")
	for name, p := range subs {
		c.eventually("the subscriber at "+name+" shows what the store has", func() bool {
			return maps.Equal(shown(p.output()), want)
		})
	}
}

// listed returns the keys and values of the leader.
func (c *cluster) listed(pattern string) map[string]string {
	c.t.Helper()
	conn := natstest.Connect(c.t, c.urls(), nats.ClientConn()...)
	defer conn.Close()
	client, err := nats.NewClient(nats.ClientOptions{Conn: conn, Timeout: waitTimeout})
	if err != nil {
		c.t.Fatal(err)
	}
	defer client.Close()
	list, err := client.List(c.t.Context(), pattern)
	if err != nil {
		c.t.Fatal(err)
	}
	all := make(map[string]string)
	for e, err := range list.All() {
		if err != nil {
			c.t.Fatal(err)
		}
		all[e.Key] = string(e.Value)
	}
	return all
}
