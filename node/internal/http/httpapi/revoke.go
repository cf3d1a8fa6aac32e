package httpapi

import (
	"context"
	"maps"
	"net/http"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/network/reload"
)

// admitted holds the requests in flight, so that watches, downloads and uploads do not outlive
// their credentials.
type admitted struct {
	mu       sync.Mutex // held during abort, which must not follow the end of the handler
	requests map[*request]struct{}
}

type request struct {
	began time.Time
	valid func() bool // reports whether its credentials would still be accepted
	abort func()
}

// requestKey is the context key of an admitted *request.
type requestKey struct{}

// serve runs a handler, and aborts it once valid returns false.
func (a *admitted) serve(next http.Handler, w http.ResponseWriter, r *http.Request, valid func() bool) {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	// The response is cut off, so that the client cannot mistake it for a complete one. Errors mean
	// that it has left.
	entry := &request{began: time.Now(), valid: valid, abort: func() {
		if conn, _ := ctx.Value(connKey{}).(*limitedConn); conn != nil && r.ProtoMajor == 1 {
			_ = conn.Close() // a deadline would not do, because handlers extend it
		} else {
			_ = http.NewResponseController(w).SetWriteDeadline(time.Unix(1, 0)) // resets only this HTTP/2 stream
		}
		cancel()
	}}
	a.add(entry)
	defer a.remove(entry)
	next.ServeHTTP(w, r.WithContext(context.WithValue(ctx, requestKey{}, entry)))
}

func (a *admitted) add(r *request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.requests[r] = struct{}{}
}

func (a *admitted) remove(r *request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.requests, r)
}

// abortRevoked checks the requests once per [reload.Period] until ctx is done. It lets short ones
// finish, so that a change to a user's permissions does not leave a write with an unknown outcome.
func (a *admitted) abortRevoked(ctx context.Context) {
	for tick := time.Tick(reload.Period); ; {
		select {
		case <-tick:
		case <-ctx.Done():
			return
		}
		a.mu.Lock()
		all := maps.Clone(a.requests) // valid may read files
		a.mu.Unlock()
		for r := range all {
			if time.Since(r.began) >= reload.Period && !r.valid() {
				a.abort(r)
			}
		}
	}
}

func (a *admitted) abort(r *request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if _, running := a.requests[r]; running {
		delete(a.requests, r)
		r.abort()
	}
}
