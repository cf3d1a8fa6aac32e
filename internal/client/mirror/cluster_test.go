package mirror

import (
	"context"
	"errors"
	"sync/atomic"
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

// TestCheckJudgesEachNewCluster: a caller with its own records of the keys is asked about the first
// state, about one from another cluster, and again while it refuses, but not about each change.
func TestCheckJudgesEachNewCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		moves := make(chan fakeNode)
		s := withFile(func(ctx context.Context) (*fanout.Mirror, error) {
			return movingMirror(ctx, fakeNode{cluster: "c", revision: 11}, moves)
		})
		var adopt atomic.Bool
		s.Check = func(keys *Snapshot) error {
			if keys.Revision() == 12 {
				t.Error("Check was asked about a change within the cluster")
			}
			if keys.Cluster != "c" && !adopt.Load() {
				return errors.New("wrong cluster")
			}
			return nil
		}
		m := start(t, s)
		wantMirror(t, m, 11, false)
		moves <- fakeNode{cluster: "c", revision: 12}
		moves <- fakeNode{cluster: "other", revision: 20}
		time.Sleep(time.Minute)
		wantMirror(t, m, 12, true)
		adopt.Store(true)
		time.Sleep(time.Minute)
		wantMirror(t, m, 20, false)
	})
}

// TestSavedKeysOutlastAnEmptyCluster: the client starts at an empty cluster, and then finds the right
// one.
func TestSavedKeysOutlastAnEmptyCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		moves := make(chan fakeNode)
		m := start(t, withFile(func(ctx context.Context) (*fanout.Mirror, error) {
			return movingMirror(ctx, fakeNode{cluster: "empty", revision: 1}, moves)
		}))
		moves <- fakeNode{cluster: "empty", revision: 20}
		time.Sleep(time.Minute)
		wantMirror(t, m, 10, true)
		moves <- fakeNode{cluster: "c", revision: 11}
		synctest.Wait()
		wantMirror(t, m, 11, false)
	})
}
