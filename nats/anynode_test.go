package nats

import (
	"slices"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats/protocol"
)

// TestOldNodeRefusesLate: a node of an old release cannot answer in the leader's place, and says so only when the leader has
// the request, too. The read goes on, and the next one goes to the leader at once.
func TestOldNodeRefusesLate(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	c, nodes := forUser(t, []string{">"}, []string{">"})
	var requests []string
	var first *nats.Msg
	if _, err := nodes.Subscribe("kv.>", func(m *nats.Msg) {
		requests = append(requests, m.Subject)
		if first == nil {
			first = m
			return
		}
		if len(requests) == 2 {
			first.RespondMsg(&nats.Msg{Header: nats.Header{micro.ErrorCodeHeader: {"400"}, micro.ErrorHeader: {"header Kv-Min-Rev is current"}}})
		}
		m.RespondMsg(&nats.Msg{Header: nats.Header{protocol.HeaderRev: {"7"}}})
	}); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, nodes)
	if e, err := c.Get(ctx, "a", AnyNode()); err != nil || e.Revision != 7 {
		t.Fatalf("revision %d, %v; want 7", e.Revision, err)
	}
	if _, err := c.Get(ctx, "b", AnyNode()); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, nodes)
	if want := []string{"kv.stale.get.a", "kv.get.a"}; !slices.Equal(requests[:2], want) || requests[len(requests)-1] != "kv.get.b" || slices.Contains(requests, "kv.stale.get.b") {
		t.Errorf("the nodes got %q", requests)
	}
}
