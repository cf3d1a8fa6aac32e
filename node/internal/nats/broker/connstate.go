package broker

import (
	"fmt"
	"sync/atomic"

	natsgo "github.com/nats-io/nats.go"
)

// connState is a copy of a connection's state, for callers that must not block. Every method of
// [natsgo.Conn] takes a lock, which nats.go holds while it dials, logs in, or writes to a silent
// server.
type connState struct {
	down       atomic.Bool
	rejected   atomic.Bool // the last attempt to reconnect failed because of the credentials
	maxPayload atomic.Int64
}

// follow is the [natsgo.Option] that keeps s current. nats.go calls the handlers one at a time, in
// order.
func (s *connState) follow(o *natsgo.Options) error {
	o.DisconnectedErrCB = func(*natsgo.Conn, error) { s.down.Store(true) }
	o.ReconnectErrCB = func(_ *natsgo.Conn, err error) { s.rejected.Store(isAuthError(err)) }
	o.ReconnectedCB = func(conn *natsgo.Conn) {
		s.maxPayload.Store(conn.MaxPayload()) // first, because it blocks if the connection is already lost again
		s.down.Store(false)
		s.rejected.Store(false)
	}
	return nil
}

// MaxPayload returns the size of the largest message that the NATS server accepts, in bytes. It
// does not block.
func (b *Broker) MaxPayload() int64 { return b.serviceState.maxPayload.Load() }

// Unready returns a one-line reason that the node cannot receive requests or beacons or cannot
// publish, or "" if it can. It does not block.
func (b *Broker) Unready() string {
	for _, c := range []struct {
		user  string
		state *connState
	}{{serviceUser, &b.serviceState}, {publisherUser, &b.publisherState}} {
		switch {
		case !c.state.down.Load():
		case c.state.rejected.Load():
			return fmt.Sprintf("the NATS server at %s rejects the credentials of the node's %s connection; check that it has this user, with this password or key", b.URL(), c.user)
		default:
			return "no connection to the NATS server at " + b.URL() + "; is it running?"
		}
	}
	if subject, needed := b.rejected.missing(); needed {
		return b.rejection(subject)
	}
	return ""
}
