package publisher

import (
	"context"
	"crypto/rand"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/base/timing"
)

const (
	// The window holds what has crossed a route within windowTime, and at least minWindow bytes.
	windowTime = 500 * time.Millisecond
	minWindow  = 32 << 10

	// When the window has been full for restAfter, it drains, and the link stays free for restTime.
	// Raft and large requests catch up then, because they also get only one subscriber's share. So do
	// the slower routes, which may extend the rest to restAfter.
	restAfter = 1500 * time.Millisecond
	restTime  = 200 * time.Millisecond

	markPause    = 10 * time.Millisecond // between marks while there is room, because every node handles them
	eventHeaders = 256                   // about the bytes that a message adds to an event's key and value

	// maxEchoWait is how long a full window waits for an echo. The routes have then probably failed.
	maxEchoWait = 3 * time.Second
)

// window limits the events that wait on the routes of external NATS servers. On a full link a route
// gets only one subscriber's share, and the replies to writes and lock renewals queue behind its
// events. The rest of a burst waits in the ring instead; see ADR 58.
//
// Each progress message carries a mark: the bytes of the events before it. The mark is echoed when
// the first other server delivers it to this node, so one slow or dead server does not fill it.
type window struct {
	prefix  string        // of this session's marks
	timeout time.Duration // maxEchoWait, except in tests
	sent    atomic.Int64  // bytes of the session's events
	arrived chan struct{} // one slot: an echo has arrived

	// Used only by count.
	nextMark            int64
	overdue             bool // the window was full at an event after which it could not wait
	marked              time.Time
	fullSince, lastFull time.Time

	mu     sync.Mutex
	echoes []echo                      // the recent ones, after the last older one; empty while the window is unlimited
	routes map[*nats.Subscription]echo // the latest from each server
}

type echo struct {
	at   time.Time
	sent int64
}

func newWindow(timeout time.Duration) *window {
	return &window{prefix: rand.Text() + ".", timeout: timeout, arrived: make(chan struct{}, 1), routes: make(map[*nats.Subscription]echo)}
}

// mark returns the current mark, in the form of a reply subject. It is empty if w is nil.
func (w *window) mark() string {
	if w == nil {
		return ""
	}
	return w.prefix + strconv.FormatInt(w.sent.Load(), 10)
}

// receive handles a progress message that has crossed a route. Nil means that no server is left to
// send one, so the window is unlimited until the next echo.
func (w *window) receive(m *nats.Msg) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if m == nil {
		w.echoes = nil
		timing.Wake(w.arrived)
		return
	}
	_, mark, _ := strings.Cut(m.Reply, w.prefix)
	sent, err := strconv.ParseInt(mark, 10, 64)
	if err != nil {
		return
	}
	e := echo{time.Now(), sent}
	w.routes[m.Sub] = e
	if n := len(w.echoes); n == 0 || sent > w.echoes[n-1].sent {
		w.echoes = append(w.echoes, e)
		timing.Wake(w.arrived)
	}
}

// anyRouteLags reports whether events still wait on a route that has recently delivered a mark.
func (w *window) anyRouteLags() (lags bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for server, last := range w.routes {
		if time.Since(last.at) > w.timeout {
			delete(w.routes, server)
		} else if last.sent < w.sent.Load() {
			lags = true
		}
	}
	return lags
}

// measure returns the window's size, and the bytes that were not echoed. If the last echo and
// waitingSince are both too long ago, none count until the next echo.
func (w *window) measure(now, waitingSince time.Time) (size, pending int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.echoes) > 1 && now.Sub(w.echoes[1].at) > windowTime {
		w.echoes = w.echoes[1:]
	}
	if len(w.echoes) == 0 {
		return minWindow, 0
	}
	last := w.echoes[len(w.echoes)-1]
	if min(now.Sub(last.at), now.Sub(waitingSince)) > w.timeout {
		w.echoes = nil
		return minWindow, 0
	}
	return max(minWindow, last.sent-w.echoes[0].sent), w.sent.Load() - last.sent
}

// count adds an event that was just published. At least four times per window, it calls
// sendMark, and waits until there is room, or mustHurry returns true. Without mayWait, it leaves the
// waiting to a later call.
func (w *window) count(ctx context.Context, bytes int, mayWait bool, sendMark func() error, mustHurry func() bool) error {
	catchUp := mayWait && w.overdue
	if w.sent.Add(int64(bytes)) < w.nextMark && !catchUp {
		return nil
	}
	began := time.Now()
	size, pending := w.measure(began, began)
	w.nextMark = w.sent.Load() + min(size/4, minWindow) // the window may have shrunk by then
	full := pending > size && !mustHurry()
	if full || began.Sub(w.marked) >= markPause {
		w.marked = began
		if err := sendMark(); err != nil {
			return err
		}
	}
	w.overdue = full && !mayWait
	if !full || !mayWait {
		return nil
	}
	if began.Sub(w.lastFull) > windowTime {
		w.fullSince = began
	}
	resting := began.Sub(w.fullSince) > restAfter
	for (pending > size || resting && pending > 0) && !mustHurry() {
		select {
		case <-w.arrived:
		case <-time.After(progressPeriod):
			if err := sendMark(); err != nil { // the last one may have been lost
				return err
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		size, pending = w.measure(time.Now(), began)
	}
	if resting {
		for drained := time.Now(); ctx.Err() == nil && !mustHurry(); timing.Sleep(ctx, retryPause) {
			if rested := time.Since(drained); rested >= restAfter || rested >= restTime && !w.anyRouteLags() {
				break
			}
		}
		w.fullSince = time.Now()
	}
	w.lastFull = time.Now()
	return context.Cause(ctx)
}
