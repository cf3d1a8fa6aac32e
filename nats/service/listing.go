package service

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats/protocol"
)

// listing is the reply to a list or since request while it is being sent.
type listing struct {
	owner  *listings
	caller caller
	id     string
	cancel context.CancelCauseFunc

	// Used only by the goroutine that sends the reply.
	state   Listing
	chunks  chunkSource
	pending []int  // sizes of the unacknowledged chunks
	bytes   int    // sum of pending
	settled uint64 // number of acknowledged chunks that were removed from pending

	sent      atomic.Uint64 // number of the last chunk; set before the chunk is sent
	acked     atomic.Uint64 // highest chunk number that was acknowledged; written only by acknowledge
	ackSignal chan struct{} // one slot: acked has grown
}

func (reply *listing) run(ctx context.Context) error {
	began := time.Now()
	for {
		if time.Since(began) > protocol.ListingTime && reply.state.heldTooLong() {
			return errHeldTooLong
		}
		next, ready := reply.chunks.ready()
		if !ready {
			if err := reply.owner.pace.Do(ctx, func() { next = reply.chunks.encode() }); err != nil {
				return err
			}
		}
		if err := reply.await(ctx, len(next.data)); err != nil {
			return err
		}
		send := reply.send
		if ready {
			send = func(c chunk) error { return reply.sendCached(ctx, c) }
		}
		if err := send(next); err != nil || !next.more {
			return err
		}
	}
}

// sendCached sends a chunk from the cache during a turn. Otherwise cached lists would fill the connections and routes
// faster than the NATS server empties them, and writes would queue behind them.
func (reply *listing) sendCached(ctx context.Context, c chunk) error {
	const stalled = 20 * time.Millisecond // a NATS server that blocks for longer must not hold up other readers
	release, err := reply.owner.pace.Take(ctx)
	if err != nil {
		return err
	}
	release = sync.OnceFunc(release)
	defer release()
	defer time.AfterFunc(stalled, release).Stop()
	return reply.send(c)
}

var errHeldTooLong = &protocol.Error{Code: protocol.CodeUnavailable, Description: "too many values were replaced while the list was sent; resume it after the last key, or request fewer keys"}

// await waits until a chunk of the given size may be sent.
func (reply *listing) await(ctx context.Context, size int) error {
	late := time.NewTimer(reply.owner.ackTime)
	defer late.Stop()
	for !reply.room(size) {
		select {
		case <-reply.ackSignal:
			late.Reset(reply.owner.ackTime)
		case <-late.C:
			return &protocol.Error{Code: protocol.CodeUnavailable, Description: fmt.Sprintf("chunk %d was not acknowledged within %v; publish an empty message to the reply subject of each chunk, and retry",
				reply.settled+1, reply.owner.ackTime)}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return nil
}

// room reports whether a chunk of the given size may be sent. An acknowledgement covers all
// earlier chunks, too, because acknowledgements may be lost.
func (reply *listing) room(size int) bool {
	for acked := reply.acked.Load(); reply.settled < acked; reply.settled++ {
		reply.bytes -= reply.pending[0]
		reply.pending = reply.pending[1:]
	}
	return len(reply.pending) == 0 || len(reply.pending) < protocol.MaxOpenChunks && reply.bytes+size <= reply.owner.window()
}

func (reply *listing) send(c chunk) error {
	n, data := reply.sent.Load()+1, c.data
	m := &nats.Msg{
		Subject: reply.caller.reply,
		Header:  reply.owner.header(reply.caller, protocol.Chunk{Revision: reply.state.Revision, Number: n, Last: !c.more, Encoding: c.encoding}),
		Data:    data,
	}
	if c.more {
		m.Reply = reply.owner.prefix + reply.id + "." + strconv.FormatUint(n, 10)
	}
	reply.sent.Store(n)
	reply.pending = append(reply.pending, len(data))
	reply.bytes += len(data)
	switch err := reply.owner.conn.PublishMsg(m); {
	case errors.Is(err, nats.ErrMaxPayload):
		return &protocol.Error{Code: protocol.CodeTooLarge, Description: fmt.Sprintf("an entry is %d bytes, more than this NATS server accepts", len(data))}
	case err != nil:
		return &protocol.Error{Code: protocol.CodeUnavailable, Description: fmt.Sprintf("chunk %d could not be sent; retry", n)}
	}
	return nil
}
