package nats

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"

	"github.com/nats-io/nats.go"
)

// call sends a request until it is answered. It returns the answer, or the [*Error] that the
// answer contains. A write must have a request id, so that it takes effect only once.
func (c *Client) call(ctx context.Context, m *nats.Msg, a attempts) (*nats.Msg, error) {
	if err := c.check(ctx); err != nil {
		return nil, err
	}
	ctx, cancel := c.limited(ctx)
	defer cancel()
	a.client = c
	m.Data = bytes.Clone(m.Data) // a blocked write may read it after the caller has reused it
	return request(ctx, &a, m.Subject, func() (*nats.Msg, error) {
		o, reply, err := c.exchange(ctx, &a, m)
		if err == nil {
			o.drop()
		}
		return reply, err
	}, nil)
}

// request runs exchange, which calls [Client.exchange] with a, and returns when ctx ends even if the connection is
// blocked. The error then says whether the request may still reach a node.
func request[T any](ctx context.Context, a *attempts, subject string, exchange func() (T, error), discard func(T)) (T, error) {
	a.sending = new(atomic.Bool)
	result, err := interruptible(ctx, exchange, discard)
	if errors.Is(err, errConnBlocked) {
		// The exchange sets sending and then checks ctx, so if it is not set by now, nothing will be sent.
		blocked := attempts{subject: subject, writes: a.writes, sent: a.sending.Load(), last: errConnBlocked}
		if !blocked.sent {
			blocked.last = notSent(errConnBlocked)
		}
		err = blocked.failure(ctx)
	}
	return result, err
}
