package node

import (
	"context"

	"github.com/watchcast/watchcast/node/internal/nats/loops"
)

// replyForLostNodes tells this node's follow loops to retry if another node may have lost their
// requests.
func (n *Node) replyForLostNodes(ctx context.Context) {
	n.loops.Run(ctx, n.broker.Service, func() loops.View {
		// A leader serves requests before its first beacon, so a retry after that beacon finds it.
		leader, term, began := n.publishing.LatestLeader()
		return loops.View{
			Routes:     n.broker.Routes(),
			Leaders:    []string{leader, n.Leader()},
			Term:       term,
			Began:      began,
			Leaderless: n.health.Verdict().Leaderless,
		}
	})
}
