// Package kvapi serves keys over HTTP: reads, writes, lists and watches. Every node accepts every
// request, and forwards those that only the leader can serve; see [Route]. The keys come from a
// [Node]. Package httpapi has already authenticated the client and rejected cross-origin requests
// that are not allowed.
package kvapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nuid"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/jsonline"
	"github.com/watchcast/watchcast/internal/base/stall"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/kv/kverr"
	"github.com/watchcast/watchcast/internal/kv/sizes"
	"github.com/watchcast/watchcast/internal/server/scan"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/budget"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// Paths that a [Handler] serves.
const (
	KVPath    = "/v1/kv"
	BatchPath = "/v1/batch"
	ClockPath = "/v1/clock"
	WatchPath = "/v1/watch"
	TreePath  = "/v1/tree"
	UsagePath = "/v1/usage"

	HistoryPath   = "/v1/history"
	RetentionPath = "/v1/retention"
	RightsPath    = "/v1/rights"
)

const (
	requestTimeout = 10 * time.Second      // until a response starts, including any wait for a leader
	retryDelay     = 20 * time.Millisecond // pause before the next attempt to reach the leader
	stallTimeout   = 30 * time.Second      // limit for the whole body of a request, and for each write to a client
)

// Handler serves requests for keys.
type Handler struct {
	// Changed is called after each write that a client has sent to this node. It must not block.
	// nil: none.
	Changed func(r *http.Request, changes []protocol.Operation, revision uint64)
	// Watching is called with the request of each stream. Its result is called with each of the
	// stream's watchers, and stopped once that has stopped. nil: none.
	Watching func(*http.Request) (track func(*fanout.Watcher) (stopped func()))
	// Detach lets a stream outlive its handler, unless it returns nil; see httpapi.Server.Detach.
	// nil: never.
	Detach func(w http.ResponseWriter, r *http.Request, gone func()) (rest http.ResponseWriter, end func(complete bool))
	// Admission returns a context that is done while requests that need the leader should go to
	// another node. Its cause is the response. nil: never.
	Admission func() context.Context
	// Restored returns when a backup was last restored, or zero. nil: never.
	Restored func() time.Time
	// Ring holds the changes that [UsagePath] counts.
	Ring *fanout.Ring
	// Quotas returns the prefixes that have a quota. nil: none.
	Quotas func() []sizes.Quota
	// Bodies bounds the large request bodies in memory. The Handlers of a node share it.
	Bodies *budget.Budget
	// MaxBacklog is how many bytes all slow watches together keep in memory; see
	// [fanout.WithBufferBytes].
	MaxBacklog int64
	// FewFiles tells whether a higher open-file limit would allow more watches.
	FewFiles bool

	node    Node
	pace    *service.Pace
	forward Forward
	log     *slog.Logger
	closing context.Context
	streams streams

	usageScans chan struct{} // a semaphore
}

// Route is an HTTP method and path that a [Handler] serves. A path that ends with a slash is
// followed by a key.
type Route struct {
	Method, Path string

	serve func(*Handler, http.ResponseWriter, *http.Request)
	// forwarded allows a follower to forward the request. The leader does not know the user and
	// responds with full rights, so set it only if the user's rights either allow or reject the
	// whole request. A route whose response depends on the user must read the local state instead,
	// with [CaughtUp].
	forwarded bool
}

// Routes lists everything that a [Handler] serves. It must not be modified.
var Routes = []Route{
	{Method: http.MethodGet, Path: KVPath, serve: (*Handler).list},
	{Method: http.MethodHead, Path: KVPath, serve: (*Handler).list},
	{Method: http.MethodGet, Path: KVPath + "/", serve: (*Handler).get, forwarded: true},
	{Method: http.MethodHead, Path: KVPath + "/", serve: (*Handler).get, forwarded: true},
	{Method: http.MethodPut, Path: KVPath + "/", serve: (*Handler).put, forwarded: true},
	{Method: http.MethodDelete, Path: KVPath + "/", serve: (*Handler).delete, forwarded: true},
	{Method: http.MethodPost, Path: BatchPath, serve: (*Handler).batch, forwarded: true},
	{Method: http.MethodGet, Path: ClockPath, serve: (*Handler).clock, forwarded: true},
	{Method: http.MethodGet, Path: TreePath, serve: (*Handler).tree},
	{Method: http.MethodHead, Path: TreePath, serve: (*Handler).tree},
	{Method: http.MethodGet, Path: UsagePath, serve: (*Handler).usage},
	{Method: http.MethodGet, Path: WatchPath, serve: (*Handler).watch},
	{Method: http.MethodHead, Path: WatchPath, serve: (*Handler).watch},
	{Method: http.MethodGet, Path: RightsPath, serve: (*Handler).serveRights},
	{Method: http.MethodGet, Path: HistoryPath, serve: (*Handler).timeline},
	{Method: http.MethodGet, Path: HistoryPath + "/", serve: (*Handler).history, forwarded: true},
	{Method: http.MethodHead, Path: HistoryPath + "/", serve: (*Handler).history, forwarded: true},
	{Method: http.MethodGet, Path: RetentionPath, serve: (*Handler).retention, forwarded: true},
	{Method: http.MethodPut, Path: RetentionPath, serve: (*Handler).setRetention, forwarded: true},
}

// forwardedKey marks the context of a request whose [Route] may be forwarded.
type forwardedKey struct{}

// New returns a Handler. It serves up to maxStreams concurrent watches, which end when closing is
// done. Bulk reads share pace with the rest of the process.
//
// With a nil forward, the Handler is for requests that another node has forwarded. It serves no
// watches, and responds with 421 Misdirected Request if a request needs the leader and this node is
// not.
func New(node Node, pace *service.Pace, forward Forward, maxStreams int, closing context.Context, log *slog.Logger) *Handler {
	return &Handler{
		Bodies:     budget.New(allBodies),
		MaxBacklog: streamBytes,

		node:    node,
		pace:    pace,
		forward: forward,
		closing: closing,
		log:     log,
		streams: streams{limit: int64(maxStreams), scans: scan.NewQueue(pace), senders: newSenders(), feeds: feeds{least: minFeed, all: make(map[feedKey]*feed)}},

		usageScans: make(chan struct{}, maxUsageScans),
	}
}

// Serves reports whether a Handler serves the path of a request.
func Serves(r *http.Request) bool {
	path, _, _ := cutKey(r.URL.EscapedPath())
	return slices.ContainsFunc(Routes, func(route Route) bool { return route.Path == path })
}

// offers reports whether h serves a route.
func (h *Handler) offers(route Route) bool { return h.forward != nil || route.Path != WatchPath }

// cutKey splits a path that ends with a key into its route and the escaped key. It returns other
// paths unchanged.
func cutKey(path string) (route, form string, ofKey bool) {
	for _, route := range []string{KVPath + "/", HistoryPath + "/"} {
		if form, ok := strings.CutPrefix(path, route); ok {
			return route, form, true
		}
	}
	return path, "", false
}

func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	// Values are untrusted. These headers keep a browser from running one as a page or script.
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Content-Security-Policy", "default-src 'none'; sandbox")
	w.Header().Set("Cache-Control", "no-store")
	defer lingerFor(w, r)
	// Not http.ServeMux, which would clean the path of a key such as a/../b.
	path, form, ofKey := cutKey(r.URL.EscapedPath())
	i := slices.IndexFunc(Routes, func(route Route) bool { return route.Path == path && route.Method == r.Method })
	if i < 0 || !h.offers(Routes[i]) {
		h.rejectMethod(w, r, path)
		return
	}
	var err error
	if ofKey {
		err = setKey(r, form)
	}
	if err == nil {
		err = h.checkBody(r)
	}
	if err != nil {
		h.reject(w, err)
		return
	}
	if Routes[i].forwarded {
		r = r.WithContext(context.WithValue(r.Context(), forwardedKey{}, true))
	}
	Routes[i].serve(h, w, r)
}

// setKey stores the key of a request as [http.Request.PathValue] "key".
func setKey(r *http.Request, form string) error {
	key, err := url.PathUnescape(form)
	if err == nil {
		err = fanout.CheckKey(key)
	}
	if err != nil {
		return protocol.KeyError(err)
	}
	r.SetPathValue("key", key)
	return nil
}

// rejectMethod responds to OPTIONS, and to methods that the path does not support.
func (h *Handler) rejectMethod(w http.ResponseWriter, r *http.Request, path string) {
	var methods []string
	for _, route := range Routes {
		if route.Path == path && h.offers(route) {
			methods = append(methods, route.Method)
		}
	}
	slices.Sort(methods)
	allowed := strings.Join(methods, ", ")
	w.Header().Set("Allow", allowed)
	if r.Method == http.MethodOptions {
		w.WriteHeader(http.StatusNoContent)
		return
	}
	h.reject(w, &protocol.Error{Code: http.StatusMethodNotAllowed, Description: fmt.Sprintf("the method %.20s is not supported here; use %s", r.Method, allowed)})
}

// reject responds with an error.
func (h *Handler) reject(w http.ResponseWriter, err error) {
	coded, ok := errors.AsType[*protocol.Error](err)
	if !ok {
		coded = &protocol.Error{Code: protocol.CodeInternal, Description: err.Error()}
	}
	if isForgotten(err) {
		w.Header().Set(protocol.HeaderForgotten, "true")
	}
	h.respond(w, int(coded.Code), struct {
		Code string `json:"code"`
		Text string `json:"error"` // one line: what is wrong, and what to do
	}{coded.Code.Name(), coded.Description})
}

func (h *Handler) respond(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	err := jsonline.NewEncoder(stall.NewWriter(w, stallTimeout)).Encode(body)
	if err != nil {
		h.log.Debug("cannot send a response", "error", err)
	}
}

// respondPaced is like respond, for a body that is expensive to build.
func (h *Handler) respondPaced(w http.ResponseWriter, r *http.Request, build func() any) {
	w.Header().Set("Content-Type", "application/json")
	encode := func(out io.Writer) error { return jsonline.NewEncoder(out).Encode(build()) }
	err := h.pace.Stream(r.Context(), stall.NewWriter(w, stallTimeout), encode)
	if err != nil {
		h.log.Debug("cannot send a response", "error", err)
	}
}

// respondToWrite responds to a successful write.
func (h *Handler) respondToWrite(w http.ResponseWriter, revision uint64) {
	w.Header().Set("ETag", etag(revision))
	h.respond(w, http.StatusOK, struct {
		Revision uint64 `json:"revision"`
	}{revision})
}

// report calls Changed if a write succeeded, here or at the leader. Only successful responses have
// an ETag.
func (h *Handler) report(w http.ResponseWriter, r *http.Request, changes []protocol.Operation) {
	revision, err := strconv.ParseUint(strings.Trim(w.Header().Get("ETag"), `"`), 10, 64)
	if h.Changed != nil && err == nil {
		h.Changed(r, changes, revision)
	}
}

// attempt calls do, and then respond if it succeeded. If do needs the leader, a follower forwards
// the request instead. It retries while there is no leader or the outcome is unknown; requestID
// makes retries of a write idempotent.
func (h *Handler) attempt(w http.ResponseWriter, r *http.Request, body []byte, requestID string,
	do func(context.Context) error, respond func(),
) {
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()
	var rejected error = &protocol.Error{Code: protocol.CodeUnavailable, Description: fmt.Sprintf("no leader responded within %v; is a quorum of the nodes up and connected?", requestTimeout)}
	admission := h.admission(r)
	if admission.Err() != nil {
		h.reject(w, context.Cause(admission))
		return
	}
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	defer context.AfterFunc(admission, func() { abort(errNotAdmitted) })()
	for {
		err := do(ctx)
		if errors.Is(err, ErrElsewhere) && h.forward != nil {
			if err = h.forwardToLeader(ctx, w, r, body, requestID, rejected); err == nil {
				return
			}
		}
		h.addClock(ctx, w, r)
		switch {
		case err == nil:
			respond()
			return
		case isForgotten(err) && errors.Is(rejected, errNoResponse): // the client must not start over
			h.reject(w, rejected)
			return
		case errors.Is(err, ErrElsewhere) && h.forward == nil:
			h.rejectMisdirected(w, rejected)
			return
		case errors.Is(err, ErrElsewhere), hidesOutcome(err, rejected):
		case !retryable(err):
			h.reject(w, err)
			return
		case !errors.Is(rejected, errNoResponse): // the outcome of an earlier attempt stays unknown
			rejected = err
			if gone := h.node.Gone(time.Now()); gone != nil { // this node will not serve again
				if !errors.Is(err, errNoResponse) {
					err = gone
				}
				h.reject(w, err)
				return
			}
		}
		if !timing.Sleep(ctx, retryDelay) {
			if admission.Err() != nil && !errors.Is(rejected, errNoResponse) {
				rejected = context.Cause(admission)
			}
			h.reject(w, rejected)
			return
		}
	}
}

// errNotAdmitted interrupts a call of the [Node], which reports it as unavailable unless a write's
// outcome is unknown.
var errNotAdmitted = kverr.New("this node has lost the leader; use another node", errs.ErrNoLeader)

// admission returns the context of [Handler.Admission] for a request. A stale read needs no leader.
func (h *Handler) admission(r *http.Request) context.Context {
	if stale, _ := flagOf(r.URL.Query(), "stale"); stale || h.Admission == nil {
		return context.Background()
	}
	return h.Admission()
}

// retryable reports whether the same request may succeed if it is tried again.
func retryable(err error) bool {
	if err == errEarlier {
		return false
	}
	return errors.Is(err, &protocol.Error{Code: protocol.CodeUnavailable}) || errors.Is(err, &protocol.Error{Code: protocol.CodeUnknown})
}

// idOf returns a request's ID, and generates one if it has none, so that the node can retry it.
func idOf(r *http.Request) string {
	if id := r.Header.Get(requestIDHeader); id != "" {
		return id
	}
	return nuid.Next()
}

func etag(revision uint64) string { return `"` + strconv.FormatUint(revision, 10) + `"` }
