package service

import (
	"context"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/server/panics"
	"github.com/watchcast/watchcast/internal/server/scan"
)

const (
	// maxScans limits the long scans that have released their slots. Further ones keep theirs.
	maxScans = 1024
	// longestSilence is how long a scan may send nothing. The Go client resends a request after
	// twice as long.
	longestSilence = time.Second
	// keepAliveInterval separates the empty chunks that follow. They fill the window of a client
	// that has left in 2 s.
	keepAliveInterval = 250 * time.Millisecond
)

// encode returns the next chunk. It returns a pause instead if the client must acknowledge earlier
// chunks first.
func (reply *listing) encode(ctx context.Context) (chunk, error) {
	if reply.replay {
		if err := reply.owner.confirmForReplay(ctx); err != nil {
			return chunk{}, err
		}
	}
	turns := reply.owner.scans.Turns()
	defer turns.End()
	for !turns.Long() {
		if err := turns.Next(ctx); err != nil {
			return chunk{}, err
		}
		if next := reply.chunks.encode(); !next.paused {
			return next, nil
		}
	}
	return reply.encodeLong(ctx, &turns)
}

// encodeLong continues encode for a long scan, which leaves its slot to other lists, and runs only
// while the client is there.
func (reply *listing) encodeLong(ctx context.Context, turns *scan.Turns) (chunk, error) {
	l := reply.owner
	select {
	case l.scanning <- struct{}{}:
		l.slots.release()
		defer func() {
			l.slots.retake()
			<-l.scanning
		}()
	default:
	}
	wanted, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	defer turns.End()
	wg.Go(func() {
		defer stop()
		defer panics.Recover(reply.cancel)
		reply.keepAlive(wanted)
	})
	for turns.Next(wanted) == nil {
		if next := reply.chunks.encode(); !next.paused {
			return next, nil
		}
	}
	return chunk{paused: true}, context.Cause(ctx)
}

// keepAlive sends empty chunks until ctx is done or the window is full. They keep the client from
// resending its request, and let it end the reply. Nothing else may send in the meantime.
func (reply *listing) keepAlive(ctx context.Context) {
	silence := longestSilence
	if reply.plain { // nats req prints only the first chunk, and an empty one looks like an empty result
		silence = reply.owner.ackTime
	}
	timing.Sleep(ctx, silence-time.Since(reply.silentSince))
	for ctx.Err() == nil && reply.room(0) && reply.send(chunk{more: true}) == nil {
		timing.Sleep(ctx, keepAliveInterval)
	}
}
