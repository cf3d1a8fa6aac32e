package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/sim/history"
	"github.com/watchcast/watchcast/sim/kernel"
)

const (
	raftPort, routesPort = 7000, 6222
	user, password       = "app", "only-simulated"
	stopTimeout          = 90 * time.Second // systemd's, after which it kills the node
)

// service is a program that runs on its own host throughout a run. Its name is also that of its directory.
type service struct {
	name     string
	host     *kernel.Host
	process  *kernel.Process // nil while it is down
	logLines int
}

// member is a node across its restarts.
type member struct {
	service
	node     *node.Node // nil until it has started
	replaced bool       // it has lost its disk, and joins instead of bootstrapping
}

var members []*member

// nodeActivities run inside each node's process until it closes, like an application that embeds the node.
var nodeActivities = []func(*node.Node){recordChanges, watchSlowly, mirrorInProcess, readInProcess}

func startCluster() {
	users := fmt.Appendf(nil, "authorization { users = [{user: %q, password: %q}] }", user, password)
	check("the simulator", errors.Join(os.Mkdir("backups", 0o700), os.WriteFile("nats.conf", users, 0o600)))
	for i := range setup.nodes {
		host := &kernel.Host{IP: fmt.Sprint("192.0.2.", i+1)}
		members = append(members, &member{service: service{name: fmt.Sprint("n", i+1), host: host}})
	}
	for _, m := range members {
		m.start()
	}
	recoveryLimit.await(unreadyNode)
}

func (m *member) config() node.Config {
	c := node.Config{
		ID:            m.name,
		DataDir:       m.name,
		Peers:         make(map[string]string),
		ClusterSecret: "a secret that is only simulated",
		Insecure:      !setup.secure,
		NATS:          m.host.IP + ":4222",
		HTTP:          m.host.IP + ":8080",
		BeaconPeriod:  setup.beacons,
		BackupDir:     "backups",
		Logger:        newLogger(m.name, &m.logLines),
	}
	if setup.secure {
		c.NATSConfig, c.HTTPUsersOnly = "nats.conf", true
	}
	if setup.small {
		c.MaxLogBytes, c.Ring.Slots = 1<<20, 2048
	}
	for _, peer := range members {
		c.Peers[peer.name] = peer.host.IP
		if m.replaced {
			c.AutoJoin = append(c.AutoJoin, peer.host.IP)
		}
	}
	return c
}

func (m *member) running() bool { return m.process != nil && !m.process.Frozen() }
func (m *member) up() bool      { return m.running() && m.node != nil }

func (m *member) start() {
	m.process = m.host.Spawn()
	m.process.Go(func() {
		n, err := node.Start(ctx, m.config())
		if err != nil {
			check(m.name, history.Recovers.Errorf("the node does not start: %v", err))
		}
		if m.process == kernel.Self() { // otherwise it is being killed
			m.node = n
		}
		for _, activity := range nodeActivities {
			go activity(n)
		}
	})
}

func (m *member) stop() {
	n, p, closed := m.node, m.process, make(chan error, 1)
	m.node, m.process = nil, nil
	p.Go(func() { closed <- n.Close() })
	select {
	case <-closed:
		p.Exit()
	case <-time.After(stopTimeout):
		check(m.name, history.Recovers.Errorf("the node has not closed after %v", stopTimeout))
	}
}

func (m *member) kill() {
	p := m.process
	m.node, m.process = nil, nil
	p.Kill(m.name)
}

// replaceDisk follows "Replace a lost disk" in docs/cluster.md.
func (m *member) replaceDisk() {
	operatorLimit.await(func() error {
		if err := administer((*node.Node).Remove, m); !errors.Is(err, node.ErrUnknownMember) {
			return err
		}
		return nil
	})
	check("the simulator", os.RemoveAll(m.name))
	m.replaced = true
	m.start()
	operatorLimit.await(m.notVoting)
}

func (m *member) notVoting() error {
	for _, peer := range members {
		if !peer.up() || !slices.ContainsFunc(peer.node.Members(), func(v node.Member) bool { return v.ID == m.name && v.Voter }) {
			return fmt.Errorf("%s does not list %s as a voter", peer.name, m.name)
		}
	}
	return nil
}

// administer asks the leader to change a member.
func administer(change func(*node.Node, context.Context, string) error, m *member) error {
	at := leader()
	if !at.up() {
		return node.ErrNoLeader
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	n, result := at.node, make(chan error, 1)
	at.process.Go(func() { result <- change(n, ctx, m.name) })
	select {
	case err := <-result:
		return err
	case <-ctx.Done(): // the leader may have been killed
		return ctx.Err()
	}
}

// leader returns the member that most nodes follow, or any member if there is none.
func leader() *member {
	followers := make(map[string]int)
	for _, m := range members {
		if m.up() {
			followers[m.node.Leader()]++
		}
	}
	return slices.MaxFunc(members, func(a, b *member) int { return followers[a.name] - followers[b.name] })
}

func (m *member) peers() []*member {
	return slices.DeleteFunc(slices.Clone(members), func(peer *member) bool { return peer == m })
}

func isNode(h *kernel.Host) bool {
	return slices.ContainsFunc(members, func(m *member) bool { return m.host == h })
}

func unreadyNode() error {
	for _, m := range members {
		if !m.up() {
			return fmt.Errorf("%s has not started", m.name)
		}
		if r := fetch(m.request(ctx, "GET", "/readyz", nil)); r.status != http.StatusOK {
			return fmt.Errorf("%s is not ready: %s", m.name, strings.TrimSpace(r.body))
		}
	}
	return nil
}

// natsURLs lists every node, starting with the given one.
func natsURLs(first int) string {
	var login string
	if setup.secure {
		login = user + ":" + password + "@"
	}
	var urls []string
	for i := range members {
		urls = append(urls, "nats://"+login+members[(first+i)%len(members)].host.IP+":4222")
	}
	return strings.Join(urls, ",")
}
