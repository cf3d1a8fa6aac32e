package nats

import (
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go"
)

// cannotSend returns why requests can no longer be sent, or nil.
func (c *Client) cannotSend(ctx context.Context) error {
	switch {
	case ctx.Err() != nil && c.o.Conn.IsReconnecting(): // the missing connection is the reason for the timeout
		return notSent(fmt.Errorf("%w: %w", nats.ErrConnectionReconnecting, context.Cause(ctx)))
	case ctx.Err() != nil:
		return notSent(context.Cause(ctx))
	case c.o.Conn.IsClosed():
		return notSent(c.connectionClosed())
	}
	return nil
}

// ready returns an error if a request cannot be sent now, or if the user may not receive the
// answer. It checks the latter with the broker before the first request, and again after a
// request without an answer.
func (c *Client) ready(ctx context.Context) error {
	if err := c.cannotSend(ctx); err != nil {
		return err
	}
	if !c.o.Conn.IsConnected() {
		return notSent(nats.ErrConnectionReconnecting)
	}
	if c.inboxAllowed.Load() {
		return nil
	}
	if !enter(ctx, c.permissionCheck) {
		return notSent(context.Cause(ctx))
	}
	defer func() { <-c.permissionCheck }()
	if c.inboxAllowed.Load() {
		return nil
	}
	err := c.findInbox(ctx)
	if errors.Is(err, ErrInboxForbidden) {
		return err
	}
	c.inboxAllowed.Store(err == nil)
	return c.cannotSend(ctx)
}
