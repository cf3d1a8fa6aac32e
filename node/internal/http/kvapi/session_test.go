package kvapi

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"

	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/access/rights"
)

// electing is a fake on which something happens while a new watch waits for the leader.
type electing struct {
	*changes
	meanwhile func()
}

func (e electing) CatchUp(context.Context) error {
	e.meanwhile()
	synctest.Wait()
	return nil
}

// TestUserChangesWhileWatchStarts: the client must be told to retry, and then gets its new rights.
func TestUserChangesWhileWatchStarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var users rights.Users
		users.Replace([]rights.Login{{Name: "app"}}, protocol.Subjects{})
		store, h, _ := serve(t, 1)
		h.node = serving{electing{store, func() { users.Replace(nil, protocol.Subjects{}) }}}
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequestWithContext(rights.With(t.Context(), users.Find("app")), http.MethodGet, WatchPath+"?match=a", nil))
		if open := h.streams.open.Load(); w.Code != http.StatusServiceUnavailable || open != 0 {
			t.Errorf("the response is %d %s, and %d streams are open; want 503 and none", w.Code, w.Body, open)
		}
	})
}
