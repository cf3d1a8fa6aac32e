package watch_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestLayersShowWholeBatches: each batch moves a key between two layers, and sets a value in both.
// Some also change a key outside the layers, and the client loses a third of the events.
func TestLayersShowWholeBatches(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	var mu sync.Mutex
	r := rand.New(rand.NewPCG(1, 2))
	link := faultnet.NewLossyLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), func(subject string) bool {
		mu.Lock()
		defer mu.Unlock()
		return hasEvents(subject) && r.IntN(3) == 0
	})
	var mirrors []*nats.ReportingMirror
	client := clustertest.NewClient(t, link.URL())
	for name, c := range map[string]struct {
		source   fanout.Source
		wildcard string
	}{"in-process": {n, ">"}, "NATS": {client, ">"}, "NATS with a *": {client, "*"}} {
		patterns := []string{"shared." + c.wildcard, "idle.>", "shop." + c.wildcard}
		m, err := nats.OpenMirror(wait.Bounded(t), c.source, patterns, func(s *fanout.State) error {
			a, _ := s.Get("a")
			b, _ := s.Get("b")
			if moved, _ := s.Get("moved"); string(a) != string(b) || string(a) != string(moved) {
				t.Errorf("%s: a state has a=%s, b=%s and moved=%s", name, a, b, moved)
			}
			return nil
		}, nats.MirrorOptions{Logger: wait.Logger(t)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(m.Close)
		mirrors = append(mirrors, m)
	}
	layers := [2]string{"shared", "shop"}
	for i := range 240 {
		value := fmt.Append(nil, i)
		ops := []node.Op{node.OpPut("shared.a", value), node.OpPut("shop.b", value), node.OpPut(layers[i%2]+".moved", value)}
		if i > 0 {
			ops = append(ops, node.OpDelete(layers[1-i%2]+".moved"))
		}
		if i%5 == 0 {
			ops = append(ops, node.OpPut("outside", value))
		}
		revision, err := n.Batch(wait.Bounded(t), ops)
		if err != nil {
			t.Fatal(err)
		}
		if i%12 < 11 {
			continue
		}
		for _, m := range mirrors {
			err := m.WaitApplied(wait.Bounded(t), revision)
			if got, _ := m.Get("moved"); err != nil || string(got) != string(value) {
				t.Fatalf("after batch %d, WaitApplied = %v, and moved=%s", i, err, got)
			}
		}
	}
}

// TestLayerWithAStarDoesNotWaitForOthers: it asks a node whenever other keys under its prefix change.
// If each reply had to wait for the other layers, two such layers would starve while they are busy.
func TestLayerWithAStarDoesNotWaitForOthers(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	source := &standingLayer{Client: clustertest.NewClient(t, n.NATSURL()), revision: make(chan uint64, 1)}
	m, err := nats.OpenMirror(wait.Bounded(t), source, []string{"standing.>", "shop.*.port"}, nil, nats.MirrorOptions{Logger: wait.Logger(t)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Close)
	clustertest.Put(t, n, "shop.db.host", "has the prefix")
	clustertest.Put(t, n, "other.db.port", "has the ending")
	clustertest.Put(t, n, "shop.db.port", "5432")
	wait.Eventually(t, "the single write appears", func() bool { return m.State().Entry("db.port") != nil })
}

// TestLayerReplaysAGap: a difference would wait for the other layer. The client must learn that its
// mirror is a layer even though the source wraps it.
func TestLayerReplaysAGap(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	var lost atomic.Bool
	link := faultnet.NewLossyLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), func(subject string) bool {
		return hasEvents(subject) && lost.CompareAndSwap(false, true)
	})
	source := &standingLayer{Client: clustertest.NewClient(t, link.URL()), revision: make(chan uint64, 1)}
	m, err := nats.OpenMirror(wait.Bounded(t), source, []string{"standing.>", "shop.>"}, nil, nats.MirrorOptions{Logger: wait.Logger(t)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Close)
	clustertest.Put(t, n, "shop.host", "db")
	wait.Eventually(t, "the first event is lost", lost.Load)
	clustertest.Put(t, n, "shop.port", "5432")
	wait.Eventually(t, "both writes appear", func() bool { return m.State().Len() == 2 })
}

// standingLayer is a source whose layer standing.> stays at the other layer's first revision.
type standingLayer struct {
	*nats.Client
	revision chan uint64
}

func (s *standingLayer) Mirror(ctx context.Context, pattern string) (*fanout.Mirror, error) {
	if pattern == "standing.>" {
		return fanout.NewMirror(ctx, func(ctx context.Context, w *fanout.MirrorWriter) error {
			select {
			case revision := <-s.revision:
				w.Commit(revision)
			case <-ctx.Done():
			}
			<-ctx.Done()
			return nil
		})
	}
	m, err := s.Client.Mirror(ctx, pattern)
	if err == nil {
		s.revision <- m.State().Revision()
	}
	return m, err
}

// TestOverriddenChangeIsOnlyReported: apply has nothing to do, but rollout compares every layer.
func TestOverriddenChangeIsOnlyReported(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	clustertest.Put(t, n, "shop.workers", "8")
	calls := 0
	m, err := nats.OpenMirror(wait.Bounded(t), clustertest.NewClient(t, n.NATSURL()), []string{"shared.>", "shop.>"},
		func(*fanout.State) error { calls++; return nil }, nats.MirrorOptions{Report: nats.ReportOptions{Prefix: "status"}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Close)
	clustertest.Put(t, n, "shared.workers", "4")
	wait.Eventually(t, "the report counts the overridden key", func() bool {
		return strings.Contains(fmt.Sprint(clustertest.KeysOf(t, n, "status.>")), `"shared.>":"1-`)
	})
	if m.Close(); calls != 1 {
		t.Errorf("apply was called %d times, want once", calls)
	}
}

// TestApplyLearnsWhichLayerProvidesAKey: one batch gives both layers the same value and revision.
func TestApplyLearnsWhichLayerProvidesAKey(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	if _, err := n.Batch(wait.Bounded(t), []node.Op{node.OpPut("shared.workers", []byte("8")), node.OpPut("shop.workers", []byte("8"))}); err != nil {
		t.Fatal(err)
	}
	var stored string
	m, err := nats.OpenMirror(wait.Bounded(t), n, []string{"shared.>", "shop.>"},
		func(s *fanout.State) error { stored = s.StoredKey("workers"); return nil }, nats.MirrorOptions{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Close)
	revision, err := n.Batch(wait.Bounded(t), []node.Op{node.OpDelete("shop.workers")})
	if err != nil {
		t.Fatal(err)
	}
	err = m.WaitApplied(wait.Bounded(t), revision)
	if m.Close(); err != nil || stored != "shared.workers" {
		t.Errorf("WaitApplied = %v, and apply last saw %s; want shared.workers", err, stored)
	}
}

// TestSettingsRejectADocumentInThePrefixKey: it would otherwise be ignored. With a cache file, the
// service still starts, and recovers once the document is gone.
func TestSettingsRejectADocumentInThePrefixKey(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	a, layers := newApp(t), []string{"shared", "shop"}
	clustertest.Put(t, n, "shared.workers", "8")
	open := func(o nats.MirrorOptions) (*nats.Settings[pool], error) {
		return nats.OpenSettings(wait.Bounded(t), a.dial(n.NATSURL()), layers, pool{}, nil, o)
	}
	s, err := open(a.o)
	if err != nil {
		t.Fatal(err)
	}
	s.Close()
	clustertest.Put(t, n, "shop", `{"workers": 16}`)
	if _, err := open(nats.MirrorOptions{Logger: a.logger()}); err == nil || !strings.Contains(err.Error(), "watchcast import FILE --prefix shop") {
		t.Errorf("OpenSettings returned %v", err)
	}
	if s, err = open(a.o); err != nil || s.Stale() == nil {
		t.Fatalf("with a cache file, OpenSettings returned %v; want stale settings", err)
	}
	t.Cleanup(s.Close)
	if _, err := n.Delete(wait.Bounded(t), "shop"); err != nil {
		t.Fatal(err)
	}
	a.awaitCurrent(s, 8)
}
