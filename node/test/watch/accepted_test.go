package watch_test

import (
	"errors"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestLayersShowOnlyAcceptedStates: removing an override exposes a bad value, in-process and over NATS.
func TestLayersShowOnlyAcceptedStates(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	errBad := errors.New("workers is bad")
	apply := func(s *fanout.State) error {
		if workers, _ := s.Get("workers"); string(workers) == "bad" {
			return errBad
		}
		return nil
	}
	for name, source := range map[string]fanout.Source{"in-process": n, "NATS": clustertest.NewClient(t, n.NATSURL())} {
		clustertest.Put(t, n, "shop.workers", "8")
		m, err := nats.OpenMirror(wait.Bounded(t), source, []string{"shared.>", "shop.>"}, apply, nats.MirrorOptions{Logger: wait.Logger(t)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(m.Close)
		for _, step := range []struct {
			op   node.Op
			want string
			err  error
		}{
			{node.OpPut("shared.workers", []byte("bad")), "shop.workers=8", nil},
			{node.OpDelete("shop.workers"), "shop.workers=8", errBad},
			{node.OpPut("shared.workers", []byte("4")), "shared.workers=4", nil},
		} {
			revision, err := n.Batch(wait.Bounded(t), []node.Op{step.op})
			if err != nil {
				t.Fatal(err)
			}
			err = m.Wait(wait.Bounded(t), revision)
			value, _ := m.Get("workers")
			if got := m.State().StoredKey("workers") + "=" + string(value); got != step.want || !errors.Is(err, step.err) {
				t.Errorf("%s: the mirror has %s, and Wait = %v; want %s and %v", name, got, err, step.want, step.err)
			}
		}
	}
}
