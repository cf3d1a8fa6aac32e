package node

import (
	"context"
	"time"

	"github.com/watchcast/watchcast/internal/logging"
	"github.com/watchcast/watchcast/nats/service"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// replicaPatience is how long a node in recovery leaves stale reads to other nodes while there is no
// leader. After that it answers them itself, and reports why it cannot.
const replicaPatience = 100 * time.Millisecond

// startReplica answers stale reads over NATS until the node closes. It starts only after the recovery,
// because any node can get such a request, and the others may be able to answer it.
func (n *Node) startReplica() error {
	if n.recovering() == nil {
		r, err := n.newReplica()
		if err != nil {
			return err
		}
		close(n.reads.recovery.answers)
		n.life.OnClose("replica", func() error { r.Stop(); return nil })
		return nil
	}
	n.life.Spawn("replica", func(ctx context.Context) {
		n.awaitRecovery(ctx, replicaPatience) // after replicaPatience without a leader the other nodes may not answer either
		for ctx.Err() == nil {
			r, err := n.newReplica()
			if err != nil {
				n.log.Warn("cannot serve stale reads over NATS; retrying", "error", err)
				lifecycle.Pause(ctx, leadRetry)
				continue
			}
			close(n.reads.recovery.answers)
			<-ctx.Done()
			r.Stop()
		}
	})
	return nil
}

// clusterID returns the id of the cluster, or "" before it is founded.
func (n *Node) clusterID() string {
	cluster, _ := n.machine.Cluster()
	return cluster.ID
}

func (n *Node) newReplica() (*service.Replica, error) {
	return service.StartReplica(n.backend(nil), service.Options{
		Conn:     n.broker.Service,
		Subjects: n.config.Subjects,
		Version:  n.config.Version,
		Metadata: map[string]string{"node": n.config.ID},
		Cluster:  n.clusterID,
		Logger:   logging.Unlimited(n.log),
		Pace:     n.reads.pace,
	})
}
