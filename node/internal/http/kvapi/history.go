package kvapi

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/jsonerr"
	"github.com/watchcast/watchcast/internal/base/stall"
	"github.com/watchcast/watchcast/internal/kv/authorname"
	"github.com/watchcast/watchcast/internal/kv/keyhistory"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/access/rights"
)

// verifiedHeader tells the leader that the forwarding node authenticated the author. It is ignored
// in requests from clients.
const verifiedHeader = "Watch-Author-Verified"

// authorOf returns the author of a write, with its message: the authenticated user if there is one,
// and otherwise the client's claim.
func (h *Handler) authorOf(r *http.Request) (author keyhistory.Author, err error) {
	if user := rights.Of(r.Context()); user != nil && user.Name != "" {
		author = keyhistory.Author{Name: authorname.Clean(user.Name), Verified: true}
	} else {
		author, err = protocol.ParseAuthor(r.Header.Values(protocol.HeaderAuthor))
		author.Verified = h.forward == nil && author.Name != "" && r.Header.Get(verifiedHeader) == "true"
	}
	if r.Header.Get(protocol.HeaderMessage) != "" {
		err = badRequestf("the header %s applies only to requests over NATS; use ?message=TEXT", protocol.HeaderMessage)
	}
	author.Message = r.URL.Query().Get("message")
	return author, err
}

// forwardAuthor replaces what the client sent about the author with what this node concluded.
func (h *Handler) forwardAuthor(r *http.Request, forwarded http.Header) {
	forwarded.Del(verifiedHeader)
	if author, _ := h.authorOf(r); author.Verified { // a write with a bad claim was already rejected
		forwarded.Set(protocol.HeaderAuthor, author.Name)
		forwarded.Set(verifiedHeader, "true")
	}
}

// revisionOf returns the parameter rev, or nil if it is absent.
func revisionOf(q url.Values) (*uint64, error) {
	if !q.Has("rev") {
		return nil, nil
	}
	revision, err := strconv.ParseUint(q.Get("rev"), 10, 64)
	if err != nil {
		return nil, badRequestf("rev is %.40q; pass a revision, such as 41", q.Get("rev"))
	}
	return &revision, nil
}

// getAt reads a key at a revision, or its current value if revision is nil.
func (h *Handler) getAt(ctx context.Context, key string, revision *uint64, stale bool) (protocol.Entry, error) {
	store, err := h.node.Store(ctx, Leader.unlessStale(stale))
	switch {
	case err != nil:
		return protocol.Entry{}, err
	case revision == nil:
		return store.Get(key)
	}
	return store.GetAt(key, *revision)
}

func (h *Handler) history(w http.ResponseWriter, r *http.Request) {
	key := r.PathValue("key")
	q, err := parseQuery(r, "stale")
	var stale bool
	if err == nil {
		stale, err = flagOf(q, "stale")
	}
	if err == nil {
		err = rights.Of(r.Context()).Get(key, stale)
	}
	if err != nil {
		h.reject(w, err)
		return
	}
	var body []byte
	h.attempt(w, r, nil, "", func(ctx context.Context) error {
		store, err := h.node.Store(ctx, Leader.unlessStale(stale))
		if err != nil {
			return err
		}
		versions, err := store.History(key)
		if err != nil {
			return err
		}
		release, err := h.pace.Take(r.Context())
		if err != nil {
			return err
		}
		defer release()
		body, err = protocol.EncodeHistory(key, versions, protocol.InlineBytes)
		return err
	}, func() {
		w.Header().Set("Content-Type", "application/json")
		stall.NewWriter(w, stallTimeout).Write(append(body, '\n')) // an error means that the client is gone
	})
}

func (h *Handler) retention(w http.ResponseWriter, r *http.Request) {
	_, err := parseQuery(r)
	if err == nil {
		err = rights.Of(r.Context()).Do(rights.Status)
	}
	if err != nil {
		h.reject(w, err)
		return
	}
	var now fsm.HistoryStatus
	h.attempt(w, r, nil, "", func(ctx context.Context) (err error) {
		now, err = h.node.Retention(ctx)
		return err
	}, func() { h.respond(w, http.StatusOK, now) })
}

// setRetention needs the permission to restore a backup, which can already discard the history. A
// new permission would be granted unnoticed by rules that allow kv.> with exceptions.
func (h *Handler) setRetention(w http.ResponseWriter, r *http.Request) {
	_, err := parseQuery(r)
	if err == nil {
		err = rights.Of(r.Context()).Do(rights.Restore)
	}
	var body []byte
	if err == nil {
		body, err = h.read(w, r)
		defer h.release(body)
	}
	var wanted, now fsm.HistoryStatus
	if err == nil {
		wanted, err = decodeRetention(body)
	}
	if err != nil {
		h.reject(w, err)
		return
	}
	h.attempt(w, r, body, idOf(r), func(ctx context.Context) (err error) {
		now, err = h.node.SetRetention(ctx, wanted)
		return err
	}, func() { h.respond(w, http.StatusOK, now) })
}

func decodeRetention(body []byte) (fsm.HistoryStatus, error) {
	const example = `send {"enabled":true,"versions":10} or {"enabled":false}`
	var wanted struct {
		fsm.HistoryStatus
		Enabled *bool `json:"enabled"` // required, because false discards the history
	}
	d := json.NewDecoder(bytes.NewReader(body))
	d.DisallowUnknownFields()
	switch err := d.Decode(&wanted); {
	case err != nil:
		return fsm.HistoryStatus{}, badRequestf("the body cannot be parsed: %v; %s", jsonerr.Plain(err), example)
	case wanted.Enabled == nil || d.More():
		return fsm.HistoryStatus{}, badRequestf("the body must be one object with the field enabled; %s", example)
	case !*wanted.Enabled && (wanted.Versions != 0 || wanted.MaxBytes != 0):
		return fsm.HistoryStatus{}, badRequestf("limits apply only while history is on; %s", example)
	}
	wanted.HistoryStatus.Enabled = *wanted.Enabled
	return wanted.HistoryStatus, nil
}
