package kvapi

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/base/stall"
	"github.com/watchcast/watchcast/internal/server/panics"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/access/rights"
)

// session takes a stream from its first watcher to its end. One goroutine at a time owns it: the
// handler until the stream has caught up, then the senders, and then the one that learns why the
// watcher has ended. It must not refer to the request, or an idle watch would keep net/http's buffers.
type session struct {
	*stream
	handler  *Handler
	patterns []string
	initial  bool   // the client has asked for the current values
	address  string // of the client
	user     *rights.User

	ctx       context.Context
	watcher   *fanout.Watcher
	track     func(*fanout.Watcher) (stopped func()) // may be nil
	untrack   func()                                 // may be nil
	leaveFeed func()                                 // may be nil
	end       func(complete bool)                    // ends the response
}

// errInterrupted is a 503, because an EventSource gives up permanently after any other error.
var errInterrupted = &protocol.Error{
	Code:        protocol.CodeUnavailable,
	Description: "the watch could not start, because its user has changed or the node is stopping; try again",
}

// serve sends the response, for a stream that is counted as open. If the response can be detached,
// serve returns as soon as the stream is live.
func (s *session) serve(w http.ResponseWriter, r *http.Request, after uint64, foreign bool) {
	h := s.handler
	ctx, cancel := context.WithCancel(h.closing)
	defer context.AfterFunc(r.Context(), cancel)()
	ignoreChanges := context.AfterFunc(rights.Of(r.Context()).Changed(), cancel) // the client reconnects, and its rights are checked again
	release := func() {
		ignoreChanges()
		cancel()
		h.streams.leave()
	}
	detached := false
	defer func() {
		if !detached {
			release()
		}
	}()
	s.ctx = ctx

	var err error
	if after == 0 { // a follower may lag, and a new watch must not start before the client's own writes
		err = h.node.CatchUp(r.Context())
	}
	var compacted bool
	if err == nil {
		s.watcher, compacted, err = h.follow(ctx, s.patterns, s.initial, after)
	}
	if err != nil {
		if ctx.Err() != nil {
			err = errInterrupted
		}
		h.reject(w, err)
		return
	}
	// A detached response closes its connection, so no client may pool that. In HTTP/2, the header
	// would shut down a connection that other requests share.
	if h.Detach != nil && r.ProtoMajor == 1 && r.Method != http.MethodHead {
		w.Header().Set("Connection", "close")
	}
	writeStreamHeader(w)
	if r.Method == http.MethodHead {
		s.watcher.Stop()
		return
	}
	if h.Watching != nil {
		s.track = h.Watching(r)
	}
	err = panics.Catch(func() error {
		s.announceTimes()
		if err := s.reportStaleness(0); err != nil {
			return err
		}
		return s.start(compacted || foreign, after != 0 && !compacted)
	})

	if h.Detach != nil && err == nil {
		if rest, end := h.Detach(w, r, cancel); rest != nil {
			detached, s.out = true, stall.NewWriter(rest, stallTimeout)
			s.detached = true
			s.end = func(complete bool) {
				release()
				end(complete)
			}
			s.proceed(nil)
			return
		}
	}
	ended := make(chan bool, 1)
	s.end = func(complete bool) { ended <- complete }
	s.proceed(err)
	if complete := <-ended; !complete {
		panic(http.ErrAbortHandler)
	}
}

func writeStreamHeader(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "text/event-stream; charset=utf-8") // some libraries default to Latin-1
	w.Header().Set("X-Accel-Buffering", "no")                          // otherwise nginx would buffer the events
	// A proxy that compresses holds events back until it has a full block. Caddy ignores
	// no-transform, but leaves a response alone if it has an encoding.
	w.Header().Set("Cache-Control", "no-store, no-transform")
	w.Header().Set("Content-Encoding", "identity")
	w.Header().Set("Watch-Silence", silenceLimit)
	w.WriteHeader(http.StatusOK)
}

// start catches up with a new watcher. resumed tells whether it continues from the client's position.
func (s *session) start(reset, resumed bool) error {
	if s.wantsPrev {
		fanout.Internal(private.Key{}).HidePurged(s.watcher)
	}
	if s.track != nil {
		s.untrack = s.track(s.watcher)
	}
	if reset {
		if err := s.reset(); err != nil {
			return err
		}
	}
	return s.catchUp(s.ctx, s.watcher, s.initial && !resumed, resumed)
}

// proceed takes the result of start.
func (s *session) proceed(err error) {
	if err != nil {
		s.stop(err)
		return
	}
	if !s.wantsPrev {
		s.leaveFeed = s.enterFeed()
	}
	s.sendLive(s.ctx, s.watcher, s.stop)
}

// stop stops the watcher. After a restore, the stream starts again with the current values, and
// otherwise it ends.
func (s *session) stop(err error) {
	h := s.handler
	s.watcher.Stop()
	if s.leaveFeed != nil {
		s.leaveFeed()
		s.leaveFeed = nil
	}
	if s.untrack != nil {
		s.untrack()
	}
	if s.stalled(err) {
		h.log.Warn("disconnected an HTTP watch because its client is not reading; it can resume when it reconnects",
			"address", s.address, "match", strings.Join(s.patterns, " "), "after", stallTimeout)
	}
	switch {
	case panics.Log(h.log, err, "address", s.address):
		s.end(false)
	case errors.Is(err, errReset):
		s.proceed(panics.Catch(s.restart))
	default:
		s.end(true)
	}
}

func (s *session) restart() error {
	watcher, _, err := s.handler.follow(s.ctx, s.patterns, s.initial, 0)
	if err != nil {
		return err // the client reconnects, and gets the error then
	}
	s.watcher = watcher
	return s.start(false, false)
}
