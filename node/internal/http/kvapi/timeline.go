package kvapi

import (
	"context"
	"net/http"
	"net/url"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/stall"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/access/rights"
)

// timeline responds with a page of the history of all keys that match a pattern.
func (h *Handler) timeline(w http.ResponseWriter, r *http.Request) {
	request, stale, err := timelineRequestOf(r)
	if err != nil {
		h.reject(w, err)
		return
	}
	var body []byte
	h.attempt(w, r, nil, "", func(ctx context.Context) error {
		from, err := h.node.Store(ctx, CaughtUp.unlessStale(stale))
		if err == nil {
			body, err = service.ReadTimeline(r.Context(), h.pace, from, request)
		}
		return err
	}, func() {
		w.Header().Set("Content-Type", "application/json")
		stall.NewWriter(w, stallTimeout).Write(body) // an error means that the client is gone
	})
}

// timelineRequestOf parses a request, and checks that the user may send it.
func timelineRequestOf(r *http.Request) (t service.TimelineRequest, stale bool, err error) {
	q, err := parseQuery(r, "match", "limit", "before", "at", "stale")
	if err != nil {
		return t, false, err
	}
	if stale, err = flagOf(q, "stale"); err != nil {
		return t, false, err
	}
	var pattern string
	if pattern, t.Filter, err = matchOf(q); err != nil {
		return t, false, err
	}
	q.Del("match")
	q.Del("stale")
	if t.TimelineQuery, err = protocol.ParseTimelineQuery(q); err != nil {
		return t, false, err
	}
	t.MaxBytes = service.TimelineBytes
	return t, stale, rights.Of(r.Context()).Since(pattern)
}

// matchOf returns the parameter match, which defaults to all keys.
func matchOf(q url.Values) (pattern string, filter fanout.Filter, err error) {
	pattern = ">"
	if q.Has("match") {
		pattern = q.Get("match")
	}
	if filter, err = fanout.PatternFilter(pattern); err != nil {
		err = protocol.KeyError(err)
	}
	return pattern, filter, err
}
