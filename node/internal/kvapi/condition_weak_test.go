package kvapi

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/nats/service"
)

// TestWeakIfMatchNamesTheCause checks that a request with a weak ETag in If-Match fails, changes nothing, and explains
// why. An ordinary conflict does not mention weak tags.
func TestWeakIfMatchNamesTheCause(t *testing.T) {
	for _, c := range []struct {
		method, match string
		status        int
		explained     bool
	}{
		{http.MethodPut, `W/"5"`, http.StatusPreconditionFailed, true},
		{http.MethodDelete, `W/"5"`, http.StatusPreconditionFailed, true},
		{http.MethodGet, `W/"5"`, http.StatusPreconditionFailed, true},
		{http.MethodPut, `"4", W/"5"`, http.StatusPreconditionFailed, true},
		{http.MethodPut, `"4"`, http.StatusPreconditionFailed, false},
		{http.MethodGet, `W/"4", "5"`, http.StatusOK, false},
	} {
		store := &oneKey{Store: &changes{}, revision: 5, known: make(map[string]outcome)}
		forward := func(*http.Request) (*http.Response, error) { return nil, ErrElsewhere }
		r := httptest.NewRequest(c.method, "/v1/kv/k", nil)
		r.Header.Set("If-Match", c.match)
		w := httptest.NewRecorder()
		New(store, service.NewPace(), forward, 1, context.Background(), slog.New(slog.DiscardHandler)).ServeHTTP(w, r)
		body := strings.ReplaceAll(w.Body.String(), `\"`, `"`)
		explained := strings.Contains(body, `weak ETag W/"5"`) && strings.Contains(body, `send If-Match: "5"`)
		if w.Code != c.status || explained != c.explained || store.revision != 5 {
			t.Errorf("%s with If-Match: %s returns %d %s, and the key is at revision %d", c.method, c.match, w.Code, body, store.revision)
		}
	}
}
