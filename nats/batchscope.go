package nats

import (
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
)

// batchSubjects chooses between the two subjects of a batch. A user who is limited to a prefix needs the scoped one,
// kv.batch.<scope>. Nodes up to release 0.3, and users who were granted only kv.batch, need the unscoped one. All attempts
// carry the same request ID, so the batch takes effect once whichever subject reaches the leader.
type batchSubjects struct {
	next   string // for the next attempt
	other  string // "" if there is none, or if the user may not publish to it
	scoped string
}

func (c *Client) batchSubjects(scope string) *batchSubjects {
	scoped, unscoped := c.o.Subjects.Batch(scope), c.o.Subjects.Batch("")
	switch {
	case scope == "":
		return &batchSubjects{next: unscoped}
	case c.unscopedBatches.Load():
		return &batchSubjects{next: unscoped, other: scoped, scoped: scoped}
	}
	return &batchSubjects{next: scoped, other: unscoped, scoped: scoped}
}

// address returns m with the subject for the next attempt. b is nil for requests other than batches.
func (b *batchSubjects) address(m *nats.Msg) *nats.Msg {
	if b == nil {
		return m
	}
	return &nats.Msg{Subject: b.next, Header: m.Header, Data: m.Data}
}

// batchSilence is how long an attempt must have waited before its timeout is blamed on the subject. The leader is far
// more likely to be slow than old, and the NATS server logs an error if the user may not use the other subject.
const batchSilence = time.Second

// switchAfter picks the subject after an attempt that failed within the given limit. It reports whether to retry
// although err would end the request.
func (b *batchSubjects) switchAfter(err error, limit time.Duration) bool {
	switch {
	case b == nil || b.other == "":
	case errors.Is(err, ErrRequestForbidden):
		b.next, b.other = b.other, ""
		return true
	case errors.Is(err, nats.ErrNoResponders), errors.Is(err, nats.ErrTimeout) && limit >= batchSilence: // an old leader, or none
		b.next, b.other = b.other, b.next
	}
	return false
}

// finishBatch remembers which subject has worked, and explains a missing permission.
func (c *Client) finishBatch(b *batchSubjects, err error) error {
	switch forbidden := errors.Is(err, ErrRequestForbidden) && !errors.Is(err, ErrUnknownOutcome); {
	case forbidden && b.scoped == "":
		return fmt.Errorf("%w; the keys of this batch share no prefix, so it needs the right to write every key", err)
	case forbidden:
		return requestForbidden(fmt.Sprintf("%s or %s", b.scoped, c.o.Subjects.Batch("")))
	case err == nil && b.scoped != "":
		c.unscopedBatches.Store(b.next != b.scoped)
	}
	return err
}
