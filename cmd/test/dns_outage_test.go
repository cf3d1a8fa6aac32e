package test

import (
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestFailoverWithoutDNS: if DNS goes silent as the leader dies, the others elect a leader and
// forward requests to it.
func TestFailoverWithoutDNS(t *testing.T) {
	t.Parallel()
	name := func(i int) string { return fmt.Sprintf("n%d.watchcast.test", i+1) }
	c := clitest.NewCluster(t, 3, name)
	servers := make([]*dnsServer, len(c.Nodes)) // one per process, to see what each has resolved
	start := func(i int) {
		servers[i] = startDNS(t)
		for j := range c.Nodes {
			servers[i].setText(name(j), "127.0.0.1")
		}
		c.Nodes[i] = clitest.StartProcess(t, slices.Concat(c.Env, []string{servers[i].env()}), withFlag(c.Args[i], "--http", "127.0.0.1:0")...)
	}
	for i := range c.Nodes {
		start(i)
	}
	for _, p := range c.Nodes {
		p.AwaitReady()
	}
	first := c.Leader()
	for i, p := range c.Nodes { // so that the followers have no Raft connection with each other
		if i != first {
			p.Kill()
			start(i)
			c.Nodes[i].AwaitReady()
		}
	}
	for _, dns := range servers {
		for j := range c.Nodes {
			wait.Eventually(t, "each node has resolved "+name(j), func() bool { return dns.hasAnswered(name(j)) })
		}
	}
	dead := c.Leader()
	for _, dns := range servers {
		dns.silence()
	}
	c.Nodes[dead].Kill()
	clitest.PutSome(t, c.Dial(), "after", 3)
	for i, p := range c.Nodes {
		if i != dead {
			wait.Eventually(t, name(i)+" accepts a write over HTTP", func() bool { return putOverHTTP(t, p) })
		}
	}
}

func putOverHTTP(t *testing.T, p *clitest.Process) bool {
	req, err := http.NewRequestWithContext(wait.Bounded(t), http.MethodPut, "http://"+p.HTTPAddr()+"/v1/kv/k", strings.NewReader("v"))
	if err != nil {
		t.Fatal(err)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return false
	}
	resp.Body.Close()
	return resp.StatusCode/100 == 2
}

// TestRoutesReconnectWithoutDNS: a route between NATS servers that breaks while DNS is silent is
// reestablished.
func TestRoutesReconnectWithoutDNS(t *testing.T) {
	t.Parallel()
	const name = "n1.watchcast.test"
	dns := startDNS(t)
	dns.setText(name, "127.0.0.1")
	c := clitest.NewCluster(t, 3, nil, dns.env()) // without n3 it does not form, so no node learns another's real address
	routes := c.Args[0][slices.Index(c.Args[0], "--routes")+1]
	link := faultnet.NewLink(t, routes, faultnet.Recording)
	_, port, _ := net.SplitHostPort(link.Addr())
	for i, join := range []string{routes, net.JoinHostPort(name, port)} { // only n2 dials
		c.Nodes[i] = clitest.StartProcess(t, c.Env, withFlag(c.Args[i], "--join-routes", join)...)
	}
	const subscription = "_watch.beacon" // the node's own, because it admits no clients yet
	wait.Eventually(t, "the route carries a subscription", func() bool { return link.Saw(subscription) })
	dns.silence()
	link.Cut()
	before := link.Count(subscription)
	wait.Eventually(t, "a new route carries it", func() bool { return link.Count(subscription) > before })
}

// TestExternalNATSFailoverWithoutDNS: a node whose NATS server fails together with DNS moves to
// another that it knows by name.
func TestExternalNATSFailoverWithoutDNS(t *testing.T) {
	t.Parallel()
	dns := startDNS(t)
	names := []string{"a.watchcast.test", "b.watchcast.test"}
	var urls []string
	var links []*faultnet.Link
	broker, _ := natstest.StartBroker(t)
	for _, name := range names {
		dns.setText(name, "127.0.0.1")
		link := faultnet.NewLink(t, broker.Addr().String())
		_, port, _ := net.SplitHostPort(link.Addr())
		links, urls = append(links, link), append(urls, "nats://"+net.JoinHostPort(name, port))
	}
	links[1].Refuse()
	clitest.StartProcess(t, []string{dns.env()}, "--data", t.TempDir(), "--nats-url", strings.Join(urls, ","), "--http", "off").AwaitReady()
	wait.Eventually(t, "the node has resolved its other server", func() bool { return dns.hasAnswered(names[1]) })
	dns.silence()
	links[0].Refuse()
	links[1].Allow()
	clitest.PutSome(t, natstest.Connect(t, broker.ClientURL()), "after", 3)
}
