package kvapi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/stall"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/keyhistory"
	"github.com/watchcast/watchcast/internal/server/scan"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/access/rights"
)

const (
	ttlHeader      = "Kv-Ttl"         // in the response for a key: its remaining TTL
	RevisionHeader = "Watch-Revision" // in the response for a list: its revision
)

func badRequestf(format string, args ...any) error {
	return &protocol.Error{Code: protocol.CodeBadRequest, Description: fmt.Sprintf(format, args...)}
}

// flagOf reads a boolean parameter. Without a value it counts as true.
func flagOf(q url.Values, name string) (bool, error) {
	if !q.Has(name) {
		return false, nil
	}
	if q.Get(name) == "" {
		return true, nil
	}
	on, err := strconv.ParseBool(q.Get(name))
	if err != nil {
		return false, badRequestf("%s is %q; omit it, or set it to true", name, q.Get(name))
	}
	return on, nil
}

// parseQuery returns a request's parameters, and rejects any that are not in names. Ignoring a
// misspelled one could write a value without its TTL.
func parseQuery(r *http.Request, names ...string) (url.Values, error) {
	return parseQueryRepeating(r, "", names...)
}

// parseQueryRepeating is like parseQuery, but lets one of the parameters appear several times.
func parseQueryRepeating(r *http.Request, repeatable string, names ...string) (url.Values, error) {
	q, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return nil, badRequestf("the query is malformed: %v", err)
	}
	for name, values := range q {
		known := false
		for _, n := range names {
			known = known || n == name
		}
		switch {
		case !known && len(names) == 0:
			return nil, badRequestf("unknown parameter %q; this endpoint accepts none", name)
		case !known:
			return nil, badRequestf("unknown parameter %q; this endpoint accepts %s", name, strings.Join(names, ", "))
		case len(values) > 1 && name != repeatable:
			return nil, badRequestf("the parameter %s appears twice; pass it once", name)
		}
	}
	return q, nil
}

func (h *Handler) get(w http.ResponseWriter, r *http.Request) {
	q, err := parseQuery(r, "rev", "stale")
	var at *uint64
	if err == nil {
		at, err = revisionOf(q)
	}
	var stale bool
	if err == nil {
		stale, err = flagOf(q, "stale")
	}
	if err == nil {
		err = rights.Of(r.Context()).Get(r.PathValue("key"), stale)
	}
	if err != nil {
		h.reject(w, err)
		return
	}
	var e protocol.Entry
	h.attempt(w, r, nil, "", func(ctx context.Context) (err error) {
		e, err = h.getAt(ctx, r.PathValue("key"), at, stale)
		if errors.Is(err, ErrElsewhere) && at == nil {
			var clock string
			if e, clock, err = h.node.GetAtFollower(ctx, r.PathValue("key")); clock != "" {
				w.Header().Set(protocol.HeaderClock, clock)
			}
		}
		return err
	}, func() {
		w.Header().Set("ETag", etag(e.Revision))
		// http.ServeContent ignores an If-Match without a tag.
		if match, err := tagsOf(r, "If-Match", false); err == nil && match != nil && !match.has(e.Revision) {
			h.reject(w, match.conditionErr(fmt.Sprintf("conflict: key %q is at revision %d", fanout.SubjectForm(r.PathValue("key")), e.Revision)))
			return
		}
		if e.TTL != 0 {
			w.Header().Set(ttlHeader, e.TTL.String())
		}
		protocol.ReadForm.Set(w.Header(), e.Form)
		w.Header().Set("Content-Type", "application/octet-stream")
		// Also handles conditional requests and ranges.
		http.ServeContent(stall.NewWriter(w, stallTimeout), r, "", time.Time{}, bytes.NewReader(e.Value))
	})
}

func (h *Handler) put(w http.ResponseWriter, r *http.Request) {
	q, err := parseQuery(r, "ttl", "keep_ttl", "type", "spelling", "blank", "place", "message")
	o := protocol.Operation{Key: r.PathValue("key")}
	if err == nil && q.Has("ttl") {
		var ok bool
		if o.TTL, ok = protocol.ParseTTL(q.Get("ttl")); !ok {
			err = badRequestf("ttl is %.40q; use a %s", q.Get("ttl"), protocol.TTLForm)
		}
	}
	if err == nil {
		o.KeepTTL, err = flagOf(q, "keep_ttl")
	}
	if err == nil {
		err = o.CheckKeepTTL()
	}
	if err == nil {
		o.Form, err = formOf(q)
	}
	h.write(w, r, o, err)
}

// formOf reads the parameters type, spelling, blank and place.
func formOf(q url.Values) (_ form.Form, err error) {
	var f form.Fields
	if q.Has("type") {
		err = f.Type.UnmarshalText([]byte(q.Get("type")))
	}
	if err == nil && q.Has("spelling") {
		err = f.Spelling.UnmarshalText([]byte(q.Get("spelling")))
	}
	if err == nil && q.Has("place") {
		err = f.Place.UnmarshalText([]byte(q.Get("place")))
	}
	if err != nil {
		return form.Form{}, badRequestf("%v", err)
	}
	f.Blank, err = flagOf(q, "blank")
	return f.Form(), err
}

func (h *Handler) delete(w http.ResponseWriter, r *http.Request) {
	q, err := parseQuery(r, "purge", "message")
	o := protocol.Operation{Key: r.PathValue("key"), Delete: true}
	if q.Get("purge") == protocol.PurgeHistory {
		o.Kind, o.Delete = protocol.OpPurgeHistory, false
	} else if err == nil {
		o.Purge, err = flagOf(q, "purge")
	}
	h.write(w, r, o, err)
}

// write completes an operation with the request's headers and body, and applies it. If err is not
// nil, it responds with that error instead.
func (h *Handler) write(w http.ResponseWriter, r *http.Request, o protocol.Operation, err error) {
	if err == nil {
		err = rights.Of(r.Context()).Write(o)
	}
	if err == nil {
		err = checkNATSHeaders(r)
	}
	if err == nil {
		o.Author, err = h.authorOf(r)
	}
	var c condition
	if err == nil {
		c, err = conditionOf(r)
	}
	var window protocol.Window
	if err == nil {
		window, err = windowOf(r)
	}
	if err == nil && o.HasValue() {
		o.Value, err = h.read(w, r)
		defer h.release(o.Value)
	}
	if err != nil {
		h.reject(w, err)
		return
	}
	at, one := c.revision()
	o.IfRevision = at
	proposal := service.Write{Operation: o, RequestID: idOf(r), Window: window, Sender: h.senderOf(r)}
	write := func(ctx context.Context) (uint64, error) { return h.apply(ctx, proposal) }
	if !one {
		write = h.writeIf(proposal, c)
	}
	var revision uint64
	h.attempt(w, r, o.Value, proposal.RequestID, func(ctx context.Context) (err error) {
		revision, err = write(ctx)
		if conflict, ok := errors.AsType[*protocol.Error](err); ok && conflict.Code == protocol.CodeConflict {
			return c.match.conditionErr(conflict.Description)
		}
		return err
	}, func() { h.respondToWrite(w, revision) })
	h.report(w, r, []protocol.Operation{o})
}

// misplacedHeaders are the headers that would be ignored in a batch, each with the field of an
// operation that has its effect. Those with an alternative would also be ignored in a single write.
var misplacedHeaders = []struct{ name, field, alternative string }{
	{"If-Match", "if_rev", ""},
	{"If-None-Match", "if_rev", ""},
	{protocol.HeaderIfRev, "if_rev", "If-Match"},
	{protocol.HeaderTTL, "ttl", "?ttl=30s"},
	{protocol.HeaderKeepTTL, "keep_ttl", "?keep_ttl"},
	{protocol.HeaderPurge, "purge", "?purge"},
	{protocol.HeaderSetType, "type", "?type=string"},
	{protocol.HeaderSetSpelling, "spelling", "?spelling=plain"},
	{protocol.HeaderSetBlank, "blank", "?blank"},
	{protocol.HeaderSetPlace, "place", "?place=file"},
}

// checkNATSHeaders rejects headers that have an effect only over NATS. If they were ignored, a key
// could live forever or replace a newer value.
func checkNATSHeaders(r *http.Request) error {
	for _, header := range misplacedHeaders {
		if header.alternative != "" && r.Header.Get(header.name) != "" {
			return badRequestf("the header %s applies only to requests over NATS; use %s", header.name, header.alternative)
		}
	}
	return nil
}

// checkBatchHeaders rejects headers that apply only to a single key.
func checkBatchHeaders(r *http.Request) error {
	for _, header := range misplacedHeaders {
		if len(r.Header.Values(header.name)) > 0 {
			return badRequestf("the header %s does not apply to a batch; set the field %s of its operations", header.name, header.field)
		}
	}
	return nil
}

func (h *Handler) batch(w http.ResponseWriter, r *http.Request) {
	var operations []protocol.Operation
	_, err := parseQuery(r, "message")
	if err == nil {
		err = checkBatchHeaders(r)
	}
	var window protocol.Window
	if err == nil {
		window, err = windowOf(r)
	}
	var body []byte
	if err == nil {
		body, err = h.read(w, r)
		defer h.release(body)
	}
	if err == nil {
		operations, err = protocol.DecodeBatch(body)
	}
	if err == nil {
		err = rights.Of(r.Context()).Batch(operations)
	}
	var author keyhistory.Author
	if err == nil {
		author, err = h.authorOf(r)
	}
	if err != nil {
		h.reject(w, err)
		return
	}
	for i := range operations {
		operations[i].Author = author
	}
	id := idOf(r)
	var revision uint64
	h.attempt(w, r, body, id, func(ctx context.Context) (err error) {
		revision, err = h.apply(ctx, service.Write{Batch: operations, RequestID: id, Window: window, Sender: h.senderOf(r)})
		return err
	}, func() { h.respondToWrite(w, revision) })
	h.report(w, r, operations)
}

func (h *Handler) list(w http.ResponseWriter, r *http.Request) {
	q, err := parseQuery(r, "match", "stale")
	var stale bool
	if err == nil {
		stale, err = flagOf(q, "stale")
	}
	var pattern string
	var filter fanout.Filter
	if err == nil {
		pattern, filter, err = matchOf(q)
	}
	if err == nil {
		err = rights.Of(r.Context()).List(pattern, stale)
	}
	if err != nil {
		h.reject(w, err)
		return
	}
	var l service.Listing
	h.attempt(w, r, nil, "", func(ctx context.Context) error {
		store, err := h.node.Store(ctx, CaughtUp.unlessStale(stale))
		if err == nil {
			l, err = store.List(filter)
		}
		return err
	}, func() { h.writeLines(w, r, l) })
}

// writeLines writes a list, one line of JSON per key. The node keeps the list's revision in memory
// while the client reads, so it disconnects a client once that takes more than
// service.MaxHeldBytes, as it does over NATS.
func (h *Handler) writeLines(w http.ResponseWriter, r *http.Request, l service.Listing) {
	w.Header().Set("Content-Type", "application/jsonl")
	w.Header().Set(RevisionHeader, strconv.FormatUint(l.Revision, 10))
	if h.Restored != nil {
		if at := h.Restored(); !at.IsZero() {
			w.Header().Set(protocol.HeaderRestored, at.UTC().Format(time.RFC3339Nano))
		}
	}
	if r.Method == http.MethodHead {
		return
	}
	out := stall.NewWriter(w, stallTimeout)
	list := listEncoder{Listing: l}
	for !list.done {
		err := h.encodeChunk(r.Context(), &list)
		if err == nil && len(list.text) > 0 {
			_, err = out.Write(list.text)
		}
		if err != nil {
			panic(http.ErrAbortHandler) // closes the connection, so that the client notices that the list is incomplete
		}
	}
}

// encodeChunk replaces list.text with the next chunk, as a bulk read. The start of each list has
// its own pace, so that a small one does not wait for large ones.
func (h *Handler) encodeChunk(ctx context.Context, list *listEncoder) error {
	list.text = list.text[:0]
	if !list.started {
		if err := list.start(ctx, h.pace.Small()); err != nil {
			return err
		}
	}
	turns := h.streams.scans.Turns()
	defer turns.End()
	for full := false; !full && !list.done; full = len(list.text) >= sendBytes {
		if err := turns.Next(ctx); err != nil {
			return err
		}
		list.fill(sendBytes)
	}
	return list.err
}

// listEncoder converts a list to lines of JSON.
type listEncoder struct {
	service.Listing
	text          []byte
	current       pieces // what remains of the last line
	started, done bool
	err           error // why it is done early
}

// start encodes the first [scan.SmallBytes] in one turn of pace.
func (e *listEncoder) start(ctx context.Context, pace scan.Pace) error {
	e.started = true
	release, err := pace.Take(ctx)
	if err != nil {
		return err
	}
	defer release()
	e.fill(scan.SmallBytes)
	return nil
}

// fill appends to e.text until that has size bytes, the search pauses, or the list is done.
func (e *listEncoder) fill(size int) {
	for !e.done && len(e.text) < size {
		if e.current.left() {
			e.text = e.current.appendNext(e.text)
			continue
		}
		switch c, ok := e.Next(); {
		case !ok:
			e.done = true
		case e.Held != nil && e.Held() > service.MaxHeldBytes:
			e.done, e.err = true, errors.New("too many values were replaced while the list was sent")
		case c.Key == "":
			return
		default:
			e.current = line{key: c.Key, value: c.Value, hasValue: true, revision: c.Revision, time: c.Time, ttl: c.TTL, form: c.Form}.pieces()
		}
	}
}
