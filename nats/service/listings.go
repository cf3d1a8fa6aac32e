package service

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats/protocol"
)

// Limits for the replies to list and since requests.
const (
	MaxListings = 64 // open replies of a service; further requests get CodeBusy
	// MaxHeldBytes is how much memory a reply may keep in use for values that the store has
	// replaced. With more it ends after [protocol.ListingTime].
	MaxHeldBytes = 256 << 20
)

// listings manages the open replies of a service to list and since requests, and the states of
// interrupted lists.
//
// Chunks are sent as fast as the client acknowledges them, so that little data waits in the
// broker or the connection for a slow client. If no acknowledgement comes for ackTime, the reply
// ends with an error. Each reply is sent by a goroutine of its own.
type listings struct {
	*responder
	places  chan struct{} // semaphore with MaxListings places
	ackTime time.Duration
	cluster func() string // nil if it is not known
	cache   *listCache    // nil for the leader's lists, in which a renewal changes a TTL without changing the revision

	prefix string // of the subjects for acknowledgements: kv.ack.<id of the service instance>.

	mu   sync.Mutex
	open map[string]*listing // by a random id, which is part of the subjects for acknowledgements
	kept []*keptState        // oldest first
}

func newListings(r *responder, o Options) *listings {
	return &listings{
		responder: r,
		places:    make(chan struct{}, MaxListings),
		ackTime:   cmp.Or(o.AckTime, protocol.AckTime),
		cluster:   o.Cluster,
		open:      make(map[string]*listing),
	}
}

// subscribe subscribes to acknowledgements. Call it after micro.AddService, which assigns the id
// of the service instance, and before endpoints are added.
func (l *listings) subscribe() error {
	l.prefix = l.subjects.KV + ".ack." + l.micro.Info().ID + "."
	sub, err := l.conn.Subscribe(l.prefix+"*.*", l.acknowledge)
	if err != nil {
		return fmt.Errorf("nats: subscribe to acknowledgements: %w", err)
	}
	l.extra = append(l.extra, sub)
	return nil
}

// admit takes one of the places for open replies. release gives it back.
func (l *listings) admit() error {
	select {
	case l.places <- struct{}{}:
		return nil
	default:
		return &protocol.Error{Code: protocol.CodeBusy, Description: fmt.Sprintf("%d lists are open; retry later", cap(l.places))}
	}
}

// admitSoon is admit for a request that may wait for a place, but not for so long that its client
// repeats it, because both would be answered.
func (l *listings) admitSoon(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, AwaitTime/2)
	defer cancel()
	select {
	case l.places <- struct{}{}:
		return nil
	case <-ctx.Done():
		return l.admit()
	}
}

func (l *listings) release() { <-l.places }

// window returns how many bytes of a reply may be unacknowledged. It shrinks when many replies are open: they keep the
// connections busy anyway, and writes and events would queue behind their chunks.
func (l *listings) window() int {
	const allReplies = MaxListings * 4 * protocol.ChunkBytes
	return min(allReplies/max(len(l.places), 1), protocol.MaxOpenBytes)
}

// acknowledge handles an acknowledgement. It ignores late ones, and those for chunks that were
// not sent yet. With [protocol.AckEnough] the client ends the reply.
func (l *listings) acknowledge(m *nats.Msg) {
	id, number, _ := strings.Cut(strings.TrimPrefix(m.Subject, l.prefix), ".")
	n, err := strconv.ParseUint(number, 10, 64)
	l.mu.Lock()
	reply := l.open[id]
	l.mu.Unlock()
	if err != nil || reply == nil || n > reply.sent.Load() {
		return
	}
	if string(m.Data) == protocol.AckEnough {
		reply.cancel(errEnough)
		return
	}
	if n <= reply.acked.Load() {
		return
	}
	reply.acked.Store(n)
	select {
	case reply.ackSignal <- struct{}{}:
	default:
	}
}

// serve opens a list and sends it, or answers with an error. It returns when the reply is
// complete or ctx has ended.
func (l *listings) serve(ctx context.Context, b Lister, q *listingRequest) {
	err := l.send(ctx, b, q)
	if err == nil || errors.Is(err, errEnough) {
		return
	}
	if ctx.Err() != nil {
		err = l.errStopped
	}
	l.fail(q.caller, err)
}

// answerRevision answers with the revision of the state, in a single chunk without entries.
func (l *listings) answerRevision(c caller, b Lister) {
	revision, err := b.Stands()
	if err != nil {
		l.fail(c, err)
		return
	}
	l.responder.send(c, l.header(c, protocol.Chunk{Revision: revision, Number: 1, Last: true}), nil)
}

// header returns the headers of a chunk for a caller.
func (l *listings) header(to caller, chunk protocol.Chunk) nats.Header {
	if to.wantsCluster && chunk.Number == 1 && l.cluster != nil {
		chunk.Cluster = l.cluster()
	}
	return chunk.Header()
}

// chunks returns the source of a reply's chunks.
func (l *listings) chunks(b Lister, q *listingRequest, state Listing) chunkSource {
	format := chunkFormat{encoding: q.encoding, limit: chunkLimit(l.conn.MaxPayload())}
	if l.cache != nil && q.list && q.after == "" && state.After != nil {
		return &cachedChunks{cache: l.cache, backend: b, filter: q.filter, key: listKey{q.patterns, format}, state: state}
	}
	return &chunker{chunkFormat: format, entries: state.Next}
}

// send opens a list and sends it. If the list is interrupted, its state is kept so that it can
// be resumed.
func (l *listings) send(ctx context.Context, b Lister, q *listingRequest) error {
	state, err := q.open(b, l)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	reply := &listing{owner: l, caller: q.caller, id: rand.Text(), state: state, chunks: l.chunks(b, q, state), cancel: cancel, ackSignal: make(chan struct{}, 1)}
	l.mu.Lock()
	l.open[reply.id] = reply
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		delete(l.open, reply.id)
		l.mu.Unlock()
	}()
	if err = reply.run(ctx); err != nil && ctx.Err() == nil && !state.heldTooLong() {
		l.keep(state)
	}
	return err
}
