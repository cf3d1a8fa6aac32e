// Package broker connects a node to NATS: either to a nats-server embedded in this process, or to
// external servers.
//
// It owns the node's two connections. For the embedded server it also enforces client permissions
// and the connection limit. It does not interpret messages.
package broker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/watchcast/watchcast/internal/network/natslink"
	"github.com/watchcast/watchcast/internal/network/reload"
	"github.com/watchcast/watchcast/internal/network/resolver"
	"github.com/watchcast/watchcast/internal/server/publisher"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/nats/loops"
)

// The embedded server's built-in users. The keys of publisherUser and serviceUser are generated at
// each start and never leave the process. A client without credentials becomes anonymousUser, whose
// key only [Broker.ClientConn] uses.
const (
	publisherUser = "publisher"
	serviceUser   = "service"
	anonymousUser = "client"
	routeUser     = "route"
)

const (
	startTimeout = 10 * time.Second // for the server to accept clients, or to respond
	startPoll    = 100 * time.Millisecond
)

// Options configures a [Broker].
type Options struct {
	ID       string // the node's ID
	Subjects nats.Subjects
	Embedded Embedded
	External External // replaces Embedded if it has a URL
	Logger   *slog.Logger
	Loops    *loops.Table // sees the follow requests of the embedded server's clients; may be nil

	// Silence is how long an external server may be silent before the node tries another one, if
	// that is longer than [natslink.DefaultLimit].
	Silence time.Duration

	// FirstUsers is called before a reload adds users to a node that has none. An error rejects the
	// file. It may be nil.
	FirstUsers func() error

	// Failed is called when one of the node's connections is closed permanently, after an error
	// from which nats.go does not reconnect.
	Failed func(error)
}

// Broker is the node's two connections to NATS, and the embedded server if there is one. There are
// two connections so that the one that replies, on subjects that clients choose, needs no permission
// to publish events.
type Broker struct {
	Publisher *natsgo.Conn // publishes events
	Service   *natsgo.Conn // replies to requests, and receives messages from other nodes

	options Options
	log     *slog.Logger
	names   *resolver.Resolver
	url     string // URL for clients
	keys    map[string]nkeys.KeyPair
	public  map[string]string // public keys, by user

	instance   atomic.Pointer[instance] // nil with external NATS
	routesAddr string                   // see RoutesAddr

	reloadMu sync.Mutex // guards the next fields, and is held during a reload so that none undoes another
	running  any        // *server.Options of the server; see [NATSServer]
	sealed   *listeners // those to restore; nil unless the server is sealed

	publisherState, serviceState connState

	brake *brake
	gate  atomic.Pointer[routeGate] // nil without routes

	externalTLS *reload.Value[externalTLS] // nil without [External.TLS]

	rejected rejectedSubscriptions
	rights   atomic.Pointer[map[string][]byte] // replies to rights requests, by private inbox
	hasUsers atomic.Bool                       // a reload can add the first ones

	rejectsUsers  atomic.Bool
	awaitsRestart atomic.Bool

	disconnected  atomic.Uint64 // clients that the node has disconnected as slow consumers
	backlogBudget atomic.Int64  // for all clients together, or 0 without a limit

	alive           context.Context // canceled by Close
	cancel          context.CancelFunc
	patient         context.Context // canceled by AbortSlowLogins and Close
	abortSlowLogins context.CancelFunc
	serving         sync.WaitGroup // runs the server
	tasks           sync.WaitGroup // all other goroutines
}

// Start starts the embedded server, unless NATS is external, and opens the node's connections. With
// external NATS it fails if the node's user may not subscribe to requests.
func Start(ctx context.Context, o Options) (_ *Broker, err error) {
	b := &Broker{options: o, log: o.Logger, names: resolver.New(o.Logger), url: o.External.URL, rejected: rejectedSubscriptions{needed: neededSubjects(o.Subjects)}}
	b.brake = newBrake(b)
	b.alive, b.cancel = context.WithCancel(context.Background())
	b.patient, b.abortSlowLogins = context.WithCancel(b.alive)
	defer context.AfterFunc(ctx, b.AbortSlowLogins)()
	defer func() {
		if err != nil {
			b.Close()
		}
	}()
	if o.External.URL == "" {
		b.hasUsers.Store(o.Embedded.File.HasUsers())
		err = b.startServer()
	} else {
		b.externalTLS, err = o.External.TLS.follow(b.log)
	}
	if err != nil {
		return nil, err
	}
	if b.Publisher, err = b.Connect(publisherUser, append(publisher.ConnOptions(), b.publisherState.follow)...); err != nil {
		return nil, err
	}
	if b.Service, err = b.Connect(serviceUser, append(service.ConnOptions(), b.serviceState.follow)...); err != nil {
		return nil, err
	}
	b.serviceState.maxPayload.Store(b.Service.MaxPayload())
	if b.Server() != nil {
		b.tasks.Go(func() { b.regroup(b.alive) })
		if err := b.brake.start(); err != nil {
			return nil, err
		}
		if file := o.Embedded.File; file != nil {
			file.logFlaws(b.log)
			if err := b.serveRights(file); err != nil {
				return nil, err
			}
			b.tasks.Go(func() { b.followFile(b.alive, file) })
		}
		return b, nil
	}
	if err := b.checkServicePermissions(ctx); err != nil {
		return nil, err
	}
	b.rejected.follow(b.Service)
	if file := o.External.HTTPUsers; file != nil {
		file.logFlaws(b.log)
		b.tasks.Go(func() { b.followFile(b.alive, file) })
	}
	b.tasks.Go(func() { b.retrySubscriptions(b.alive) })
	for _, conn := range []*natsgo.Conn{b.Service, b.Publisher} {
		b.tasks.Go(func() { natslink.Of(conn).Monitor(b.alive, conn, max(o.Silence, natslink.DefaultLimit), b.log) })
		b.tasks.Go(func() { b.resolveServers(b.alive, conn) })
	}
	return b, nil
}

// AbortSlowLogins stops waiting for slow logins, during which any use of their connection blocks.
// Call it when a shutdown begins.
func (b *Broker) AbortSlowLogins() { b.abortSlowLogins() }

// Close closes the connections, and shuts down the embedded server.
func (b *Broker) Close() {
	b.cancel()
	b.brake.stop()
	b.names.Close() // the server's shutdown waits for its lookups
	b.tasks.Wait()
	for _, conn := range []*natsgo.Conn{b.Service, b.Publisher} {
		if conn != nil {
			conn.Close()
		}
	}
	b.stopServer()
}

// Connect opens a connection as one of the built-in users. External NATS has only publisherUser and
// serviceUser.
func (b *Broker) Connect(user string, options ...natsgo.Option) (*natsgo.Conn, error) {
	target, own, err := b.dialOptions(user)
	if err != nil {
		return nil, err
	}
	name := b.connName(user)
	log := b.log.With("connection", name)
	options = slices.Concat([]natsgo.Option{
		natsgo.Name(name),
		natsgo.MaxReconnects(-1),
		natsgo.SkipSubjectValidation(), // package protocol builds all subjects
		natsgo.ErrorHandler(func(_ *natsgo.Conn, sub *natsgo.Subscription, err error) {
			if sub != nil {
				err = fmt.Errorf("subscription to %s: %w", sub.Subject, err)
			}
			log.Warn("NATS connection error", "error", err)
		}),
		natsgo.NoCallbacksAfterClientClose(),
		natsgo.ClosedHandler(func(conn *natsgo.Conn) { b.failOnClose(user, conn) }),
	}, own, options, []natsgo.Option{natslink.Wrap(), natslink.Resolve(b.names), natslink.HurryAfter(b.patient)})
	var conn *natsgo.Conn
	for range startAttempts { // the embedded server may be at its connection limit; see InProcessConn
		if conn, err = natsgo.Connect(target, options...); err == nil || b.Server() == nil {
			break
		}
	}
	if err != nil {
		err = nats.RedactError(target, err)
		if isAuthError(err) {
			err = fmt.Errorf("the NATS server rejects the credentials of the node's %s connection; check that the NATS server has this user, with this password or key: %w", user, err)
		} else if errors.Is(err, natsgo.ErrNoServers) {
			err = fmt.Errorf("%w; is a NATS server running there?", err)
		}
		return nil, fmt.Errorf("node: connect to the NATS server at %s: %w", nats.Redact(target), err)
	}
	return conn, nil
}

func (b *Broker) connName(user string) string { return "watchcast " + b.options.ID + " " + user }

// ClientConn returns a connection to the embedded server for the application that embeds the node.
// It has the permissions of a client without credentials.
func (b *Broker) ClientConn() (*natsgo.Conn, error) {
	if b.Server() == nil {
		return nil, errs.BadConfig("with %s the node has no embedded NATS server; connect to the external one with nats.Dial", errs.Field("NATSURL"))
	}
	target, login, err := b.dialOptions(anonymousUser)
	if err != nil {
		return nil, err
	}
	name := natsgo.Name(b.connName("program"))
	conn, err := natsgo.Connect(target, slices.Concat(nats.ClientConn(), login, []natsgo.Option{name})...)
	if err != nil {
		return nil, fmt.Errorf("node: connect to the in-process NATS server: %w", err)
	}
	forget := context.AfterFunc(b.alive, conn.Close) // otherwise it would try to reconnect forever
	conn.SetClosedHandler(func(*natsgo.Conn) { forget() })
	return conn, nil
}

// failOnClose stops the node when one of its connections is closed permanently by anything but the
// node itself. Otherwise the node would remain the leader without being able to serve requests.
// Network faults, and credentials that an operator can fix on the server, cause a reconnect
// instead.
func (b *Broker) failOnClose(user string, conn *natsgo.Conn) {
	cause := conn.LastError()
	if cause == nil {
		cause = natsgo.ErrConnectionClosed
	}
	b.options.Failed(fmt.Errorf("%w, as %s: %w; fix this on the NATS server, then restart the node; no acknowledged write is lost", errs.ErrBroker, user, cause))
}

// dialOptions returns the address and the options with which a user connects.
func (b *Broker) dialOptions(user string) (target string, options []natsgo.Option, err error) {
	if b.Server() == nil {
		target, options, err = b.options.External.connection(user)
		if b.externalTLS != nil {
			options = append(options, b.options.External.TLS.option(b.externalTLS))
		}
		return target, options, err
	}
	key := b.keys[user]
	public, err := key.PublicKey()
	if err != nil {
		return "", nil, fmt.Errorf("node: key of NATS user %s: %w", user, err)
	}
	// The client URL may require TLS, which an in-process connection does not need.
	target = "nats://localhost" // never dialed
	if addr := b.Server().Addr(); addr != nil {
		target = "nats://" + addr.String()
	}
	return target, []natsgo.Option{protocol.InProcess(b), natsgo.Nkey(public, key.Sign)}, nil
}

// HasUsers reports whether the clients of the embedded server must log in. It is false with
// external NATS.
func (b *Broker) HasUsers() bool { return b.hasUsers.Load() }

// AdmitsAnyone reports whether the embedded server has a port for clients, but no users.
func (b *Broker) AdmitsAnyone() bool {
	o := &b.options.Embedded
	return b.Server() != nil && !b.HasUsers() && (o.Listen != "" || o.File.Websocket() != "")
}

// URL returns the URL for clients, without credentials, or "" if there is none.
func (b *Broker) URL() string {
	if b.url == "" {
		return ""
	}
	return nats.Redact(b.url)
}

// Interest returns a function that reports whether a subject has subscribers on this server or
// behind one of its routes. It returns nil with external NATS, which does not expose that.
func (b *Broker) Interest() func(subject string) bool {
	if b.Server() == nil {
		return nil
	}
	return func(subject string) bool { return b.instance.Load().interest(subject) }
}

// Routes returns a number for each route, by the remote server's name, which is its node's ID.
// Every new route gets a new number, even after either server restarts. Routes returns nil with
// external NATS.
func (b *Broker) Routes() map[string]uint64 {
	if b.Server() == nil {
		return nil
	}
	routes := make(map[string]uint64)
	current := b.instance.Load()
	z, err := current.server.Routez(nil)
	if err != nil {
		return routes
	}
	for _, r := range z.Routes {
		if isAdmitted(r) {
			routes[r.RemoteName] = current.routeBase + r.Rid
		}
	}
	return routes
}

// NewestRoute returns when the newest route was established, or zero if there is none.
func (b *Broker) NewestRoute() (newest time.Time) {
	if b.Server() == nil {
		return newest
	}
	if z, err := b.Server().Routez(nil); err == nil {
		for _, r := range z.Routes {
			if isAdmitted(r) && r.Start.After(newest) {
				newest = r.Start
			}
		}
	}
	return newest
}

// RoutesDisabled reports whether the embedded server is configured without routes.
func (b *Broker) RoutesDisabled() bool { return b.Server() != nil && b.options.Embedded.Routes == "" }

// RoutesAddr returns the address on which the embedded server listens for routes unless it is
// sealed, or "".
func (b *Broker) RoutesAddr() string { return b.routesAddr }
