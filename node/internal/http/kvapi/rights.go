package kvapi

import (
	"net/http"

	"github.com/watchcast/watchcast/node/internal/access/rights"
)

// serveRights tells a user whether it may change a key, or some of the keys that match a pattern,
// so that the web UI can hide what would be rejected.
func (h *Handler) serveRights(w http.ResponseWriter, r *http.Request) {
	q, err := parseQuery(r, "match")
	var pattern string
	if err == nil {
		pattern, _, err = matchOf(q)
	}
	if err != nil {
		h.reject(w, err)
		return
	}
	user := rights.Of(r.Context())
	h.respond(w, http.StatusOK, struct {
		Put    bool `json:"put"`
		Delete bool `json:"delete"`
	}{user.MayChange("put", pattern), user.MayChange("delete", pattern)})
}
