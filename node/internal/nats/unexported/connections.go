package unexported

import (
	"crypto/tls"
	"net"
	"reflect"
	"sync/atomic"
	"unsafe"

	"github.com/nats-io/nats-server/v2/server"
)

// Client is nats-server's state of a connection, which may also be a route. The methods in this
// file work with any version of nats-server.
type Client struct{ p unsafe.Pointer }

// ClientOf converts what [server.Server.GetClient] returns, or what the server passes to
// [server.Authentication].
func ClientOf(c server.ClientAuthentication) Client {
	if v := reflect.ValueOf(c); v.Type() == reflect.PointerTo(clientType) {
		return Client{v.UnsafePointer()}
	}
	return Client{}
}

// ID returns the client's ID in its server.
func (c Client) ID() uint64 { return types.client(c.p).GetID() }

// TLS returns the state of the connection's TLS, or nil.
func (c Client) TLS() *tls.ConnectionState { return types.client(c.p).GetTLSConnectionState() }

// Conn returns the connection, including its TLS, or nil if it is closed or there is no such client.
func (c Client) Conn() net.Conn {
	if c.p == nil || !found(clientMu, clientConn) {
		return nil
	}
	clientMu.of(c.p).RLock()
	defer clientMu.of(c.p).RUnlock()
	return *clientConn.of(c.p)
}

// Pings returns the number of unanswered pings, and whether it is known.
func (c Client) Pings() (unanswered int, ok bool) {
	if !found(clientMu, clientPings) {
		return 0, false
	}
	clientMu.of(c.p).RLock()
	defer clientMu.of(c.p).RUnlock()
	return *clientPings.of(c.p), true
}

// ForgetPings counts all but one of the pings as answered. [Client.Pings] must be known.
func (c Client) ForgetPings() {
	c.Lock()
	defer c.Unlock()
	*clientPings.of(c.p) = min(*clientPings.of(c.p), 1)
}

// FlushDeliveries does what nats-server does after each read from a client: it tells the receivers
// of the messages that no more are coming. Until then, their writers can hold back anybody's
// messages, to combine them with the next ones. Only an [Interceptor] may call it, for its sender.
func (c Client) FlushDeliveries() {
	if !found(clientReceivers, clientMu, clientProducers, clientWakeup) ||
		clientReceivers.typ.Kind() != reflect.Map || clientReceivers.typ.Key() != reflect.PointerTo(clientType) {
		return
	}
	receivers := clientReceivers.value(c.p)
	for key := range receivers.Seq() {
		to := Client{key.UnsafePointer()}
		to.Lock()
		*clientProducers.of(to.p)--
		to.Wake()
		to.Unlock()
	}
	receivers.Clear()
}

// SharedRules is the compiled form of one [server.Permissions]. nats-server builds that for each
// client, where it takes a third of the heap, and never changes it.
type SharedRules struct{ first atomic.Pointer[opaque] }

// Share makes a client use the same copy as the first one. The client must just have been registered
// with those permissions.
func (r *SharedRules) Share(c Client) {
	if !Exact() || c.p == nil {
		return
	}
	c.Lock()
	defer c.Unlock()
	if own := clientRules.pointer(c.p); own != nil && !r.first.CompareAndSwap(nil, (*opaque)(own)) {
		first := unsafe.Pointer(r.first.Load())
		rulesPublish.value(own).Set(rulesPublish.value(first))
		rulesSubscribe.value(own).Set(rulesSubscribe.value(first))
	}
}

// Routes returns a server's routes.
func Routes(s *server.Server) (routes []Client) {
	if !found(serverMu, serverRoutes) || serverRoutes.typ.String() != "map[string][]*server.client" {
		return nil
	}
	p := unsafe.Pointer(s)
	serverMu.of(p).RLock()
	defer serverMu.of(p).RUnlock()
	for _, pool := range serverRoutes.value(p).Seq2() {
		for _, route := range pool.Seq2() {
			if !route.IsNil() {
				routes = append(routes, Client{route.UnsafePointer()})
			}
		}
	}
	return routes
}

// SetRouteResolver makes a server resolve the host names of its routes with resolver, which has the
// LookupHost method of [net.Resolver].
func SetRouteResolver(o *server.Options, resolver any) {
	clusterResolver.set(unsafe.Pointer(&o.Cluster), resolver)
}
