package nats

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
)

// Dial connects to one of the NATS servers that url lists, separated by commas, and returns a client with
// default options. Options for the connection, such as [nats.UserCredentials], are applied after those of
// [ClientConn]. It reconnects automatically. [Client.Close] closes it. For other options of the client use
// [NewClient].
//
// If no node is running, Dial fails immediately. With the option nats.RetryOnFailedConnect(true) of package
// nats.go it succeeds, and requests and mirrors wait for a node.
//
// The context limits only the initial connection attempt.
func Dial(ctx context.Context, url string, options ...nats.Option) (*Client, error) {
	if ctx == nil {
		return nil, fmt.Errorf("%w: the context is nil", fanout.ErrBadOption)
	}
	conn, err := interruptible(ctx, func() (*nats.Conn, error) {
		return nats.Connect(url, append(ClientConn(), options...)...)
	}, (*nats.Conn).Close)
	if ctx.Err() != nil {
		conn.Close() // accepts nil
		err = context.Cause(ctx)
	}
	if err != nil {
		err = RedactError(url, err)
		if errors.Is(err, nats.ErrNoServers) {
			err = fmt.Errorf("%w; is a node running there?", err)
		} else if strings.HasPrefix(url, "http") {
			err = fmt.Errorf("%w; use the node's NATS address, not its HTTP address", err)
		}
		return nil, fmt.Errorf("nats: cannot connect to %s: %w", Redact(url), err)
	}
	return NewClient(ClientOptions{Conn: conn, CloseConn: true})
}
