package kvapi

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/server/panics"
	"github.com/watchcast/watchcast/node/internal/access/rights"
)

// minFeed is how many streams it takes for a relay to save more than it costs.
const minFeed = 4

// A fleet that is behind catches up faster with chunks above sendBytes. A stuck stream keeps its
// buffer, so only a few may be that large at a time. Only detached streams send them: net/http would
// time out a slow client, and over HTTP/2 keep a buffer of that size for each connection.
const (
	largeSendBytes = 4 * sendBytes
	maxLargeSends  = 32
)

// feeds groups the live streams that send the same text for each change.
type feeds struct {
	least int // streams for a relay

	mu  sync.Mutex
	all map[feedKey]*feed
}

// feedKey is all that makes that text differ, apart from previous values. Whether those may be sent
// depends on when a stream gets to them, so such streams have no feed.
type feedKey struct {
	filter    string
	isPattern bool
	cluster   string
	resumes   bool
	hidesFor  *rights.User // nil if no key is hidden
}

// feed is the streams with one key. They share a relay once there are enough of them.
type feed struct {
	streams int                   // guarded by the lock of feeds
	relay   atomic.Pointer[relay] // nil until then
}

// relay is the result of NewRelay in package fanout.
type relay interface {
	Prepare(*fanout.Watcher)
	Read(w *fanout.Watcher, room int) (text []byte, progress *fanout.Event, more bool)
	Pump()
	Stop()
}

// enterFeed adds a live stream to its feed. The caller stops the watcher before it calls leave.
func (s *session) enterFeed() (leave func()) {
	watched := s.watcher.Stats()
	key := feedKey{filter: watched.Filter, isPattern: watched.Pattern, cluster: s.cluster, resumes: s.resumes}
	if s.hides != nil {
		key.hidesFor = s.user
	}
	feeds := &s.feeds
	feeds.mu.Lock()
	defer feeds.mu.Unlock()
	f := feeds.all[key]
	if f == nil {
		f = new(feed)
		feeds.all[key] = f
	}
	if f.streams++; f.streams >= feeds.least && f.relay.Load() == nil {
		s.startRelay(f)
	}
	s.feed = f
	return func() {
		feeds.mu.Lock()
		defer feeds.mu.Unlock()
		s.feed = nil
		if f.streams--; f.streams == 0 {
			delete(feeds.all, key)
			if r := f.relay.Load(); r != nil {
				(*r).Stop()
			}
		}
	}
}

func (s *session) startRelay(f *feed) {
	log := s.handler.log
	coder := &stream{streams: s.streams, cluster: s.cluster, resumes: s.resumes, hides: s.hides, synced: true}
	step := func() (drained bool, _ error) {
		(*f.relay.Load()).Pump()
		return true, nil
	}
	failed := func(err error) { panics.Log(log, err) }
	// Members that wait for the pump would otherwise pass through the queue twice. It goes first at
	// most twice for each of their turns, so it cannot starve them.
	soon := &job{senders: &s.senders, step: step, failed: failed, goesFirst: true}
	later := &job{senders: &s.senders, step: step, failed: failed}
	r, err := fanout.Internal(private.Key{}).NewRelay(s.watcher, coder.encode)
	if err != nil { // the node is stopping
		return
	}
	f.relay.Store(new(relay(r)))
	r.OnReady(func(awaited bool) {
		if awaited {
			soon.wake()
		} else {
			later.wake()
		}
	})
}

// encode appends what a live stream would send for a revision. It refuses one that fills a chunk,
// or each stuck stream would hold a copy of it.
func (s *stream) encode(text []byte, revision []*fanout.Event) (_ []byte, fits bool) {
	s.text, s.batch = &text, 0
	defer func() { s.text = nil }()
	limit := len(text) + sendBytes
	for _, e := range revision {
		// take would write to the client for a value in several pieces, and this stream has none.
		if len(e.Value) > pieceBytes || s.take(context.Background(), e) != nil || len(text) >= limit {
			return nil, false
		}
	}
	s.endBatch()
	return text, true
}

// sharedRelay returns the relay of the stream's feed, or nil.
func (s *stream) sharedRelay() relay {
	if s.feed != nil {
		if r := s.feed.relay.Load(); r != nil {
			return *r
		}
	}
	return nil
}

// addRelayed adds what follows the events of the stream's own watcher, and reports whether there is
// more. It copies the text, because a stuck write would keep the relay's whole window in memory.
func (s *stream) addRelayed(ctx context.Context, r relay, w *fanout.Watcher) (more bool, err error) {
	room := sendBytes
	if s.detached && s.largeSends.Load() < maxLargeSends {
		room = largeSendBytes
	} else if s.detached { // it may be stuck with the buffer for a TLS record, too
		room = sendBytes * 3 / 4
	}
	if s.text != nil {
		room -= len(*s.text)
	}
	text, progress, more := r.Read(w, max(room, 1))
	if text != nil {
		s.endBatch()
		s.idleAt = 0
	}
	if len(text) > 0 {
		s.write()
		*s.text = append(*s.text, text...)
	}
	if progress != nil {
		s.endBatch()
		err = s.take(ctx, progress)
	}
	return more, err
}
