package broker

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/network/tcpsock"
	"github.com/watchcast/watchcast/node/internal/nats/unexported"
)

// Members tells the NATS servers of this node's cluster from those that merely share its secret or
// CA.
type Members interface {
	// AdmitsServer reports whether the NATS server with this ID may have a route, normally because a
	// member runs it. It must not block, so it may take several calls to find out. To take an admission
	// back, call [Broker.CloseRoutesOf].
	AdmitsServer(id string) bool
	// HasCluster reports whether this node belongs to a cluster yet.
	HasCluster() bool
}

const (
	// admissionTime is how long an incoming route waits to be recognized. Either server would close
	// it after three pings. The wait also paces a server that has learned this address by gossip, and
	// redials without a pause.
	admissionTime = 2 * routePing
	admissionPoll = 5 * time.Millisecond

	warnAtRefusals = 3  // refusals of one server; a node that is joining causes fewer
	maxStrangers   = 64 // servers whose refusals are counted

	// notMember marks a refusal in both servers' logs; see [logger.write].
	notMember = "not a known member of this cluster"
	// serverProtocol, followed by its ID, is what a dialing server offers as its TLS application
	// protocol. None is ever selected.
	serverProtocol = "watchcast-server "
)

// routeGate admits only the routes from the servers of members; see ADR 26. No message crosses a
// route until the server that was dialed has admitted it.
type routeGate struct {
	broker  *Broker
	secrets server.Authentication
	tls     *tls.Config // as configured, or nil

	mu       sync.Mutex
	refusals map[string]int      // by server ID
	admitted map[net.Conn]string // the ID of the server at each socket
}

// installRouteGate adds the gate to the authentication of routes in o.
func (b *Broker) installRouteGate(o *server.Options) {
	if o.CustomRouterAuthentication == nil || b.options.Embedded.Members == nil {
		return
	}
	g := &routeGate{broker: b, secrets: o.CustomRouterAuthentication, tls: o.Cluster.TLSConfig, refusals: make(map[string]int), admitted: make(map[net.Conn]string)}
	b.gate.Store(g)
	o.CustomRouterAuthentication = g
	if g.tls != nil {
		o.Cluster.TLSConfig = g.tls.Clone()
		o.Cluster.TLSConfig.GetConfigForClient = g.acceptTLS
	}
}

// offerServerID makes a server that has yet to start send its ID in the TLS handshake of each route.
func offerServerID(o *server.Options, id string) {
	if g, ok := o.CustomRouterAuthentication.(*routeGate); ok && g.tls != nil {
		o.Cluster.TLSConfig.NextProtos = []string{serverProtocol + id}
	}
}

// acceptTLS refuses a stranger within the handshake. Right after it, this server sends its
// addresses, which the other one would pass on to its clients and its other routes.
func (g *routeGate) acceptTLS(hello *tls.ClientHelloInfo) (config *tls.Config, err error) {
	if g.tls.GetConfigForClient == nil {
		config = g.tls
	} else if config, err = g.tls.GetConfigForClient(hello); err != nil {
		return nil, err
	}
	id, offered := strings.CutPrefix(strings.Join(hello.SupportedProtos, ""), serverProtocol)
	if !offered { // release 0.22
		return config, nil
	}
	verify := config.VerifyConnection
	config = config.Clone()
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if verify != nil {
			if err := verify(state); err != nil {
				return err
			}
		}
		if !g.await(id, hello.Conn.RemoteAddr()) {
			return errors.New(notMember)
		}
		return nil
	}
	return config, nil
}

// Check implements [server.Authentication]. A reload calls it again for established routes.
func (g *routeGate) Check(c server.ClientAuthentication) bool {
	if !g.secrets.Check(c) {
		return false
	}
	if g.hasRoute(func(r *server.RouteInfo) bool { return r.Rid == c.GetID() }) {
		return true
	}
	id, own := c.GetOpts().Name, g.broker.ServerID()
	if id == own { // nats-server closes it, and stops dialing its own address
		return true
	}
	// The other server is already advertising this one to its clients, which might move here. It
	// stops that for a server in lame duck mode, until it dials again.
	retracted := g.hasRefused(id) && !g.broker.options.Embedded.Members.AdmitsServer(id)
	if retracted {
		writeTo(c, fmt.Sprintf("INFO {\"server_id\":%q,\"ldm\":true}\r\n", own))
	}
	if g.await(id, c.RemoteAddress()) && !retracted && g.admit(id, tcpsock.Under(unexported.ClientOf(c).Conn())) {
		g.yield(id)
		return true
	}
	// Without these, both servers would log a wrong secret. nats-server completes the line.
	c.GetOpts().Username = notMember
	writeTo(c, "-ERR '"+notMember+"' ")
	return false
}

// admit records the socket of a route, unless its server's admission has just been taken back. socket is
// nil with another version of nats-server.
func (g *routeGate) admit(id string, socket net.Conn) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.broker.options.Embedded.Members.AdmitsServer(id) {
		return false
	}
	maps.DeleteFunc(g.admitted, func(old net.Conn, _ string) bool { return isClosed(old) })
	if socket != nil {
		g.admitted[socket] = id
	}
	return true
}

func isClosed(conn net.Conn) bool {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := socket.SyscallConn()
	return err != nil || raw.Control(func(uintptr) {}) != nil
}

// CloseRoutesOf closes the routes that the NATS servers with these IDs have dialed.
func (b *Broker) CloseRoutesOf(servers []string) {
	g := b.gate.Load()
	if g == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for socket, id := range g.admitted {
		if slices.Contains(servers, id) {
			socket.Close()
		}
	}
}

// await reports whether a server is recognized in time.
func (g *routeGate) await(id string, from net.Addr) bool {
	members := g.broker.options.Embedded.Members
	if g.poll(admissionTime, func() bool { return members.AdmitsServer(id) }) {
		return true
	}
	if members.HasCluster() && g.countRefusal(id) >= warnAtRefusals {
		g.broker.log.Warn("refused a route from a NATS server that belongs to no member; it may be from another cluster with the same secret or CA, or from a member whose Raft port this node cannot reach",
			"address", fmt.Sprint(from))
	}
	return false
}

// yield lets one of two servers that are waiting for each other go first. Otherwise each would take
// the other's route for a duplicate of its own, and both routes would be closed.
func (g *routeGate) yield(id string) {
	if g.broker.ServerID() < id {
		g.poll(routePing/2, func() bool {
			return !g.hasRoute(func(r *server.RouteInfo) bool { return r.RemoteID == id && !isAdmitted(r) })
		})
	}
}

// poll reports whether done returns true within the limit.
func (g *routeGate) poll(limit time.Duration, done func() bool) bool {
	ctx, cancel := context.WithTimeout(g.broker.patient, limit)
	defer cancel()
	for !done() {
		if !timing.Sleep(ctx, admissionPoll) {
			return false
		}
	}
	return true
}

func (g *routeGate) hasRoute(matches func(*server.RouteInfo) bool) bool {
	z, err := g.broker.Server().Routez(nil)
	return err == nil && slices.ContainsFunc(z.Routes, matches)
}

func (g *routeGate) hasRefused(id string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.refusals[id] > 0
}

// countRefusal returns how often a server has now been refused.
func (g *routeGate) countRefusal(id string) int {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.refusals) >= maxStrangers {
		clear(g.refusals)
	}
	g.refusals[id]++
	return g.refusals[id]
}

// isAdmitted reports whether a route carries messages. nats-server lists one that it has dialed as
// soon as the other server greets it. That one sends its subscriptions, of which it always has some,
// only when it admits the route.
func isAdmitted(r *server.RouteInfo) bool { return r.NumSubs > 0 }

// writeTo bypasses nats-server to write to a connection that it is authenticating.
func writeTo(c server.ClientAuthentication, text string) {
	if conn := unexported.ClientOf(c).Conn(); conn != nil && conn.SetWriteDeadline(time.Now().Add(routePing)) == nil {
		_, _ = io.WriteString(conn, text) // an error means that the other server has left
	}
}

// ServerID returns the ID of the embedded server, which is new each time that it starts, or "" with
// external NATS.
func (b *Broker) ServerID() string {
	if b.Server() == nil {
		return ""
	}
	return natsServer(b).ID()
}
