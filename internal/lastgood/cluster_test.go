package lastgood

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// movingMirror returns a mirror of from that commits the cluster and revision of each node that
// moves receives, as a client's mirror does when another cluster replies.
func movingMirror(ctx context.Context, from fakeNode, moves <-chan fakeNode) (*fanout.Mirror, error) {
	return fanout.NewMirror(ctx, func(ctx context.Context, w *fanout.MirrorWriter) error {
		for n := from; ; {
			w.SetClusterID(n.cluster)
			w.Commit(n.revision)
			select {
			case n = <-moves:
			case <-ctx.Done():
				return nil
			}
		}
	})
}

// TestClusterChangesDuringStartup: if another cluster replies between the check of the first keys
// and their use, the mirror still starts with the keys that were checked, and keeps them.
func TestClusterChangesDuringStartup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		moves := make(chan fakeNode)
		s := withFile(func(ctx context.Context) (*fanout.Mirror, error) {
			return movingMirror(ctx, fakeNode{cluster: "c", revision: 11}, moves)
		})
		swap := sync.OnceFunc(func() {
			moves <- fakeNode{cluster: "other", revision: 20}
			synctest.Wait()
		})
		s.Unmixed, s.Check = true, func(keys *Snapshot) error {
			swap()
			if keys.Cluster != "c" {
				return errors.New("wrong cluster")
			}
			return nil
		}
		m, first, err := s.Mirror(t.Context())
		must(t, err)
		defer m.Close()
		if first.Cluster != "c" || first.Revision() != 11 {
			t.Errorf("the first keys are from cluster %q at revision %d, want c and 11", first.Cluster, first.Revision())
		}
		time.Sleep(time.Minute)
		wantMirror(t, m, 11, true)
	})
}

// TestKeysAreNotTakenForThoseOfTheNextCluster: a client that leaves an empty cluster for the right
// one has a state without a cluster ID in between. That state must not replace the saved keys
// merely because no other ID contradicts them.
func TestKeysAreNotTakenForThoseOfTheNextCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, moves := fakeNode{cluster: "empty", revision: 1}, make(chan fakeNode)
		s := withFile(func(ctx context.Context) (*fanout.Mirror, error) { return movingMirror(ctx, n, moves) })
		s.Reconnect = func() {
			n = fakeNode{cluster: "c", revision: 11}
			moves <- fakeNode{revision: 1}
		}
		m := start(t, s)
		time.Sleep(time.Minute)
		wantMirror(t, m, 11, false)
	})
}
