package nats

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// Update performs a read-modify-write of key, and returns the revision of the change. It reads the key, calls
// change with the value, and writes the result unless the key has changed in the meantime. In that case it
// starts over, so change may be called several times.
//
// old is nil if the key does not exist, and a nil result deletes the key; return []byte{} for an empty value.
// If change returns the current value, nothing is written, and revision is that of the last change, or 0 if
// the key does not exist. If change returns an error, Update returns it.
//
// The whole operation, including the calls of change, is limited by ctx or [ClientOptions.Timeout]. If every
// attempt loses to another writer, the error is [ErrConflict].
//
// A key with a TTL keeps its remaining TTL.
func (c *Client) Update(ctx context.Context, key string, change func(old []byte) ([]byte, error)) (revision uint64, err error) {
	if err := c.check(ctx); err != nil {
		return 0, err
	}
	if change == nil {
		return 0, fmt.Errorf("%w: Update needs a function", fanout.ErrBadOption)
	}
	ctx, cancel := c.limited(ctx)
	defer cancel()
	for pause := time.Millisecond; ; pause = min(2*pause, longPause) {
		e, err := c.Get(ctx, key)
		exists := err == nil
		if err != nil && !errors.Is(err, ErrNotFound) {
			return 0, err
		}
		value, err := change(bytes.Clone(e.Value)) // which may modify it
		switch at := IfRevision(e.Revision); {
		case err != nil:
			return 0, err
		case (value != nil) == exists && bytes.Equal(value, e.Value):
			return e.Revision, nil
		case value == nil:
			revision, err = c.Delete(ctx, key, at)
		default:
			revision, err = c.Put(ctx, key, value, at, TTL(e.TTL))
		}
		// A key that was deleted meanwhile is not found.
		if !errors.Is(err, ErrConflict) && !errors.Is(err, ErrNotFound) {
			return revision, err
		}
		select {
		case <-time.After(rand.N(pause)): // others are changing the key, too
		case <-ctx.Done():
			return 0, err
		}
	}
}
