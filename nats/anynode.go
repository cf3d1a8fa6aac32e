package nats

import (
	"errors"
	"maps"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats/protocol"
)

// AnyNode lets any node serve the read, which takes load off the leader. The read still sees every previously
// acknowledged write, but it does not return the remaining TTL.
//
// If no node replies, the request goes to the leader. That happens if the user may not publish it
// (kv.stale.get.<key>, kv.stale.list.<scope> and so on), and with nodes of releases 0.1 and 0.2.
func AnyNode() ReadOption { return func(o *readOptions) { o.any = true } }

// toAnyNode returns the form of a read that any node answers.
func (c *Client) toAnyNode(m *nats.Msg) *nats.Msg {
	any := *m
	any.Subject = c.o.Subjects.KV + ".stale" + strings.TrimPrefix(m.Subject, c.o.Subjects.KV)
	any.Header = nats.Header{protocol.HeaderMinRev: {protocol.Current}}
	maps.Copy(any.Header, m.Header)
	return &any
}

// leaderInstead decides after a failed attempt who gets the next one, and reports whether the leader gets it
// although the error would end the request. If no node can answer, the other requests of this connection go
// to the leader at once.
func (a *attempts) leaderInstead(err error) bool {
	switch {
	case !a.any || errors.Is(err, &Error{Code: CodeBusy}) || errors.Is(err, nats.ErrDisconnected):
	case errors.Is(err, &Error{Code: CodeBadRequest}), // perhaps a late answer, while the leader has the request already
		errors.Is(err, ErrRequestForbidden) && !a.leader:
		a.client.leaderOnly.Store(a.client.connection())
		a.any = false
		return true
	default:
		a.leader = !a.leader
	}
	return false
}
