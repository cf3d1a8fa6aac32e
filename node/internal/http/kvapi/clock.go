package kvapi

import (
	"context"
	"errors"
	"net/http"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// clock responds with nothing but the leader's clock, so that a client need not upload a large
// value to get it.
func (h *Handler) clock(w http.ResponseWriter, r *http.Request) {
	if _, err := parseQuery(r); err != nil {
		h.reject(w, err)
		return
	}
	h.attempt(w, r, nil, "", func(ctx context.Context) error {
		_, err := h.node.Store(ctx, Leader)
		return err
	}, func() { w.WriteHeader(http.StatusNoContent) })
}

// addClock sets [protocol.HeaderClock] if the request is for the leader, and this node is a leader
// that has a clock.
func (h *Handler) addClock(ctx context.Context, w http.ResponseWriter, r *http.Request) {
	if r.Context().Value(forwardedKey{}) == nil {
		return
	}
	store, err := h.node.Store(ctx, Local)
	if err != nil {
		return
	}
	if reading, ok := store.Clock(); ok {
		w.Header().Set(protocol.HeaderClock, reading.String())
	}
}

func windowOf(r *http.Request) (protocol.Window, error) {
	return protocol.ParseWindow(r.Header.Values(protocol.HeaderWindow))
}

// isForgotten reports whether the store has rejected a write whose request ID it may have
// forgotten.
func isForgotten(err error) bool {
	late, ok := errors.AsType[*protocol.LateError](err)
	return ok && late.Forgotten
}
