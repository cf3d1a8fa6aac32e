package node

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// TestReplacedNode: a node that lost its disk was removed, and joins again under the same id. While it
// receives the log, it finds itself a voter in the old membership. It must take neither that for its vote,
// nor the removal that follows for its own.
func TestReplacedNode(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for _, nonvoter := range []bool{false, true} {
		cases.Run(t, fmt.Sprintf("nonvoter=%v", nonvoter), func(t *testing.T) {
			nodes, links := linked(t, 3, inMemory)
			leader, others := split(t, nodes)
			lost := others[0]
			fill := func() { // more entries than one request takes
				for i := range 300 {
					put(t, leader, fmt.Sprint(i), strings.Repeat("x", 1000))
				}
			}
			fill()
			stop(t, lost)
			if err := leader.Remove(bounded(t), lost.ID()); err != nil {
				t.Fatal(err)
			}
			fill()
			log := &logged{}
			config := lost.config
			config.Peers, config.Join, config.RaftAdvertise, config.Nonvoter = nil, leader.HTTPURL(), links[lost.ID()].addr(), nonvoter
			config.Logger = slog.New(slog.NewTextHandler(log, nil))
			links[lost.ID()].slow(400_000, 0) // between two requests the node has the old membership for a while
			n := join(t, config)
			eventually(t, "the join is over", func() bool { return !n.members.Joining.Load() })
			awaitMember(t, leader, n.ID(), !nonvoter)
			awaitMember(t, n, n.ID(), !nonvoter)
			if said := log.lines("removed"); len(said) > 0 {
				t.Errorf("the node says %q", said)
			}
		})
	}
}
