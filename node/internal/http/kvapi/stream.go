package kvapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"math"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/base/stall"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/server/scan"
)

// Names of events that are not changes.
const (
	syncedEvent = "synced" // all current values were sent
	lostEvent   = "lost"   // changes were lost because the client was too slow
	resetEvent  = "reset"  // the client must read everything again
	staleEvent  = "stale"  // changes may be missing, until freshEvent
	freshEvent  = "fresh"  // nothing is missing anymore

	positionEvent = "position" // carries only an ID; see [stream.endPosition]
)

// stream is one watch over HTTP, as server-sent events.
type stream struct {
	*streams
	out        *stall.Writer // nil in the stream that encodes for a feed
	feed       *feed         // of a live stream; may be nil
	detached   bool          // out is the result of Handler.Detach
	node       Node
	began      time.Time         // of the request; see Node.Gone
	cluster    string            // for event IDs
	hides      func(string) bool // keys that the user may not watch; nil: none
	text       *[]byte           // text that is not sent yet; nil: none
	resumes    bool              // the client is an EventSource, which reconnects with its last ID whatever it has received since
	wantsTimes bool              // the client judges how far behind it is; see [stream.addTime]
	wantsPrev  bool              // changes include the previous value
	lastTime   time.Time         // when addTime last added one
	synced     bool              // the current values are sent, and changes follow in the order of their revisions
	afterReset error             // errReset if a reset must be followed by the current values, otherwise nil
	batch      uint64            // revision of a batch that may have more changes; 0: none
	lastWrite  time.Time         // time of the last write to the client
	unblocked  time.Time         // when a write last returned after a stall
	stale      bool              // the client has received staleEvent, and no freshEvent since
	idleAt     uint64            // the revision of the last event if that was a Progress event, otherwise 0
	resumed    bool              // the client has reconnected, and has not yet been told how far the node is

	catchingUp bool       // the watcher has not yet delivered everything that preceded the request
	bulk       scan.Turns // of a stream that is catching up
	writes     int        // counts the calls of send
}

// errReset ends a watcher when a restored backup has replaced the state.
var errReset = errors.New("a different state was restored")

// catchUp sends the events that precede a watcher's live ones. initial and resumed tell whether it
// starts with the current values or with past changes.
func (s *stream) catchUp(ctx context.Context, w *fanout.Watcher, initial, resumed bool) error {
	s.synced, s.batch, s.catchingUp = !initial, 0, initial || resumed
	s.resumed = resumed
	if s.synced {
		// Before a cluster's first write the watcher starts at 0, which as an ID asks for a reset.
		// Revision 1 is never a change.
		s.at(max(w.Start(), 1))
	} else if s.resumes {
		s.write(noPosition)
		s.endPosition()
	}
	for s.catchingUp {
		drained, err := s.sendChunk(ctx, w)
		if err != nil {
			return err
		}
		s.catchingUp = !drained
	}
	return nil
}

// sendLive leaves the stream to the senders, and returns immediately. It calls ended in a new
// goroutine once the watcher has closed, as it does when ctx ends, or a write has failed.
func (s *stream) sendLive(ctx context.Context, w *fanout.Watcher, ended func(error)) {
	j := &job{senders: &s.senders}
	// Only a step starts the timer, so it cannot wake the job before that is set up. Moving it
	// after every write would cost more than the extra step when it fires early.
	var checkSilence atomic.Bool
	checkSilence.Store(true)
	timer := time.AfterFunc(math.MaxInt64, func() {
		checkSilence.Store(true)
		j.wake()
	})
	j.failed = func(err error) {
		timer.Stop()
		ended(err)
	}
	j.step = func() (drained bool, err error) {
		if checkSilence.Load() {
			checkSilence.Store(false)
			s.addKeepAlive()
			defer func() { timer.Reset(s.untilKeepAlive()) }()
		}
		return s.sendChunk(ctx, w)
	}
	if replayed := fanout.Internal(private.Key{}).OnReady(w, j.wake); replayed != nil { // the node is behind the client
		go func() {
			for {
				select {
				case <-replayed:
					j.wake()
				case <-ctx.Done():
					return
				}
			}
		}()
	}
	j.wake()
}

// sendChunk takes events until it has written to the client once. It reports whether the watcher
// has no more events, and then returns the watcher's error if it has closed.
func (s *stream) sendChunk(ctx context.Context, w *fanout.Watcher) (drained bool, err error) {
	if s.catchingUp { // this is a bulk read
		defer s.bulk.End()
		if err := s.bulk.Next(ctx); err != nil {
			return false, err
		}
	}
	relay := s.sharedRelay()
	if relay != nil {
		relay.Prepare(w)
	}
	before := s.writes
	for range chunkEvents {
		e, ok := w.TryNext()
		for ; ok && e.Op == 0; e, ok = w.TryNext() { // the search for current values or past changes has paused
			if !s.catchingUp { // a sender must not wait for bulk reads
				continue
			}
			if err := s.bulk.Next(ctx); err != nil {
				return false, err
			}
		}
		if !ok {
			closed := w.Err()
			if relay != nil {
				if more, err := s.addRelayed(ctx, relay, w); more || err != nil {
					return false, cmp.Or(err, s.send())
				}
			}
			if closed == nil { // a watcher that ends drops its buffer, perhaps with the rest of the batch
				s.endBatch()
				s.addTime()
			}
			return true, cmp.Or(s.send(), closed)
		}
		if e.Op == fanout.Reset { // after a purge, it can replace the rest of a batch
			s.batch = 0
		} else if e.Revision != s.batch || e.Op == fanout.Progress {
			s.endBatch()
		}
		if err := s.take(ctx, e); err != nil || s.writes != before {
			return false, err
		}
	}
	return false, nil
}

// take adds an event of the watcher to the stream.
func (s *stream) take(ctx context.Context, e *fanout.Event) error {
	s.idleAt = 0
	switch {
	case s.hides != nil && e.Key != "" && s.hides(e.Key):
		return nil
	case e.Op == fanout.Reset:
		return errors.Join(s.reset(), s.send(), s.afterReset)
	case e.Op == fanout.Lagged:
		return s.event(lostEvent, e.Revision, struct {
			From uint64 `json:"from"`
			To   uint64 `json:"to"`
		}{e.PrevRevision, e.Revision})
	case e.Op == fanout.Progress && s.synced:
		if err := s.node.Gone(s.began); err != nil { // the client must reconnect to another node
			return errors.Join(s.send(), err)
		}
		if err := s.reportStaleness(e.Revision); err != nil {
			return err
		}
		if s.resumed {
			s.at(e.Revision)
		}
		s.idleAt, s.resumed = e.Revision, false
		return nil
	case e.Op == fanout.Progress:
		s.synced = true
		return s.event(syncedEvent, e.Revision, struct {
			Revision uint64 `json:"revision"`
		}{e.Revision})
	}
	revision := e.Revision
	if !s.synced { // current values are not in revision order
		revision = 0
	} else if e.BatchSize > 1 { // more changes of this revision may follow
		revision, s.batch = 0, e.Revision
	}
	if err := s.addData(ctx, e); err != nil {
		return err
	}
	return s.endEvent(revision)
}

// noPosition is the ID of an EventSource while it receives the current values. If it is
// disconnected before it has all of them, it reconnects with this ID, and the next stream starts
// with a reset. Other clients do not get it, because they may take any ID to mean that the values
// are complete.
const noPosition = "id: 0\n"

// reset adds the event that tells the client to discard what it has.
func (s *stream) reset() error {
	if s.resumes && s.afterReset != nil {
		s.write(noPosition)
	}
	return s.event(resetEvent, 0, struct{}{})
}

// reportStaleness adds an event if the node has become stale or fresh since the last such event.
// The client has every local change up to revision, which is 0 if more will follow.
func (s *stream) reportStaleness(revision uint64) error {
	if s.stale == s.node.Stale() {
		return nil
	}
	s.stale = !s.stale
	if s.stale {
		return s.event(staleEvent, revision, struct {
			Error string `json:"error"`
		}{"this node has no leader or lags behind it, so changes may be missing"})
	}
	return s.event(freshEvent, revision, struct {
		Revision uint64 `json:"revision"`
	}{revision})
}

// event adds an event that no other stream sends.
func (s *stream) event(name string, revision uint64, data any) error {
	text, err := json.Marshal(data)
	if err != nil {
		return err
	}
	s.write("event: ", name, "\ndata: ", string(text), "\n")
	return s.endEvent(revision)
}

// addData adds the "data:" line of a change or a current value. It sends a large one as a shared
// line if possible, and otherwise in pieces. It never stops within the line unless the client has
// failed.
func (s *stream) addData(ctx context.Context, e *fanout.Event) error {
	l, cache := lineOf(e), &s.lines
	if s.wantsPrev && s.synced {
		l.prevValue, l.prevPurged, cache = e.PrevValue, e.PrevPurged, &s.prevLines
	}
	if s.synced && l.size() > pieceBytes {
		if line := cache.borrow(e, l.pieces()); line != nil {
			defer line.release()
			return s.addShared(line.text)
		}
	}
	s.write("data: ")
	for p, before := l.pieces(), s.writes; ; s.write() {
		if s.synced {
			*s.text = append(*s.text, cache.nextPiece(e, &p)...)
		} else { // no other stream shares a current value
			*s.text = p.appendNext(*s.text)
		}
		switch {
		case !p.left() && s.writes == before:
			return nil
		case !p.left():
			return s.send()
		case len(*s.text) >= sendBytes:
			if err := s.send(); err != nil {
				return err
			}
			if s.catchingUp {
				s.bulk.Next(ctx) // if ctx has ended, the next chunk reports it
			}
		}
	}
}

// addShared adds text that other streams send too. Text that fills a chunk is sent without a copy.
func (s *stream) addShared(text []byte) error {
	if len(text) < sendBytes {
		s.write()
		*s.text = append(*s.text, text...)
		return nil
	}
	if err := s.send(); err != nil {
		return err
	}
	_, err := s.out.Write(text)
	s.noteStall()
	return err
}

// endEvent completes an event, and sends the collected text once it fills a chunk. With revision 0
// the event has no ID, so the client's position stays the same.
func (s *stream) endEvent(revision uint64) error {
	if revision != 0 {
		s.addID(revision)
	}
	s.write("\n")
	if len(*s.text) < sendBytes || s.out == nil {
		return nil
	}
	return s.send()
}

// at tells the client that it has all changes up to a revision.
func (s *stream) at(revision uint64) {
	s.addID(revision)
	s.endPosition()
}

// endPosition completes an event that has only an ID. Firefox, Safari and many libraries ignore such
// an ID, contrary to the HTML standard, and would reconnect without it. An EventSource therefore
// gets a data line, under a name that nobody listens to. It is empty, because some libraries pass on
// every event, and the manual tells their users to skip those without data.
func (s *stream) endPosition() {
	if s.resumes {
		s.write("event: ", positionEvent, "\ndata: \n")
	}
	s.write("\n")
}

// endBatch tells the client that it has all changes of the batch's revision.
func (s *stream) endBatch() {
	if s.batch != 0 {
		s.at(s.batch)
		s.batch = 0
	}
}

func (s *stream) write(text ...string) {
	if s.text == nil {
		s.text = buffers.Get().(*[]byte)
	}
	for _, t := range text {
		*s.text = append(*s.text, t...)
	}
}

// send writes the collected text to the client.
func (s *stream) send() error {
	s.bulk.End() // a slow client must not hold up other readers
	s.writes++
	if s.text == nil {
		return nil
	}
	if cap(*s.text) > 2*sendBytes {
		s.largeSends.Add(1)
		defer s.largeSends.Add(-1)
	}
	_, err := s.out.Write(*s.text)
	*s.text = (*s.text)[:0]
	if cap(*s.text) <= 2*largeSendBytes { // otherwise it held a large value
		buffers.Put(s.text)
	}
	s.noteStall()
	s.text, s.lastWrite = nil, time.Now()
	if err != nil {
		return err
	}
	defer s.noteStall()
	return s.out.Flush()
}

// noteStall follows each write. The timeout of an HTTP/2 connection can start one keepalive before
// this stream's write blocks.
func (s *stream) noteStall() {
	if !s.detached && time.Since(s.lastWrite) > stallTimeout-2*keepAlive {
		s.unblocked = time.Now()
	}
}

// stalled reports whether the stream has ended with err because its client is not reading. When an
// HTTP/2 connection times out, the blocked write may even succeed, and err then shows only that the
// request has ended.
func (s *stream) stalled(err error) bool {
	return errors.Is(err, os.ErrDeadlineExceeded) || !errors.Is(err, errReset) && time.Since(s.unblocked) < time.Second
}

// keepAliveTick is the period of the ticks on which keepalives are sent. Waking an idle process
// costs more than the write, so streams send theirs up to this much early, and share the wake-up.
const keepAliveTick = 200 * time.Millisecond

func (s *stream) untilKeepAlive() time.Duration {
	return time.Until(timing.LastTick(s.lastWrite.Add(keepAlive), keepAliveTick))
}

// addKeepAlive adds a keepalive after a long silence, so that proxies do not close the connection.
// That is an ID if possible, or the position of a quiet watch would fall out of the ring.
func (s *stream) addKeepAlive() {
	switch {
	case s.untilKeepAlive() > 0:
	case s.idleAt != 0:
		s.at(s.idleAt)
	default:
		s.write(": nothing new\n\n")
	}
}

const (
	// timesParameter in the Accept header requests the comments of [stream.addTime]. Older nodes
	// would reject a query parameter, and a header of its own would cost browsers a preflight.
	timesParameter = "times=true"
	timeComment    = ":caught-up: "
	timeInterval   = time.Second // the least time between two of them
)

// announceTimes starts a stream that will have times, because it may be slow to get its first.
func (s *stream) announceTimes() {
	if s.wantsTimes {
		s.write(timeComment, "no\n")
	}
}

// addTime notes in a stream with no more events how many seconds have passed since the request. A
// client that compares them with its own clock sees a backlog anywhere, even in a proxy, and one in
// this node because the times stop. The comment joins the last event, and needs a write of its own
// only if none has carried it for longer than a keepalive takes.
func (s *stream) addTime() {
	if !s.wantsTimes {
		return
	}
	since := time.Since(s.lastTime)
	isDue := since > keepAlive || since >= timeInterval && s.text != nil
	if !isDue || s.node.Stale() && !s.stale { // the client must learn that first
		return
	}
	if s.text != nil {
		*s.text = bytes.TrimSuffix(*s.text, []byte("\n"))
	}
	s.lastTime = time.Now()
	s.write(timeComment, strconv.FormatFloat(s.lastTime.Sub(s.began).Seconds(), 'f', 3, 64), "\n\n")
}

// streams is the state that all watches over HTTP share.
type streams struct {
	limit   int64
	open    atomic.Int64
	senders senders     // for live events, which never queue behind bulk reads
	scans   *scan.Queue // for lists, and for streams that are catching up

	feeds      feeds
	largeSends atomic.Int32 // in progress; see maxLargeSends

	lines     lineCache
	prevLines lineCache // with previous values; apart, so that the two kinds do not evict each other
}

// enter counts a new stream, and returns false if there are too many.
func (s *streams) enter() bool {
	if s.open.Add(1) <= s.limit {
		return true
	}
	s.leave()
	return false
}

func (s *streams) leave() { s.open.Add(-1) }

// buffers holds buffers for streams that are sending. An idle stream has none, which saves memory.
var buffers = sync.Pool{New: func() any { return new([]byte) }}
