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
	"syscall"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nkeys"

	"github.com/watchcast/watchcast/internal/reload"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/listen"
)

// Embedded are the settings of the embedded broker. The addresses are host:port; with port 0 the system
// chooses a free port.
type Embedded struct {
	Listen          string   // address for clients
	Routes          string   // address for other brokers; empty: does not listen for them
	RoutesAdvertise string   // address that other brokers dial, if it differs from Routes
	JoinRoutes      []string // addresses of other brokers' Routes
	// Secrets returns the passwords that other brokers may show. This one shows the first.
	Secrets    func() ([]string, error)
	RoutesTLS  *tls.Config // for both ends of a route; nil: the TLS of File
	MaxPayload int         // largest message, in bytes
	MaxClients int
	File       *Config       // users and certificates; may be nil
	RoutePing  time.Duration // between two pings of another broker; 0: routePing
}

// Write deadlines: how long a connection may take for all that the broker writes to it at once.
// clientWrite is enough for a client that has requested 12 MiB over a link of 2 MiB/s. Slower clients
// are disconnected before that; see [Broker.disconnectSlow].
const (
	clientWrite = 5 * time.Second
	routeWrite  = 2 * time.Second
)

// routePing is the time between two pings of another broker. After two pings without an answer the route is
// closed.
const routePing = 500 * time.Millisecond

// NATSServer is the embedded nats-server. It is an interface, because the types of nats-server reach generic ones, and Go
// compiles the methods of those again for each package that can reach them through the fields and methods of other types,
// such as [Broker]. This package uses natsServer where it needs them.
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
	ReadyForConnections(time.Duration) bool
	Routez(*server.RoutezOptions) (*server.Routez, error)
	Shutdown()
	Varz(*server.VarzOptions) (*server.Varz, error)
	WaitForShutdown()
}

// natsServer returns the embedded server with all its methods.
func natsServer(b *Broker) *server.Server { return b.Server.(*server.Server) }

// startServer starts the embedded broker. If the program starts a child process meanwhile, that can hold an address
// which checkFree has just closed. Then startServer begins again.
func (b *Broker) startServer() error {
	for {
		err := b.tryServer()
		if err == nil || errors.Is(err, syscall.EADDRINUSE) || !strings.Contains(err.Error(), syscall.EADDRINUSE.Error()) {
			return err // an error of checkFree has the number, one of nats-server only the text
		}
		b.stopServer()
	}
}

func (b *Broker) tryServer() error {
	e := &b.options.Embedded
	if err := errors.Join(checkFree("NATS", e.Listen), checkFree("Routes", e.Routes), checkFree("NATSConfig", e.File.Websocket())); err != nil {
		return err
	}
	b.keys, b.routeBase = make(map[string]nkeys.KeyPair), uint64(rand.Uint32())<<20
	b.public = make(map[string]string)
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
	s, err := server.NewServer(o)
	if err != nil {
		return fmt.Errorf("node: set up the NATS server: %w", err)
	}
	fatal := make(chan string, 1)
	s.SetLoggerV2(logger{
		log: b.log.With("part", "broker"),
		fatal: func(text string) {
			select {
			case fatal <- text:
			default: // the first one is the cause
			}
		},
	}, false, false, false)
	b.Server, b.running = s, o
	b.serving.Go(s.Start)
	if err := b.ready(fatal); err != nil {
		return err
	}
	b.url = s.ClientURL()
	return nil
}

// ready waits until the broker accepts clients, or reports a fatal error.
func (b *Broker) ready(fatal <-chan string) error {
	for end := time.Now().Add(startTime); time.Now().Before(end); {
		ok := b.Server.ReadyForConnections(startPoll)
		select {
		case text := <-fatal:
			return fmt.Errorf("%w: NATS server: %s", errs.ErrListen, text)
		default:
		}
		if ok {
			return nil
		}
	}
	return fmt.Errorf("node: the NATS server was not ready within %v", startTime)
}

func (b *Broker) stopServer() {
	if b.Server != nil {
		b.Server.Shutdown()
		b.Server.WaitForShutdown()
		b.serving.Wait()
	}
}

// ServerOptions returns the options for nats-server. public has the public keys of the broker's users,
// by name. The limits in them keep a slow client from delaying the publisher.
func ServerOptions(s *Options, public map[string]string) (*server.Options, error) {
	e := &s.Embedded
	o := serverOptions(e.File, s.Logger)
	o.ServerName = s.ID
	o.NoSigs = true
	o.MaxConn = e.MaxClients + ownConns
	o.MaxPayload = int32(e.MaxPayload)
	o.MaxPending = maxPending
	o.WriteDeadline, o.Cluster.WriteDeadline = clientWrite, routeWrite
	setUsers(o, e.File, users(s.Subjects, public), public[anonymousUser], s.Subjects)
	var err error
	if o.Host, o.Port, err = address(e.Listen); err != nil || e.Routes == "" {
		return o, err
	}
	if o.Cluster.Host, o.Cluster.Port, err = address(e.Routes); err != nil {
		return nil, err
	}
	o.Cluster.Name = "watchcast"
	auth, err := newRouteAuth(e, s.Logger)
	if err != nil {
		return nil, err
	}
	o.CustomRouterAuthentication = auth
	o.Cluster.Username, o.Cluster.Password = routeUser, auth.shown()
	if e.RoutesTLS != nil {
		o.Cluster.TLSConfig = e.RoutesTLS
	}
	o.Cluster.PingInterval = cmp.Or(e.RoutePing, routePing)
	o.Cluster.MaxPingsOut = 2
	o.Cluster.PoolSize = -1 // one route to each other broker, so that events keep their order: see ADR 14
	o.Cluster.Advertise = e.RoutesAdvertise
	// Brokers tell each other of new ones. nats-server tries only once to restore such a route, and would leave
	// this broker alone after a fault of the network. It tries once a second, also to reach members that were
	// removed, and logs that once an hour.
	o.Cluster.ConnectRetries, o.ReconnectErrorReports = math.MaxInt32, server.DEFAULT_CONNECT_ERROR_REPORTS
	for _, addr := range e.JoinRoutes {
		o.Routes = append(o.Routes, &url.URL{Scheme: "nats-route", Host: addr, User: url.UserPassword(routeUser, auth.shown())})
	}
	return o, nil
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

// users returns the broker's users, each with the permissions that it needs. The publisher cannot
// answer requests and the service cannot publish events: a request names the subject of its reply,
// which could be that of an event.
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
			&server.SubjectPermission{Allow: append([]string{"$SRV.>", s.Beacon(), s.Progress(), s.Ack(), s.Reset()}, requests...)}),
		{Nkey: public[anonymousUser], Permissions: restrict(nil, s)},
	}
}

// checkFree fails if addr cannot be listened on. Another process may still take the address before the
// broker does. But the common mistake gets a clear message, which nats-server does not give.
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

// routeAuth decides which brokers may have a route to this one. It implements [server.Authentication].
//
// With [Embedded.RoutesTLS] the certificate has proved that the other broker is of this cluster, so its
// password does not matter. Brokers of released versions still ask for it.
type routeAuth struct {
	first  []string // secrets at the start; nats-server shows the first one until it ends
	now    *reload.Value[[]string]
	secure bool
}

func newRouteAuth(e *Embedded, log *slog.Logger) (*routeAuth, error) {
	first, err := e.Secrets()
	return &routeAuth{first, reload.New("cluster secrets", first, e.Secrets, log), e.RoutesTLS != nil}, err
}

// shown returns the password that this broker shows to others.
func (a *routeAuth) shown() string {
	if len(a.first) == 0 {
		return ""
	}
	return a.first[0]
}

// Check implements [server.Authentication]. The secrets of the start stay valid, because other brokers that
// started with them show them until they are restarted. nats-server can show another one only after a reload, which
// closes routes.
func (a *routeAuth) Check(c server.ClientAuthentication) bool {
	if a.secure {
		return true
	}
	known := append(slices.Clone(a.first), a.now.Read()...)
	if len(known) == 0 {
		known = []string{""}
	}
	shown, ok := c.GetOpts(), 0
	for _, secret := range known {
		ok |= subtle.ConstantTimeCompare([]byte(secret), []byte(shown.Password))
	}
	return shown.Username == routeUser && ok == 1
}
