// Package kvapi serves keys over HTTP: reads, writes, lists and watches. Each node takes each request,
// and forwards it to the leader if only that can answer. The keys come from a [Store]. Package httpapi
// has checked before whether the client is authorized, and whether a web page may send the request.
package kvapi

import (
	"context"
	"encoding/json"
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
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/service"
)

// Paths that a [Handler] serves.
const (
	KVPath    = "/v1/kv"
	BatchPath = "/v1/batch"
	WatchPath = "/v1/watch"
	TreePath  = "/v1/tree"

	HistoryPath   = "/v1/history"
	RetentionPath = "/v1/retention"
)

const (
	patience  = 10 * time.Second      // limit for an answer, also while there is no leader
	retry     = 20 * time.Millisecond // pause before the next attempt to reach the leader
	stallTime = 30 * time.Second      // limit for the whole body of a request, and for each write to a client
)

// Store holds the keys. Its errors are [*protocol.Error] or [ErrElsewhere].
type Store interface {
	// Write makes one put or delete. Of several calls with the same requestID only the first takes
	// effect, and all return its outcome. A different write with that id returns [ErrReused].
	Write(ctx context.Context, o protocol.Operation, requestID string) (revision uint64, err error)
	// Batch makes all changes, or none.
	Batch(ctx context.Context, o []protocol.Operation, requestID string) (revision uint64, err error)
	// Get and List return a state that includes every write acknowledged before the call. With
	// stale they return what this node has. Only Get needs the leader: a follower catches up, and serves a list itself.
	Get(ctx context.Context, key string, stale bool) (protocol.Entry, error)
	List(ctx context.Context, filter fanout.Filter, stale bool) (service.Listing, error)
	// Outline returns the keys as a tree. It is as recent as a List.
	Outline(ctx context.Context, stale bool) (fsm.Outline, error)
	// Historian returns the history. It is as recent as a List.
	Historian(ctx context.Context, stale bool) (service.Historian, error)
	// Retention returns the history settings, and SetRetention changes them and returns the result.
	Retention(ctx context.Context) (Retention, error)
	SetRetention(ctx context.Context, r Retention) (Retention, error)
	// Watch registers a watcher at this node.
	Watch(ctx context.Context, pattern string, opts ...fanout.WatchOption) (*fanout.Watcher, error)
	// Ahead reports whether the cluster has no such revision yet. It does not know that without a leader.
	Ahead(ctx context.Context, revision uint64) bool
	// Gone returns the reason if a client whose watch began at a time should use another node, for
	// example because this one was removed and will receive no more changes. It returns nil otherwise.
	Gone(began time.Time) error
	// Stale reports whether the node may lack changes, because it has heard from no leader for a while.
	Stale() bool
	// MaxBody returns the limit for the body of a request, in bytes.
	MaxBody() int
	// Cluster returns the id of the cluster. It waits a moment if the node has just started, and fails if it then
	// still has no data.
	Cluster(ctx context.Context) (string, error)
}

// ErrElsewhere is returned for a request that only the leader can answer, by a node that does not lead.
var ErrElsewhere = errors.New("another node is the leader")

// Handler serves requests for keys.
type Handler struct {
	// Changed is called after each write that a client has sent to this node. It must not block. nil: none.
	Changed func(r *http.Request, changes []protocol.Operation, revision uint64)

	store   Store
	pace    *service.Pace
	forward Forward
	log     *slog.Logger
	closing context.Context
	bodies  bodies
	streams streams
}

// Route is an HTTP method and path that a [Handler] serves. A path that ends with a slash is followed by a key.
type Route struct {
	Method, Path string

	serve func(*Handler, http.ResponseWriter, *http.Request)
	// forwarded allows a follower to forward the request. The leader does not know the user and responds with full
	// rights, so set it only if the user's rights either allow or reject the whole request. A route whose response
	// depends on the user must read the local state instead, as [Store.List] and [Store.Outline] do.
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
	{Method: http.MethodGet, Path: TreePath, serve: (*Handler).tree},
	{Method: http.MethodHead, Path: TreePath, serve: (*Handler).tree},
	{Method: http.MethodGet, Path: WatchPath, serve: (*Handler).watch},
	{Method: http.MethodHead, Path: WatchPath, serve: (*Handler).watch},
	{Method: http.MethodGet, Path: HistoryPath + "/", serve: (*Handler).history, forwarded: true},
	{Method: http.MethodHead, Path: HistoryPath + "/", serve: (*Handler).history, forwarded: true},
	{Method: http.MethodGet, Path: RetentionPath, serve: (*Handler).retention, forwarded: true},
	{Method: http.MethodPut, Path: RetentionPath, serve: (*Handler).setRetention, forwarded: true},
}

// forwardedKey marks the context of a request whose [Route] may be forwarded.
type forwardedKey struct{}

// New returns a Handler. It serves up to maxStreams concurrent watches, which end when closing is done. Bulk
// reads share pace with the rest of the process.
//
// With a nil forward, the Handler is for requests that another node has forwarded. It serves no
// watches, and responds with 421 Misdirected Request if a request needs the leader and this node is not.
func New(store Store, pace *service.Pace, forward Forward, maxStreams int, closing context.Context, log *slog.Logger) *Handler {
	return &Handler{
		store:   store,
		pace:    pace,
		forward: forward,
		closing: closing,
		log:     log,
		streams: streams{most: int64(maxStreams), pace: pace, turns: newTurns()},
	}
}

// Serves reports whether a Handler serves the path of a request.
func Serves(r *http.Request) bool {
	path, _, _ := cutKey(r.URL.EscapedPath())
	return slices.ContainsFunc(Routes, func(route Route) bool { return route.Path == path })
}

// offers reports whether h serves a route.
func (h *Handler) offers(route Route) bool { return h.forward != nil || route.Path != WatchPath }

// cutKey splits a path that ends with a key into its route and the escaped key. It returns other paths unchanged.
func cutKey(path string) (route, form string, ofKey bool) {
	for _, route := range []string{KVPath + "/", HistoryPath + "/"} {
		if form, ok := strings.CutPrefix(path, route); ok {
			return route, form, true
		}
	}
	return path, "", false
}

func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	// Values are the data of clients. These headers keep a browser from running them as a page or
	// script.
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Content-Security-Policy", "default-src 'none'; sandbox")
	w.Header().Set("Cache-Control", "no-store")
	defer lingerFor(w, r)
	// http.ServeMux would not do: it would clean the path of a key such as a/../b.
	path, form, ofKey := cutKey(r.URL.EscapedPath())
	i := slices.IndexFunc(Routes, func(route Route) bool { return route.Path == path && route.Method == r.Method })
	if i < 0 || !h.offers(Routes[i]) {
		h.refuseMethod(w, r, path)
		return
	}
	var err error
	if ofKey {
		err = setKey(r, form)
	}
	leave := func() {}
	if err == nil {
		leave, err = h.admit(r)
	}
	if err != nil {
		h.refuse(w, err)
		return
	}
	defer leave()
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

// refuseMethod responds to OPTIONS, and to methods that the path does not have.
func (h *Handler) refuseMethod(w http.ResponseWriter, r *http.Request, path string) {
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
	h.refuse(w, &protocol.Error{Code: http.StatusMethodNotAllowed, Description: fmt.Sprintf("the method %.20s is not supported here; use %s", r.Method, allowed)})
}

// refuse responds with an error.
func (h *Handler) refuse(w http.ResponseWriter, err error) {
	coded, ok := errors.AsType[*protocol.Error](err)
	if !ok {
		coded = &protocol.Error{Code: protocol.CodeInternal, Description: err.Error()}
	}
	h.answer(w, int(coded.Code), struct {
		Code string `json:"code"`
		Text string `json:"error"` // one line: what is wrong, and what to do
	}{coded.Code.Name(), coded.Description})
}

func (h *Handler) answer(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	if err := newEncoder(newStallWriter(w)).Encode(body); err != nil {
		h.log.Debug("cannot send a response", "error", err)
	}
}

// answerPaced is like answer for a body that is expensive to build.
func (h *Handler) answerPaced(w http.ResponseWriter, r *http.Request, build func() any) {
	w.Header().Set("Content-Type", "application/json")
	err := h.pace.Stream(r.Context(), newStallWriter(w), func(out io.Writer) error { return newEncoder(out).Encode(build()) })
	if err != nil {
		h.log.Debug("cannot send a response", "error", err)
	}
}

func newEncoder(out io.Writer) *json.Encoder {
	encoder := json.NewEncoder(out)
	encoder.SetEscapeHTML(false)
	return encoder
}

// written responds to a successful write.
func (h *Handler) written(w http.ResponseWriter, revision uint64) {
	w.Header().Set("ETag", etag(revision))
	h.answer(w, http.StatusOK, struct {
		Revision uint64 `json:"revision"`
	}{revision})
}

// report calls Changed if a write was successful, here or at the leader. Only then the response has an ETag.
func (h *Handler) report(w http.ResponseWriter, r *http.Request, changes []protocol.Operation) {
	revision, err := strconv.ParseUint(strings.Trim(w.Header().Get("ETag"), `"`), 10, 64)
	if h.Changed != nil && err == nil {
		h.Changed(r, changes, revision)
	}
}

// onLeader answers a request that only the leader can answer. On the leader it calls do, and then
// answer to send the response. On other nodes it forwards the request. It tries again while there is no
// leader or the outcome is unknown. The requestID makes sure that a write takes effect only once.
func (h *Handler) onLeader(w http.ResponseWriter, r *http.Request, body []byte, requestID string, do func(context.Context) error, answer func()) {
	ctx, cancel := context.WithTimeout(r.Context(), patience)
	defer cancel()
	var refused error = &protocol.Error{Code: protocol.CodeUnavailable, Description: fmt.Sprintf("no leader responded within %v; is a quorum of the nodes up and connected?", patience)}
	for {
		err := do(ctx)
		if errors.Is(err, ErrElsewhere) && h.forward != nil {
			if err = h.forwardToLeader(ctx, w, r, body, requestID); err == nil {
				return
			}
		}
		switch {
		case err == nil:
			answer()
			return
		case errors.Is(err, ErrElsewhere) && h.forward == nil:
			h.refuse(w, &protocol.Error{Code: http.StatusMisdirectedRequest, Description: "this node is no longer the leader"})
			return
		case errors.Is(err, ErrElsewhere):
		case !retryable(err):
			h.refuse(w, err)
			return
		case !errors.Is(refused, errNoAnswer): // the outcome of an earlier attempt stays unknown
			refused = err
			if gone := h.store.Gone(time.Now()); gone != nil { // this node will not serve again
				h.refuse(w, gone)
				return
			}
		}
		select {
		case <-time.After(retry):
		case <-ctx.Done():
			h.refuse(w, refused)
			return
		}
	}
}

// retryable reports whether the same request may succeed if it is tried again.
func retryable(err error) bool {
	return err != errEarlier && (errors.Is(err, &protocol.Error{Code: protocol.CodeUnavailable}) || errors.Is(err, &protocol.Error{Code: protocol.CodeUnknown}))
}

// stallWriter writes to a client, and fails if the client accepts no data for stallTime.
type stallWriter struct {
	http.ResponseWriter
	control *http.ResponseController
}

func newStallWriter(w http.ResponseWriter) *stallWriter {
	return &stallWriter{w, http.NewResponseController(w)}
}

func (t *stallWriter) Write(p []byte) (int, error) {
	t.control.SetWriteDeadline(time.Now().Add(stallTime)) // an error means that the connection is gone
	return t.ResponseWriter.Write(p)
}

// idOf returns the id of a request. A request without one gets a new id, so that the node can
// repeat it.
func idOf(r *http.Request) string {
	if id := r.Header.Get(requestIDHeader); id != "" {
		return id
	}
	return nuid.Next()
}

func etag(revision uint64) string { return `"` + strconv.FormatUint(revision, 10) + `"` }
