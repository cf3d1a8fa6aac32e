package broker

import (
	"cmp"
	"crypto/subtle"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nkeys"

	"github.com/watchcast/watchcast/internal/base/errno"
	"github.com/watchcast/watchcast/internal/network/reload"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/listen"
	"github.com/watchcast/watchcast/node/internal/nats/delivery"
	"github.com/watchcast/watchcast/node/internal/nats/loops"
	"github.com/watchcast/watchcast/node/internal/nats/unexported"
)

// Embedded configures the embedded server. Addresses are host:port; with port 0 the system chooses
// a free port.
type Embedded struct {
	Listen          string   // address for clients; if empty, they connect only in-process
	Routes          string   // address for routes; if empty, the server accepts none
	RoutesAdvertise string   // address that other servers dial, if it differs from Routes
	JoinRoutes      []string // the other servers' Routes addresses
	// Secrets returns the route passwords that this server accepts. It sends the first one itself.
	Secrets     func() ([]string, error)
	RoutesTLS   *tls.Config // for both ends of a route; if nil, File's TLS applies
	Members     Members     // if nil, a secret or certificate suffices for a route
	MaxPayload  int         // largest message, in bytes
	MaxClients  int
	NoAdvertise bool    // do not tell clients the addresses of the servers
	File        *Config // users and certificates; may be nil
	// Opened, if not nil, keeps out clients until it is closed. It needs Routes.
	Opened      <-chan struct{}
	RoutePing   time.Duration // ping interval on routes; 0 means routePing
	ClientWrite time.Duration // write deadline for clients; 0 means clientWrite
	MinGroup    int           // subscriptions that form a group; 0 means minGroup
	GroupPeriod time.Duration // between searches for those; 0 means groupPeriod
}

// Write deadlines: how long a connection may take to accept one flush from the server. Package
// uplink renews them while a backlog keeps moving, and disconnects a client with a large one earlier.
const (
	clientWrite = 5 * time.Second
	routeWrite  = 2 * time.Second
)

// maxClosedClients is how many closed connections the server remembers, each with all its
// subscriptions. nats-server's own 10,000 can exhaust the memory of an otherwise empty node.
const maxClosedClients = 128

// handshakeTimeout is the default time for each step of a client's login: the TLS handshake, the
// WebSocket handshake and the credentials. When thousands of clients connect together, they take
// turns on the same cores, and all finish late. nats-server's 2 s would discard that work, and make
// them start over.
const handshakeTimeout = 30 * time.Second

// An idle client is pinged every clientPing, so that load balancers and NATs keep its connection.
// nats-server's own interval is two minutes. A client that does not reply, such as a suspended one,
// is disconnected after clientSilence.
const (
	clientPing    = 30 * time.Second
	clientSilence = 6 * time.Minute
)

// routePing is the ping interval on routes. A route is closed after two unanswered pings, unless
// package uplink finds that they wait behind a large revision.
const routePing = 500 * time.Millisecond

// noListener is the address for clients of a server that must not listen for any. Its port is
// invalid, so no socket is opened. nats-server reports that as a fatal error, but keeps running and
// starts its routes.
//
// WORKAROUND(nats-io/nats-server): use DontListen when it no longer keeps the routes from starting.
// TestNATSOff pins this.
const noListener = "127.0.0.1:65536"

// NATSServer is the embedded nats-server. It is an interface to save compile time: nats-server's
// types refer to generic types, whose methods Go recompiles for every package that can reach them
// through the fields or methods of a type such as [Broker]. This package calls natsServer where it
// needs the concrete type.
type NATSServer interface {
	AccountStatz(*server.AccountStatzOptions) (*server.AccountStatz, error)
	Addr() net.Addr
	ClientURL() string
	ClusterAddr() *net.TCPAddr
	DisconnectClientByID(id uint64) error
	InProcessConn() (net.Conn, error)
	NumClients() int
	NumRemotes() int
	NumRoutes() int
	NumSlowConsumers() int64
	NumSlowConsumersClients() uint64
	NumStalledClients() int64
	Routez(*server.RoutezOptions) (*server.Routez, error)
	Shutdown()
	Varz(*server.VarzOptions) (*server.Varz, error)
	WaitForShutdown()
}

// instance is one run of the embedded server. [Broker.Seal] replaces it.
type instance struct {
	server    NATSServer
	auth      *clientAuth
	interest  func(subject string) bool // see [Broker.Interest]
	routeBase uint64                    // added to route IDs, which restart from the same number in each new server
}

// Server returns the embedded server, or nil with external NATS.
func (b *Broker) Server() NATSServer {
	if current := b.instance.Load(); current != nil {
		return current.server
	}
	return nil
}

func (b *Broker) auth() *clientAuth {
	if current := b.instance.Load(); current != nil {
		return current.auth
	}
	return nil
}

// natsServer returns the embedded server with all its methods.
func natsServer(b *Broker) *server.Server { return b.Server().(*server.Server) }

// startServer starts the embedded server. A child process that the application forks at the same
// time can briefly hold an address that checkFree has just released, in which case startServer
// retries.
func (b *Broker) startServer() error {
	for {
		if err := b.tryServer(); !errors.Is(err, errAddressTaken) {
			return err
		}
		b.stopServer()
	}
}

var errAddressTaken = errors.New("node: an address of the NATS server was taken just after it was checked")

func (b *Broker) tryServer() error {
	e := &b.options.Embedded
	if err := errors.Join(checkFree("NATS", e.Listen), checkFree("Routes", e.Routes), checkFree("NATSConfig", e.File.Websocket())); err != nil {
		return err
	}
	b.keys, b.public = make(map[string]nkeys.KeyPair), make(map[string]string)
	for _, user := range []string{publisherUser, serviceUser, anonymousUser} {
		key, err := nkeys.CreateUser()
		if err != nil {
			return fmt.Errorf("node: generate a key for the NATS server: %w", err)
		}
		b.keys[user] = key
		if b.public[user], err = key.PublicKey(); err != nil {
			return fmt.Errorf("node: generate a key for the NATS server: %w", err)
		}
	}
	o, err := ServerOptions(&b.options, b.public)
	if err != nil {
		return err
	}
	// A route that breaks during a DNS outage is then reestablished. A late answer applies only to the
	// next dial. If another cluster has taken over a remembered address, its gate refuses the route.
	unexported.SetRouteResolver(o, b.names)
	b.installRouteGate(o)
	auth, err := installClientAuth(b.alive, o, cmp.Or(e.File, &Config{options: new(server.Options)}))
	if err != nil {
		return err
	}
	auth.opened = e.Opened
	if err := b.runServer(o, auth, func() { reloadWebsocketTLS(o, e.File, b.log) }); err != nil {
		return err
	}
	if e.Listen != "" {
		b.url = b.Server().ClientURL()
	}
	if addr := b.Server().ClusterAddr(); addr != nil {
		b.routesAddr = net.JoinHostPort(addr.IP.String(), strconv.Itoa(addr.Port))
	}
	return nil
}

// runServer creates a server, calls created, and starts the server.
func (b *Broker) runServer(o *server.Options, auth *clientAuth, created func()) error {
	e := &b.options.Embedded
	s, err := server.NewServer(o)
	if err != nil {
		return fmt.Errorf("node: set up the NATS server: %w", err)
	}
	auth.server, auth.groups = s, delivery.New(s, b.options.Subjects.PublishedByNodes())
	offerServerID(o, s.ID())
	created()
	b.brake.attach(s)
	if b.options.Loops != nil {
		loops.Attach(b.options.Loops, s)
	}
	fatal := make(chan string, 1)
	var skippedListener atomic.Bool
	s.SetLoggerV2(logger{
		log:  b.log.With("part", "broker"),
		gets: strings.TrimSuffix(b.options.Subjects.Request("get", "k"), "k"),
		fatal: func(text string) {
			if e.Listen == "" && strings.Contains(text, noListener) {
				skippedListener.Store(true)
				return
			}
			select {
			case fatal <- text:
			default: // the first one is the cause
			}
		},
	}, false, false, false)
	b.running = o
	b.instance.Store(&instance{server: s, auth: auth, interest: s.GlobalAccount().SubscriptionInterest, routeBase: uint64(rand.Uint32()) << 20})
	b.serving.Go(s.Start)
	if e.Listen == "" && !o.DontListen {
		return awaitServer(fatal, func(poll time.Duration) bool {
			time.Sleep(poll / 10)
			return skippedListener.Load() && (e.Routes == "" || s.ClusterAddr() != nil)
		})
	}
	return awaitServer(fatal, s.ReadyForConnections)
}

// startAttempts yields until startTimeout has passed. An attempt uses up at most a fifth of that, so
// that a start does not fail because the host paused the process, and the server with it.
func startAttempts(yield func() bool) {
	for waited := time.Duration(0); waited < startTimeout; {
		began := time.Now()
		if !yield() {
			return
		}
		waited += min(time.Since(began), startTimeout/5)
	}
}

// awaitServer waits until the server is ready or reports a fatal error.
func awaitServer(fatal <-chan string, ready func(time.Duration) bool) error {
	for range startAttempts {
		ok := ready(startPoll)
		select {
		case text := <-fatal:
			// WORKAROUND(nats-io/nats-server): remove when Start returns an error.
			// TestAddressTakenAfterCheck pins the text.
			if strings.HasSuffix(strings.TrimSuffix(text, `"`), ": "+errno.AddrInUse.Error()) {
				return errAddressTaken
			}
			return fmt.Errorf("%w: NATS server: %s", errs.ErrListen, text)
		default:
		}
		if ok {
			return nil
		}
	}
	return fmt.Errorf("node: the NATS server was not ready within %v", startTimeout)
}

func (b *Broker) stopServer() {
	if b.Server() != nil {
		b.Server().Shutdown()
		b.Server().WaitForShutdown()
		b.serving.Wait()
	}
}

// ServerOptions returns the options for nats-server, with limits that keep a slow client from
// delaying the publisher. public holds the public keys of the built-in users, by name.
func ServerOptions(s *Options, public map[string]string) (*server.Options, error) {
	e := &s.Embedded
	o := serverOptions(e.File, s.Logger)
	o.ServerName, o.Cluster.Name = s.ID, protocol.EmbeddedCluster
	o.NoSigs = true
	// Every wildcard subscription would scan the whole cache, on every server, and a watch starts
	// with three. Each connection still caches the subjects that it publishes to.
	o.NoSublistCache = true
	o.MaxClosedClients = maxClosedClients
	o.MaxConn = e.MaxClients + ownConns
	o.MaxPayload = int32(e.MaxPayload)
	o.MaxPending = maxPending
	o.TLSTimeout = cmp.Or(o.TLSTimeout, handshakeTimeout.Seconds())
	o.PingInterval, o.MaxPingsOut = clientPing, int(clientSilence/clientPing) // routes have their own, below
	// Otherwise the server pings a client after 2 s. During a login, nats.go treats that as a protocol
	// error. A publisher that has closed its connection resets it, and loses the writes that the
	// [brake] has left in its socket.
	o.DisableShortFirstPing = true
	o.WriteDeadline, o.Cluster.WriteDeadline = cmp.Or(e.ClientWrite, clientWrite), routeWrite
	// WORKAROUND(nats-io/nats-server): keep this while TestRouteSendsNothingAfterHalfAMessage fails
	// without it. By default, if a write times out on a route that is already closing, the server drops
	// the rest of that write, but still sends later messages, which the peer takes for that rest.
	o.Cluster.WriteTimeout = server.WriteTimeoutPolicyClose
	setUsers(o, e.File, users(s.Subjects, public), public[anonymousUser], s.Subjects)
	var err error
	if o.Host, o.Port, err = address(cmp.Or(e.Listen, noListener)); err != nil || e.Routes == "" {
		return o, err
	}
	if o.Cluster.Host, o.Cluster.Port, err = address(e.Routes); err != nil {
		return nil, err
	}
	auth, err := newRouteAuth(e, s.Logger)
	if err != nil {
		return nil, err
	}
	o.CustomRouterAuthentication = auth
	o.Cluster.Username, o.Cluster.Password = routeUser, auth.password()
	if e.RoutesTLS != nil {
		o.Cluster.TLSConfig = e.RoutesTLS
	}
	o.Cluster.PingInterval = cmp.Or(e.RoutePing, routePing)
	o.Cluster.MaxPingsOut = 2
	o.Cluster.PoolSize = -1 // a single route per server keeps events in order; see ADR 2
	o.Cluster.Advertise = e.RoutesAdvertise
	o.Cluster.NoAdvertise = e.NoAdvertise
	// Servers discover each other by gossip. By default nats-server retries a gossiped route only
	// once, which would leave this server isolated after a network fault. With these options it
	// retries every second, even for removed members, and logs the failure once an hour.
	o.Cluster.ConnectRetries, o.ReconnectErrorReports = math.MaxInt32, server.DEFAULT_CONNECT_ERROR_REPORTS
	for _, addr := range e.JoinRoutes {
		o.Routes = append(o.Routes, routeURL(o, addr))
	}
	return o, nil
}

func routeURL(o *server.Options, addr string) *url.URL {
	return &url.URL{Scheme: "nats-route", Host: addr, User: url.UserPassword(o.Cluster.Username, o.Cluster.Password)}
}

// address splits host:port. nats-server's value for any free port is -1.
func address(addr string) (host string, port int, err error) {
	host, text, err := net.SplitHostPort(addr)
	if err == nil {
		port, err = strconv.Atoi(text)
	}
	if err != nil {
		return "", 0, fmt.Errorf("node: address of the NATS server: %w", err)
	}
	if port == 0 {
		port = server.RANDOM_PORT
	}
	return host, port, nil
}

// users returns the built-in users, each with only the permissions that it needs. The publisher
// cannot reply to requests, and the service cannot publish events, because a request chooses its
// reply subject and could choose an event's.
func users(s nats.Subjects, public map[string]string) []*server.NkeyUser {
	nothing := []string{">"}
	events, requests := s.PublishedByNodes(), s.AnsweredByNodes()
	user := func(name string, publish, subscribe *server.SubjectPermission) *server.NkeyUser {
		return &server.NkeyUser{
			Nkey:        public[name],
			Permissions: &server.Permissions{Publish: publish, Subscribe: subscribe},
		}
	}
	return []*server.NkeyUser{
		user(publisherUser,
			&server.SubjectPermission{Allow: events},
			&server.SubjectPermission{Deny: nothing}),
		user(serviceUser,
			&server.SubjectPermission{Deny: slices.Concat(events, requests, []string{serverRequests})},
			&server.SubjectPermission{Allow: append([]string{"$SRV.>", s.Beacon(), s.Progress(), s.Ack(), s.Reset(), s.Flood(), s.Flood() + ".>"}, requests...)}),
		{Nkey: public[anonymousUser], Permissions: restrict(nil, s)},
	}
}

// checkFree fails if addr cannot be listened on. Another process may still take the address before
// the server does, but the common mistake gets a clear message, which nats-server does not provide.
func checkFree(field errs.Field, addr string) error {
	if addr == "" {
		return nil
	}
	l, err := listen.TCP(addr)
	if err != nil {
		return errs.Listen(field, addr, err)
	}
	return l.Close()
}

// routeAuth authenticates incoming routes. It implements [server.Authentication].
//
// With [Embedded.RoutesTLS], the certificate has already authenticated the other server, so its
// password is ignored.
type routeAuth struct {
	first  []string // the secrets at startup; nats-server sends the first one for as long as it runs
	now    *reload.Value[[]string]
	secure bool
}

func newRouteAuth(e *Embedded, log *slog.Logger) (*routeAuth, error) {
	first, err := e.Secrets()
	return &routeAuth{first, reload.New("cluster secrets", first, e.Secrets, log), e.RoutesTLS != nil}, err
}

// password returns the password that this server sends to others.
func (a *routeAuth) password() string {
	if len(a.first) == 0 {
		return ""
	}
	return a.first[0]
}

// Check implements [server.Authentication]. The secrets from startup stay valid, because other
// servers that started with them keep sending them until they restart. nats-server can change its
// password only in a reload, which closes routes.
func (a *routeAuth) Check(c server.ClientAuthentication) bool {
	if a.secure {
		return true
	}
	known := append(slices.Clone(a.first), a.now.Read()...)
	if len(known) == 0 {
		known = []string{""}
	}
	presented, ok := c.GetOpts(), 0
	for _, secret := range known {
		ok |= subtle.ConstantTimeCompare([]byte(secret), []byte(presented.Password))
	}
	return presented.Username == routeUser && ok == 1
}
