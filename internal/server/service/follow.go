package service

import (
	"cmp"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/server/follow"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// NewFollowHub returns a hub for [Options.Hub].
func NewFollowHub() *follow.Hub { return follow.NewHub(NewPace()) }

// newFollowServer returns the server for the follow requests that r receives.
func (r *responder) newFollowServer(o Options, leader bool) *follow.Server {
	if o.Hub == nil {
		o.Hub = NewFollowHub()
	}
	if o.Cluster == nil {
		o.Cluster = func() string { return "" }
	}
	return o.Hub.NewServer(follow.Options{
		Store: followStore{r.store}, Leader: leader, Cluster: o.Cluster, MaxPayload: r.conn.MaxPayload,
		Memory: r.memory, LinkIsFull: o.LinkIsFull, ErrStopped: r.errStopped,
	})
}

// isFollow reports whether a since request is meant as a follow request.
func isFollow(req *nats.Msg) bool {
	return valuesOf(req, protocol.HeaderFollow) != nil || valuesOf(req, protocol.HeaderFollowPosition) != nil
}

// follow passes a follow request to its server. It does not block.
func (r *responder) follow(s *follow.Server, req *nats.Msg, op string) {
	q := follow.Request{Caller: &followCaller{r, callerOf(req)}}
	if err := r.parseFollow(&q, req, op); err != nil {
		s.Reject(q.Caller, err)
		return
	}
	s.Accept(q)
}

// parseFollow leaves the patterns and the position as text. Package follow parses them once for all
// requests that are alike.
func (r *responder) parseFollow(q *follow.Request, req *nats.Msg, op string) error {
	if req.Reply == "" {
		return errNoReply
	}
	h, err := headersOf(req, protocol.HeaderFollow, protocol.HeaderFollowPosition, protocol.HeaderWithPrev, protocol.HeaderMaxBytes)
	if err != nil {
		return err
	}
	if h[protocol.HeaderFollow] == nil {
		return &protocol.Error{Code: protocol.CodeBadRequest, Description: "header " + protocol.HeaderFollowPosition + " needs " + protocol.HeaderFollow + "; add a time such as 5s"}
	}
	q.MaxBytes = protocol.ChunkBytes
	err = cmp.Or(
		h.read(protocol.HeaderFollow, "time above 0 and up to 1m, such as 5s", func(value string) (ok bool) {
			q.Wait, ok = protocol.ParseTTL(value)
			return ok && q.Wait <= protocol.MaxFollow
		}),
		h.read(protocol.HeaderFollowPosition, follow.WantedPosition, func(value string) bool {
			q.Position = value
			return true
		}),
		h.read(protocol.HeaderMaxBytes, "number of bytes above 0, such as 500000", func(value string) bool {
			bytes, err := strconv.ParseUint(value, 10, 64)
			q.MaxBytes = int(min(bytes, protocol.MaxFollowBytes))
			return err == nil && bytes > 0
		}),
	)
	if err != nil {
		return err
	}
	if q.Prev, err = h.flag(protocol.HeaderWithPrev); err != nil {
		return err
	}
	patterns, err := r.patternsOf(req, op)
	q.Patterns = strings.Join(patterns, "\n")
	return err
}

// followCaller implements [follow.Caller].
type followCaller struct {
	responder *responder
	caller
}

func (c *followCaller) Send(h nats.Header, data []byte) error {
	return c.responder.send(c.caller, h, data)
}

func (c *followCaller) Fail(err error) { c.responder.fail(c.caller, err) }

func (c *followCaller) Bytes() int { return len(c.subject) + len(c.reply) }

// followStore implements [follow.Store].
type followStore struct{ Store }

func (s followStore) State(filter fanout.Filter) (follow.State, error) {
	l, err := s.List(filter)
	return follow.State{Revision: l.Revision, After: func(key string) func() (protocol.Change, bool) {
		if key == "" || l.After == nil {
			return l.Next
		}
		return l.After(filter, key)
	}}, err
}
