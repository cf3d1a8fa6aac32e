package rollout

import (
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

// A revision that starts by deleting a recent key passes through an earlier state.
func TestHalfOfARevisionConfirmsNothing(t *testing.T) {
	h := &patternHistory{later: make(map[string]uint64)}
	change := func(op fanout.Op, key string, revision, completes uint64) {
		h.record(nats.Update{Kind: nats.Changed, Event: &fanout.Event{Op: op, Key: key, Revision: revision}, Revision: completes})
	}
	change(fanout.Put, "app.port", 1, 0)
	h.record(nats.Update{Kind: nats.Synced, Revision: 1})
	old := h.digest.String()
	change(fanout.Put, "app.extra", 2, 2)
	change(fanout.Delete, "app.extra", 3, 0)
	change(fanout.Put, "app.port", 3, 3)
	if h.includes(old, 3) || !h.includes(h.digest.String(), 3) {
		t.Errorf("at revision 3, the digests are %v; want only %s", h.later, h.digest.String())
	}
}
