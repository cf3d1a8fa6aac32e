package service

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/server/scan"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Limits for the replies to list and since requests.
const (
	MaxListings = 64 // replies that a service sends at a time, not counting small ones; further requests get CodeBusy
	// MaxHeldBytes is how much memory a reply may retain for values that the store has since
	// replaced. A reply that retains more ends after [protocol.ListingTime].
	MaxHeldBytes = 256 << 20
)

// A catch-up of several chunks counts until inTransit after its end, because its chunks may still
// be waiting on a route. Up to fewCatchUps of them keep their windows on a full link.
const (
	inTransit   = 2 * time.Second
	fewCatchUps = 3
)

// listings manages the open replies of a service to list and since requests, and the states of
// interrupted lists.
//
// Chunks are sent as fast as the client acknowledges them, so little data queues up in the NATS
// server or the connection of a slow client. A reply fails if no acknowledgement arrives for
// ackTime. Each reply has its own goroutine.
type listings struct {
	*responder
	slots    slots
	scans    *scan.Queue
	scanning chan struct{} // semaphore for long scans without a slot
	trials   chan struct{} // semaphore for lists that may be small
	ackTime  time.Duration
	cluster  func() string // nil if it is not known
	withTTLs Store         // see [Options]
	cache    *listCache    // nil for the leader's lists, in which a renewal changes a TTL without changing the revision

	linkIsFull func() bool // may be nil
	oversized  oversized
	catchUps   atomic.Int32 // see inTransit

	confirmed atomic.Pointer[time.Time] // see confirmForReplay

	prefix string // of acknowledgement subjects: kv.ack.<service instance ID>.

	mu   sync.Mutex
	open map[string]*listing // by a random ID, which is part of the acknowledgement subjects
	kept []*keptState        // oldest first
}

func newListings(r *responder, o Options) *listings {
	return &listings{
		responder:  r,
		scans:      scan.NewQueue(r.pace),
		scanning:   make(chan struct{}, maxScans),
		trials:     make(chan struct{}, maxTrials),
		ackTime:    cmp.Or(o.AckTime, protocol.AckTime),
		cluster:    o.Cluster,
		withTTLs:   cmp.Or(o.WithTTLs, r.store),
		linkIsFull: o.LinkIsFull,
		open:       make(map[string]*listing),
	}
}

// subscribe subscribes to acknowledgements. Call it after announce, which assigns the instance ID,
// and before adding endpoints.
func (l *listings) subscribe() error {
	l.prefix = l.subjects.KV + ".ack." + l.directory.identity.ID + "."
	_, err := l.listen(l.prefix+"*.*", "", l.recovering(l.acknowledge))
	return err
}

// window returns how many bytes of a reply may be unacknowledged. It shrinks when many replies are
// open: they keep the connections busy anyway, and writes and events would queue behind their
// chunks.
func (l *listings) window() int {
	const allReplies = MaxListings * 4 * protocol.ChunkBytes
	return min(allReplies/max(l.slots.count(), 1), protocol.MaxOpenBytes)
}

// isStorm reports whether so many clients are catching up over a full link that their windows would
// delay a route's pings until it closes. Watches without links do that after a burst; see ADR 58.
func (l *listings) isStorm() bool {
	return l.catchUps.Load() > fewCatchUps && l.linkIsFull != nil && l.linkIsFull()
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
	timing.Wake(reply.ackSignal)
}

// admit reserves a trial or a slot for a request, without waiting. Unless it fails, call
// serveAdmitted or abandon.
func (l *listings) admit(q *listingRequest) error {
	if q.trial = l.admitTrial(q); q.trial {
		return nil
	}
	return l.slots.take(context.Background(), 0)
}

// abandon frees what admit has reserved.
func (l *listings) abandon(q *listingRequest) {
	if q.trial {
		<-l.trials
	} else {
		l.slots.release()
	}
}

// serveAdmitted replies to a request, and frees what admit has reserved.
func (l *listings) serveAdmitted(ctx context.Context, q *listingRequest) {
	if q.trial {
		if l.replyIfSmall(ctx, q) {
			return
		}
		if err := l.slots.take(ctx, 0); err != nil {
			l.fail(q.caller, err)
			return
		}
	}
	defer l.slots.release()
	l.serve(ctx, q)
}

// serve opens a list and sends it, or replies with an error. It returns when the reply is complete
// or ctx is done.
func (l *listings) serve(ctx context.Context, q *listingRequest) {
	defer l.failOnPanic(q.caller)
	err := l.send(ctx, q)
	if err == nil || errors.Is(err, errEnough) {
		return
	}
	if ctx.Err() != nil {
		err = l.errStopped
	}
	l.fail(q.caller, err)
}

// replyWithRevision sends the state's revision, as a single chunk without entries.
func (l *listings) replyWithRevision(c caller) {
	defer l.failOnPanic(c)
	revision, err := l.store.Revision()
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

func (l *listings) formatOf(q *listingRequest) chunkFormat {
	return chunkFormat{encoding: q.encoding, limit: chunkLimit(l.conn.MaxPayload()), noValues: q.noValues}
}

// chunks returns the source of a reply's chunks.
func (l *listings) chunks(q *listingRequest, state Listing) chunkSource {
	format := l.formatOf(q)
	if l.cache != nil && q.list && !q.withTTL && q.after == "" && state.After != nil {
		return &cachedChunks{cache: l.cache, store: l.store, filter: q.filter, key: listKey{q.patterns, format}, state: state}
	}
	return &chunker{chunkFormat: format, entries: state.Next}
}

// send opens a list and sends it. If the list is interrupted, its state is kept so that it can
// be resumed.
func (l *listings) send(ctx context.Context, q *listingRequest) error {
	if q.timeline != nil {
		return l.sendTimeline(ctx, q)
	}
	state, err := q.open(l)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	reply := &listing{
		owner:     l,
		caller:    q.caller,
		id:        rand.Text(),
		state:     state,
		chunks:    l.chunks(q, state),
		catchUp:   !q.list,
		plain:     q.encoding != protocol.Binary,
		cancel:    cancel,
		ackSignal: make(chan struct{}, 1),
	}
	if q.replay {
		next, stop := iter.Pull(replayChunks(l.store, q, state.Revision, chunkLimit(l.conn.MaxPayload())))
		defer stop()
		reply.chunks, reply.replay = pulledChunks(next), true
	}
	defer reply.chunks.release()
	l.mu.Lock()
	l.open[reply.id] = reply
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		delete(l.open, reply.id)
		l.mu.Unlock()
		if reply.counted {
			time.AfterFunc(inTransit, func() { l.catchUps.Add(-1) })
		}
	}()
	if err = reply.run(ctx); err != nil && ctx.Err() == nil && !state.heldTooLong() {
		l.keep(state)
	}
	return err
}

func (q *listingRequest) open(l *listings) (Listing, error) {
	switch {
	case q.after != "":
		return l.resume(q)
	case q.list:
		return l.list(q)
	case q.revisionOnly(), q.replay:
		revision, err := l.store.Revision()
		return Listing{Revision: revision, Next: func() (protocol.Change, bool) { return protocol.Change{}, false }}, err
	case q.past != nil:
		return pastStates(l.store, q.filter, *q.since, *q.past)
	case q.history:
		return l.store.HistorySince(q.filter, *q.since)
	}
	return l.store.Since(q.filter, *q.since)
}

// listing is the reply to a list or since request while it is being sent.
type listing struct {
	owner   *listings
	caller  caller
	id      string
	catchUp bool // it has the changes since a revision
	replay  bool // it has every one of them
	plain   bool // the client has not asked for binary chunks, as Go clients do
	cancel  context.CancelCauseFunc

	// Used only by the goroutine that sends the reply, which lends those for sending to keepAlive.
	state       Listing
	chunks      chunkSource
	pending     []int     // sizes of the unacknowledged chunks
	bytes       int       // sum of pending
	settled     uint64    // number of acknowledged chunks that were removed from pending
	counted     bool      // in the owner's catchUps
	silentSince time.Time // when the reply started, or its last chunk was sent

	sent      atomic.Uint64 // number of the last chunk; set before the chunk is sent
	acked     atomic.Uint64 // highest chunk number that was acknowledged; written only by acknowledge
	ackSignal chan struct{} // one slot: acked has grown
}

func (reply *listing) run(ctx context.Context) (err error) {
	began := time.Now()
	reply.silentSince = began
	for {
		if time.Since(began) > protocol.ListingTime && reply.state.heldTooLong() {
			return errHeldTooLong
		}
		next, ready := reply.chunks.ready()
		if !ready {
			if next, err = reply.encode(ctx); err != nil || next.err != nil {
				return cmp.Or(err, next.err)
			}
		}
		if err := reply.await(ctx, len(next.data)); err != nil {
			return err
		}
		if next.paused {
			continue
		}
		send := reply.send
		if ready {
			send = func(c chunk) error { return reply.sendCached(ctx, c) }
		}
		more, large := next.more, next.largeValue
		if err := send(next); err != nil || !more {
			return err
		}
		if large > 0 { // wait before it is encoded, or each slow client would hold a copy
			if err := reply.await(ctx, large); err != nil {
				return err
			}
		}
	}
}

// sendCached sends a chunk from the cache during a turn. Otherwise cached lists would fill the
// connections and routes faster than the NATS server empties them, and writes would queue behind
// them.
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

// idleShare is the part of the time for an acknowledgement after which a reply releases its slot:
// 500 ms by default. A reply thus holds a slot for at least that share of its life, which bounds
// the number of open replies.
const idleShare = 20

// await waits until a chunk of the given size may be sent. A client that has given up looks like
// one that is slow, so the reply stays open for both, but lets another request have its slot while
// it waits.
func (reply *listing) await(ctx context.Context, size int) error {
	late, idle := time.NewTimer(reply.owner.ackTime), time.NewTimer(reply.owner.ackTime/idleShare)
	defer late.Stop()
	defer idle.Stop()
	for !reply.room(size) {
		select {
		case <-reply.ackSignal:
			late.Reset(reply.owner.ackTime)
		case <-idle.C:
			reply.owner.slots.release()
			defer reply.owner.slots.retake() // also after an error, for the caller of serve to release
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

// room reports whether a chunk of the given size may be sent. Acknowledgements can be lost, so each
// also covers all earlier chunks.
func (reply *listing) room(size int) bool {
	for acked := reply.acked.Load(); reply.settled < acked; reply.settled++ {
		reply.bytes -= reply.pending[0]
		reply.pending = reply.pending[1:]
	}
	switch {
	case len(reply.pending) == 0:
		return true
	case reply.catchUp && reply.owner.isStorm():
		return false
	}
	return len(reply.pending) < protocol.MaxOpenChunks && reply.bytes+size <= reply.owner.window()
}

func (reply *listing) send(c chunk) error {
	n, data := reply.sent.Load()+1, c.data
	fields := protocol.Chunk{Revision: reply.state.Revision, Number: n, Last: !c.more, Encoding: c.encoding, Forms: c.forms}
	m := &nats.Msg{
		Subject: reply.caller.reply,
		Header:  reply.owner.header(reply.caller, fields),
		Data:    data,
	}
	if c.more {
		m.Reply = reply.owner.prefix + reply.id + "." + strconv.FormatUint(n, 10)
	}
	if c.more && reply.catchUp && !reply.counted {
		reply.counted = true
		reply.owner.catchUps.Add(1)
	}
	reply.sent.Store(n)
	reply.silentSince = time.Now()
	reply.pending = append(reply.pending, len(data))
	reply.bytes += len(data)
	switch err := reply.owner.conn.PublishMsg(m); {
	case errors.Is(err, nats.ErrMaxPayload):
		e := oversizedEntry{c.lastKey, c.lastRevision, c.encoding, len(data), reply.owner.conn.MaxPayload()} // its only entry
		reply.owner.oversized.add(e)
		return e.err()
	case err != nil:
		return &protocol.Error{Code: protocol.CodeUnavailable, Description: fmt.Sprintf("chunk %d could not be sent; retry", n)}
	}
	return nil
}

// chunk is the payload of one message of a reply.
type chunk struct {
	data         []byte
	encoding     protocol.Encoding
	forms        string // the value of [protocol.HeaderForms]
	lastKey      string
	lastRevision uint64
	largeValue   int  // size of the value that follows this chunk, if it exceeds a chunk; otherwise 0
	more         bool // it is not the last chunk
	hasTTL       bool // an entry has a remaining TTL, so the chunk must not be cached
	scanned      bool // the search has paused while the chunk was filled, so it is worth caching however small it is
	paused       bool // it is no chunk: the search has paused before the next one was full

	err error // it is no chunk: a replay cannot continue
}

// chunkFormat is what the chunks of a reply depend on, besides its entries.
type chunkFormat struct {
	encoding protocol.Encoding // Text or Binary
	limit    int               // bytes; a chunk with a single entry may be larger
	noValues bool
}

// chunkOverhead is an upper bound for the size of a chunk's headers, apart from the forms of
// several entries.
const chunkOverhead = 512

// chunkLimit returns the size of chunks for a NATS server that accepts messages of maxPayload
// bytes. That server reads at most 64 KiB at a time, and has to copy a message that does not fit,
// so there is room for the control line.
func chunkLimit(maxPayload int64) int {
	return min(protocol.ChunkBytes-2<<10, int(maxPayload)-chunkOverhead)
}

// chunkSource returns the chunks of a reply one by one. The data of a chunk is valid until the next
// call.
type chunkSource interface {
	// ready returns the next chunk if it needs no encoding.
	ready() (chunk, bool)
	// encode returns the next chunk, or a pause.
	encode() chunk
	// release ends the use of the source and of its last chunk.
	release()
}

// chunker is a [chunkSource] that encodes every chunk.
type chunker struct {
	chunkFormat
	entries func() (protocol.Change, bool)

	out   chunk           // the one that is being filled, without its data
	buf   []byte          // its data
	forms protocol.Forms  // of its entries
	entry protocol.Change // the next one to encode; without a key if it has not been read yet
}

// chunkBuffers holds the buffers of finished replies. Growing a new one to a full chunk leaves four
// times its size as garbage.
var chunkBuffers = sync.Pool{New: func() any { return new([]byte) }}

func (c *chunker) release() {
	if buf := reusable(c.buf); buf != nil {
		chunkBuffers.Put(&buf)
	}
	c.buf = nil
}

func (c *chunker) ready() (chunk, bool) { return chunk{}, false }

func (c *chunker) encode() chunk {
	if c.buf == nil {
		c.buf = *chunkBuffers.Get().(*[]byte)
	}
	appendEntry := protocol.AppendChange
	if c.encoding == protocol.Binary {
		appendEntry = protocol.AppendBinaryChange
	}
	for {
		if c.entry.Key == "" {
			var ok bool
			if c.entry, ok = c.entries(); !ok {
				return c.finish(false)
			}
			if c.entry.Key == "" {
				c.out.scanned = true
				return chunk{paused: true}
			}
			if c.entry.TTL > 0 {
				c.entry.TTL = protocol.ShownTTL(c.entry.TTL)
			}
			if c.noValues {
				c.entry.Value = nil
			}
		}
		n := len(c.buf)
		if n > 0 && len(c.entry.Value) > c.limit {
			c.out.largeValue = len(c.entry.Value)
			return c.finish(true)
		}
		c.buf = appendEntry(c.buf, c.entry)
		if n > 0 && len(c.buf)+c.forms.SizeWith(c.entry.Form) > c.limit {
			c.buf = c.buf[:n]
			return c.finish(true)
		}
		c.forms.Add(c.entry.Form)
		c.out.lastKey, c.out.lastRevision, c.out.hasTTL = c.entry.Key, c.entry.Revision, c.out.hasTTL || c.entry.TTL > 0
		c.entry.Key = ""
	}
}

// finish returns the chunk that was being filled, and starts the next.
func (c *chunker) finish(more bool) chunk {
	out := c.out
	out.data, out.encoding, out.forms, out.more = c.buf, c.encoding, c.forms.Take(), more
	c.out, c.buf = chunk{}, reusable(c.buf)
	return out
}

// reusable returns a chunk's buffer for the next chunk, unless it has held a large value.
func reusable(data []byte) []byte {
	if cap(data) > 4*protocol.ChunkBytes {
		return nil
	}
	return data[:0]
}

var errEnough = errors.New("nats: the client needs no more entries")

// keptState is the state of an interrupted list.
type keptState struct {
	Listing
	end *time.Timer // calls drop
}

// keep keeps the state of an interrupted list for [protocol.ListingTime], so that the list can
// be resumed.
func (l *listings) keep(state Listing) {
	if state.After == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	left := &keptState{Listing: state}
	left.end = time.AfterFunc(protocol.ListingTime, func() { l.drop(left) })
	l.kept = append(l.kept, left)
	if len(l.kept) > MaxListings {
		l.kept[0].end.Stop()
		l.kept = slices.Delete(l.kept, 0, 1)
	}
}

func (l *listings) drop(left *keptState) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.kept = slices.DeleteFunc(l.kept, func(other *keptState) bool { return other == left })
}

// dropKept drops the states of all interrupted lists.
func (l *listings) dropKept() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, left := range l.kept {
		left.end.Stop()
	}
	l.kept = nil
}

// list opens a list of the current state.
func (l *listings) list(q *listingRequest) (Listing, error) {
	if q.withTTL {
		return l.withTTLs.List(q.filter)
	}
	return l.store.List(q.filter)
}

// resume returns the rest of an interrupted list: from the same state if that is still there,
// otherwise from the current one.
func (l *listings) resume(q *listingRequest) (Listing, error) {
	state := l.keptAt(q.at)
	if state.After == nil || q.withTTL { // a kept state may lack the TTLs
		var err error
		if state, err = l.list(q); err != nil {
			return Listing{}, err
		}
	}
	if state.After == nil {
		return Listing{}, &protocol.Error{Code: protocol.CodeBadRequest, Description: "this list cannot be resumed; omit " + protocol.HeaderAfter}
	}
	state.Next = state.After(q.filter, q.after)
	return state, nil
}

// keptAt returns the state at a revision if an open or interrupted list still has it, or else a
// zero Listing.
func (l *listings) keptAt(revision uint64) Listing {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, reply := range l.open {
		if reply.state.Revision == revision && reply.state.After != nil && !reply.state.heldTooLong() {
			return reply.state
		}
	}
	for _, left := range l.kept {
		if left.Revision == revision && !left.heldTooLong() {
			return left.Listing
		}
	}
	return Listing{}
}
