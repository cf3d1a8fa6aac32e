package nats

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/watchcast/watchcast/fanout"
)

// minHoldTTL is the shortest time to live of a key that is held.
const minHoldTTL = time.Second

// Hold keeps a key, such as the address of a running service, in the store until ctx ends. It blocks until
// then, so call it in a goroutine. If the process dies, the key expires after ttl, which must be at least 1
// s.
//
// Hold puts the key even if it already exists with a TTL, perhaps from an earlier run. It then renews it
// three times per ttl, which watchers do not notice. If the key is gone, for example after an outage longer
// than ttl, Hold restores it. When ctx ends or the client is closed, it deletes the key and returns the
// reason. That takes up to 2 s if no node replies, and [Client.Close] waits for it.
//
// If another client writes the key, or if it exists without a TTL, Hold leaves it alone and returns
// [ErrConflict]. Any other error means that the store rejected the key, or that the client is closed.
//
// In clusters with nodes of releases 0.1 and 0.2, Hold puts the key again instead of renewing it, which
// watchers do see.
func (c *Client) Hold(ctx context.Context, key string, value []byte, ttl time.Duration) error {
	if err := c.check(ctx); err != nil {
		return err
	}
	if ttl < minHoldTTL {
		return fmt.Errorf("%w: the TTL is %v; use %v or more", fanout.ErrBadOption, ttl, minHoldTTL)
	}
	ctx, done, err := c.registerHold(ctx)
	if err != nil {
		return err
	}
	defer done()
	h := holder{client: c, key: key, value: value, ttl: ttl}
	err = h.create(ctx)
	for err == nil {
		if sleep(ctx, ttl/4+rand.N(ttl/12+1)); ctx.Err() != nil {
			break
		}
		err = h.renew(ctx)
	}
	if ctx.Err() == nil {
		return err
	}
	h.release(context.WithoutCancel(ctx))
	return context.Cause(ctx)
}

// holder is the state of [Client.Hold].
type holder struct {
	client     *Client
	key        string
	value      []byte
	ttl        time.Duration
	revision   uint64        // of the last put; 0 before
	outage     bool          // no node has answered the last request
	pendingPut []WriteOption // of a put that may have taken effect; nil if there is none
	warnedPuts bool          // the log says that the key is put again instead of renewed
}

// begin puts the key for the first time. It leaves a key without a time to live as it is, because no program that has
// died can have held that.
func (h *holder) create(ctx context.Context) error {
	err := h.put(ctx, IfRevision(0))
	if !errors.Is(err, ErrConflict) {
		return err
	}
	if e, get := h.client.Get(ctx, h.key); get == nil && e.TTL == 0 {
		return err
	}
	return h.put(ctx)
}

// put puts the key. It tries again until a node has answered.
func (h *holder) put(ctx context.Context, o ...WriteOption) error {
	o = append(o, TTL(h.ttl), RequestID(nuid.Next())) // the same id each time, so that the put takes effect once
	for {
		revision, err := h.client.Put(ctx, h.key, h.value, o...)
		switch {
		case err == nil:
			h.revision, h.pendingPut = revision, nil
			h.noteOutage(false)
		case errors.Is(err, ErrUnknownOutcome):
			h.pendingPut = o
		}
		if ctx.Err() != nil || !noLeader(err) && !errors.Is(err, ErrUnknownOutcome) {
			return err
		}
		h.noteOutage(true)
		sleep(ctx, maxBackoff)
	}
}

// noLeader reports whether a request has failed because no leader was reached.
func noLeader(err error) bool {
	return errors.Is(err, ErrUnavailable) || errors.Is(err, nats.ErrConnectionReconnecting)
}

// noteOutage logs when an outage begins, and when it ends.
func (h *holder) noteOutage(outage bool) {
	switch {
	case outage == h.outage:
	case outage:
		h.client.o.Logger.Warn("no node responds, so a held key may be missing", "key", h.key)
	default:
		h.client.o.Logger.Warn("nodes are responding again; the held key is kept or recreated", "key", h.key)
	}
	h.outage = outage
}

// renew renews the time to live. A put would be more work for the leader, and an event for every watcher. So an outage is
// followed by a renewal, too, and by a put only if the key has expired, or if the leader does not know renewals.
func (h *holder) renew(ctx context.Context) error {
	err := h.renewWithin(ctx, h.ttl/4)
	if ctx.Err() == nil && noLeader(err) {
		h.awaitLeader(ctx)
		err = h.renewWithin(ctx, h.ttl/8)
	}
	switch {
	case err == nil, errors.Is(err, ErrConflict), errors.Is(err, ErrClientClosed):
		return err
	case errors.Is(err, ErrNotFound):
		return h.put(ctx, IfRevision(0))
	case errors.Is(err, ErrRequestForbidden) && !h.warnedPuts:
		h.warnedPuts = true
		h.client.o.Logger.Warn("the held key is rewritten repeatedly, and watchers receive each put", "key", h.key, "reason", err)
	}
	err = h.put(ctx, IfRevision(h.revision))
	if errors.Is(err, ErrConflict) { // it may have expired meanwhile
		if _, gone := h.client.Get(ctx, h.key); errors.Is(gone, ErrNotFound) {
			return h.put(ctx, IfRevision(0))
		}
	}
	return err
}

// renewWithin tries to renew the time to live, for the time d at most. A leader that is too busy to answer gets the
// renewal again.
func (h *holder) renewWithin(ctx context.Context, d time.Duration) (err error) {
	for err = ErrUnknownOutcome; errors.Is(err, ErrUnknownOutcome) && ctx.Err() == nil; {
		soon, cancel := context.WithTimeout(ctx, min(d, maxAttemptTimeout))
		err = h.client.Renew(soon, h.key, h.ttl, IfRevision(h.revision))
		cancel()
	}
	return err
}

// awaitLeader waits until a leader answers, of whatever release.
func (h *holder) awaitLeader(ctx context.Context) {
	for ctx.Err() == nil {
		soon, cancel := context.WithTimeout(ctx, maxAttemptTimeout)
		_, err := h.client.Get(soon, h.key)
		cancel()
		outage := noLeader(err)
		if ctx.Err() == nil {
			h.noteOutage(outage)
		}
		if !outage {
			return
		}
		sleep(ctx, maxBackoff)
	}
}

// end deletes the key, so that others need not wait until it expires. If that fails, it expires.
func (h *holder) release(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, min(h.ttl, maxAttemptTimeout))
	defer cancel()
	if h.pendingPut != nil { // the same request id tells the revision
		if revision, err := h.client.Put(ctx, h.key, h.value, h.pendingPut...); err == nil {
			h.revision = revision
		}
	}
	if h.revision > 0 {
		h.client.Delete(ctx, h.key, IfRevision(h.revision))
	}
}

// holding returns a context that also ends when the client is closed, which waits for done.
func (c *Client) registerHold(ctx context.Context) (_ context.Context, done func(), err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closing.Err() != nil {
		return nil, nil, ErrClientClosed
	}
	ctx, end := context.WithCancelCause(ctx)
	unhook := context.AfterFunc(c.closing, func() { end(ErrClientClosed) })
	c.holds.Add(1)
	return ctx, func() { unhook(); end(nil); c.holds.Done() }, nil
}
