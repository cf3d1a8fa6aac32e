package nats

import (
	"context"
	"fmt"
	"strings"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/nats/internal/connection"
)

// maxInFlight limits a client's requests of one operation to half of what the leader accepts. More
// would only time out, and their retries would crowd out the work. Operations are counted
// separately, so that no renewal waits behind puts, and no stale read behind gets that need a
// leader.
const maxInFlight = 2048

// These lanes are not chosen by a request's subject.
const (
	renewalLane = "renew"   // also that of Client.Renew
	dryRunLane  = "dry run" // a burst of new locks must not delay the renewals of held ones
)

// asRenewal is the option for a put that keeps a held key alive.
func asRenewal(o *writeOptions) { o.lane = renewalLane }

// admit waits until a request may be sent. The caller receives from the lane when the request
// ends. If name is empty, the lane is that of the subject's operation.
func (c *Client) admit(ctx context.Context, subject, name string) (lane chan struct{}, err error) {
	if name == "" {
		name, _, _ = strings.Cut(subject[len(c.o.Subjects.KV)+1:], ".")
	}
	w, ok := c.lanes.Load(name)
	if !ok {
		w, _ = c.lanes.LoadOrStore(name, make(chan struct{}, maxInFlight))
	}
	lane = w.(chan struct{})
	select {
	case lane <- struct{}{}:
		return lane, nil
	default:
	}
	if err := c.conn.CannotSend(ctx); err != nil { // not ErrUnavailable; see exchange
		return nil, err
	}
	if timing.AcquireEarly(ctx, lane) {
		return lane, nil
	}
	e := &Error{Code: CodeUnavailable, Description: fmt.Sprintf("%s was not sent; %d earlier requests of this client still awaited a reply", subject, maxInFlight)}
	return nil, &connection.Unsent{Err: fmt.Errorf("%w: %w", e, context.Cause(ctx)), Why: context.Cause(ctx)}
}
