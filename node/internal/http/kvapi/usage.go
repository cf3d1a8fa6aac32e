package kvapi

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/admin/census"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/access/rights"
	"github.com/watchcast/watchcast/node/internal/http/usage"
)

// maxUsageScans bounds the memory, because a scan can hold a counter for each event in the ring.
const maxUsageScans = 2

// usage responds with the largest and the busiest children of a prefix. It reads this node's state,
// so it needs no leader.
func (h *Handler) usage(w http.ResponseWriter, r *http.Request) {
	q, err := parseQuery(r, "match")
	var prefix string
	if err == nil {
		prefix, err = prefixOf(q, "match")
	}
	if err == nil {
		user, match := rights.Of(r.Context()), usage.PatternOf(prefix)
		err = cmp.Or(user.List(match, true), user.Since(match)) // the changes reveal deleted keys
	}
	var result census.Usage
	if err == nil {
		result, err = h.scanUsage(r.Context(), prefix)
	}
	if err != nil {
		h.reject(w, err)
		return
	}
	if h.Quotas != nil {
		result.Quotas = usage.Quotas(prefix, h.Quotas())
	}
	h.respond(w, http.StatusOK, result)
}

func (h *Handler) scanUsage(ctx context.Context, prefix string) (census.Usage, error) {
	if !timing.Acquire(ctx, h.usageScans) {
		return census.Usage{}, ctx.Err()
	}
	defer func() { <-h.usageScans }()
	keys, err := h.node.Outline(ctx, Local)
	if err != nil {
		return census.Usage{}, err
	}
	turns := h.streams.scans.Turns()
	defer turns.End()
	return usage.Scan{Keys: keys, Pause: func() error { return turns.Next(ctx) }}.Top(prefix, h.Ring, time.Now())
}

// ClientsQuery parses the parameters of /v1/clients by the rules of this package's routes. match is
// empty if it is absent.
func ClientsQuery(r *http.Request) (match string, group bool, invalid *protocol.Error) {
	q, err := parseQuery(r, "match", "group")
	if err == nil {
		group, err = flagOf(q, "group")
	}
	if malformed := fanout.CheckPattern(q.Get("match")); malformed != nil && q.Has("match") {
		err = protocol.KeyError(malformed)
	}
	invalid, _ = errors.AsType[*protocol.Error](err)
	return q.Get("match"), group, invalid
}
