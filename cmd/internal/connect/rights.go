package connect

import (
	"context"
	"errors"
	"strings"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/kverr"
	"github.com/watchcast/watchcast/internal/network/natserr"
)

// rightsTimeout limits the request for the user's rights, to which external NATS does not reply.
const rightsTimeout = 2 * time.Second

// Explain restates a permission error in terms of key prefixes, if the user has keys. It returns
// other errors unchanged.
func (s *Session) Explain(ctx context.Context, err error) error {
	denied, ok := errors.AsType[*natserr.Forbidden](err)
	if !ok || denied.Subject == "" {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, rightsTimeout)
	defer cancel()
	rights, unknown := s.Rights(ctx)
	reason := rights.Explain(s.subjects, denied.Subject)
	if unknown != nil || reason == "" {
		return err
	}
	return kverr.New(strings.Replace(err.Error(), denied.Error(), reason, 1), err)
}

// LacksRightToPut reports whether the user has key rights, and those do not cover a put.
func (s *Session) LacksRightToPut(ctx context.Context, key string) bool {
	if !s.loggedIn {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, rightsTimeout)
	defer cancel()
	rights, err := s.Rights(ctx)
	return err == nil && rights.Explain(s.subjects, s.subjects.Request("put", key)) != ""
}

// MayRead reports whether the user can probably read a key and all keys under it, for reads that
// are only advisory.
//
// Trying the read would cost a timeout, and the node would log the violation as an error. MayRead
// tests the subscription to the key's bundles instead. Clients have a fallback for that, so the
// node does not log it, and the result takes one round trip.
func (s *Session) MayRead(ctx context.Context, key string) bool {
	if !s.loggedIn {
		return true
	}
	subject := strings.TrimSuffix(s.subjects.AllBundles(), ">") + fanout.EscapeBlanks(fanout.SubjectForm(key)) + "." + probeToken
	before := s.Conn.LastError()
	sub, err := s.Conn.SubscribeSync(subject)
	if err != nil {
		return false
	}
	defer sub.Unsubscribe() // fails only if the connection is closed
	ctx, cancel := context.WithTimeout(ctx, rightsTimeout)
	defer cancel()
	if s.Conn.FlushWithContext(ctx) != nil {
		return false
	}
	after := s.Conn.LastError()
	return after == before || !errors.Is(after, natsgo.ErrPermissionViolation)
}

// probeToken ends the subjects that [Session.MayRead] subscribes to. Nothing is published to them.
const probeToken = "_probe"
