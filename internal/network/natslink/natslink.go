// Package natslink works beneath the NATS connections of a node or of raftwatch, where nats.go has
// no hook. It keeps a reconnect from interleaving with a publisher ([Link.Hold]), waits for a slow
// login as clients do ([LoginDeadline]), and leaves a server that has gone silent ([Link.Monitor]).
package natslink

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/network/resolver"
)

// Link is the dialer of one [nats.Conn]. A nil Link stands for a connection with another dialer,
// and guarantees nothing.
type Link struct {
	dialer   nats.CustomDialer
	provider nats.InProcessConnProvider
	names    *resolver.Tracker // see [Resolve]

	dials   atomic.Uint64 // attempts, including refused ones
	holders atomic.Int32
	socket  atomic.Pointer[socket] // the latest one
	hurried atomic.Bool            // see [HurryAfter]
	silence atomic.Int64           // see [Link.Silence]

	ponged     atomic.Bool  // a ping of [Link.Monitor] got its reply
	unanswered atomic.Int64 // see [Link.Unanswered]
}

// Wrap returns the option that puts a Link in front of the dialer or in-process server that earlier
// options have set.
func Wrap() nats.Option {
	return func(o *nats.Options) error {
		switch {
		case of(o) != nil:
		case o.InProcessServer != nil:
			o.InProcessServer = &Link{provider: o.InProcessServer}
		case o.CustomDialer != nil:
			o.CustomDialer = &Link{dialer: o.CustomDialer}
		}
		return nil
	}
}

// Resolve returns the option that makes a Link resolve host names with r. nats.go's own lookups
// have no timeout, so during a DNS outage each name in the pool would delay a reconnect by 10 s or
// more. It must follow [Wrap].
func Resolve(r *resolver.Resolver) nats.Option {
	return func(o *nats.Options) error {
		if l := of(o); l != nil {
			l.names, o.SkipHostLookup = &resolver.Tracker{Resolver: r}, true
		}
		return nil
	}
}

// HurryAfter returns the option with which a slow login gets no extra time once ctx has ended.
// nats.go holds the connection's lock during a login, so a shutdown would otherwise wait for it. It
// must follow [Wrap], and ctx must end eventually.
func HurryAfter(ctx context.Context) nats.Option {
	return func(o *nats.Options) error {
		if l := of(o); l != nil {
			context.AfterFunc(ctx, func() {
				l.hurried.Store(true)
				if s := l.socket.Load(); s != nil {
					s.login.Hurry(s.Conn)
				}
			})
		}
		return nil
	}
}

// Of returns the Link of a connection, or nil if [Wrap] was not the last option to set its dialer.
func Of(conn *nats.Conn) *Link { return of(&conn.Opts) }

func of(o *nats.Options) (l *Link) {
	if o.InProcessServer != nil { // nats.go then ignores the dialer
		l, _ = o.InProcessServer.(*Link)
	} else {
		l, _ = o.CustomDialer.(*Link)
	}
	return l
}

// reconnectLookup limits a lookup during a reconnect, when another server may be reachable without
// it.
const reconnectLookup = time.Second

// Dial implements [nats.CustomDialer]. Like nats.go, it tries the addresses of a name in random
// order.
func (l *Link) Dial(network, address string) (conn net.Conn, err error) {
	host, port, isName := resolver.SplitName(address)
	if l.names == nil || !isName {
		return l.dial(network, address)
	}
	ctx, reconnect := context.Background(), l.socket.Load() != nil
	if reconnect {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, reconnectLookup)
		defer cancel()
	}
	found, err := l.names.Lookup(ctx, host)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	for _, i := range rand.Perm(len(found.IPs)) {
		if conn, err = l.dial(network, net.JoinHostPort(found.IPs[i], port)); err == nil {
			if s := conn.(*socket); reconnect { // a starting node has just resolved the name, and would not retry
				l.names.Connected(s.open, found, found.IPs[i], s.abort)
			}
			break
		}
	}
	return conn, err
}

// dial skips a server that [Link.Monitor] has just left, because nats.go lists a server both by its
// name and by the IP address that it advertises, and would wait out its timeout there. It does so
// only once, since the other servers may reject this client.
func (l *Link) dial(network, address string) (net.Conn, error) {
	return l.open(address, func() (net.Conn, error) {
		if last := l.socket.Load(); last != nil && last.address == address && last.skip.Swap(false) {
			return nil, errSilent
		}
		return l.dialer.Dial(network, address)
	})
}

// InProcessConn implements [nats.InProcessConnProvider].
func (l *Link) InProcessConn() (net.Conn, error) { return l.open("", l.provider.InProcessConn) }

var (
	errHeld   = errors.New("still publishing on the previous connection")
	errSilent = errors.New("the server did not respond on the previous connection")
)

// open fails instead of waiting for a holder, because nats.go dials under the lock that the holder
// needs to publish. nats.go then releases the lock and dials again.
func (l *Link) open(address string, dial func() (net.Conn, error)) (net.Conn, error) {
	l.dials.Add(1)
	if l.holders.Load() > 0 {
		return nil, errHeld
	}
	conn, err := dial()
	if err != nil {
		return nil, err
	}
	s := newSocket(conn, address)
	l.socket.Store(s)
	if l.hurried.Load() {
		s.login.Hurry(conn)
	}
	return s, nil
}

// Epoch identifies the current connection. It changes before each attempt to reconnect.
func (l *Link) Epoch() uint64 {
	if l == nil {
		return 0
	}
	return l.dials.Load()
}

// Hold calls publish unless the epoch is over, and reports whether it did. No other connection
// opens during the call, so each message goes out on the epoch's connection or fails.
//
// Hold and open each write their own counter before they read the other's, so at least one of them
// sees the other.
func (l *Link) Hold(epoch uint64, publish func()) bool {
	if l != nil {
		l.holders.Add(1)
		defer l.holders.Add(-1)
	}
	if l.Epoch() != epoch {
		return false
	}
	publish()
	return true
}
