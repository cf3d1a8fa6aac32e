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

// minHoldTTL is the shortest TTL of a held key.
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
	revision   uint64        // of the last put; 0 before the first
	outage     bool          // no node replied to the last request
	pendingPut []WriteOption // options of a put that may have taken effect; otherwise nil
	warnedPuts bool          // the fallback from renewals to puts has been logged
}

// create puts the key for the first time. It does not overwrite a key without a TTL, which no dead process can have
// held.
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

// put puts the key, and retries until a node replies.
func (h *holder) put(ctx context.Context, o ...WriteOption) error {
	o = append(o, TTL(h.ttl), RequestID(nuid.Next())) // the same ID each time, so that the put takes effect once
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

// noteOutage logs the start and the end of an outage.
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

// renew resets the TTL. A put costs the leader more and sends every watcher an event, so even after an outage it is
// used only if the key has expired or the leader does not support renewals.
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
	if errors.Is(err, ErrConflict) { // it may have expired in the meantime
		if _, gone := h.client.Get(ctx, h.key); errors.Is(gone, ErrNotFound) {
			return h.put(ctx, IfRevision(0))
		}
	}
	return err
}

// renewWithin tries a renewal for at most d. It keeps retrying if the leader is too busy to reply.
func (h *holder) renewWithin(ctx context.Context, d time.Duration) (err error) {
	for err = ErrUnknownOutcome; errors.Is(err, ErrUnknownOutcome) && ctx.Err() == nil; {
		soon, cancel := context.WithTimeout(ctx, min(d, maxAttemptTimeout))
		err = h.client.Renew(soon, h.key, h.ttl, IfRevision(h.revision))
		cancel()
	}
	return err
}

// awaitLeader waits until a leader of any release replies.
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

// release deletes the key, so that others need not wait for it to expire, as they do if this fails.
func (h *holder) release(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, min(h.ttl, maxAttemptTimeout))
	defer cancel()
	if h.pendingPut != nil { // a retry with the same request ID returns the revision
		if revision, err := h.client.Put(ctx, h.key, h.value, h.pendingPut...); err == nil {
			h.revision = revision
		}
	}
	if h.revision > 0 {
		h.client.Delete(ctx, h.key, IfRevision(h.revision))
	}
}

// registerHold returns a context that also ends when the client is closed. Close waits for done.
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
