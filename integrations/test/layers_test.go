package test

import (
	"testing"

	"github.com/knadh/koanf/v2"

	"github.com/watchcast/watchcast/integrations/koanfprovider"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestKoanfLayers: of two providers in one koanf, the later one overrides the other.
func TestKoanfLayers(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	put(t, n, "shared.db.host", "db1", "shared.db.port", "1", "shop.db.port", "2", "shop.name", "shop")
	var layers []*koanfprovider.Provider
	changed := make(chan struct{}, 1024)
	for _, prefix := range []string{"shared", "shop"} {
		p, err := koanfprovider.Open(wait.Bounded(t), n, prefix, nil, nats.MirrorOptions{Logger: wait.Logger(t)})
		must(t, err)
		t.Cleanup(p.Close)
		must(t, p.Watch(func(any, error) { changed <- struct{}{} }))
		layers = append(layers, p)
	}
	expect := func(want string) {
		t.Helper()
		for {
			k := koanf.New(".")
			for _, p := range layers {
				must(t, k.Load(p, nil))
			}
			if k.String("db.host")+":"+k.String("db.port") == want {
				return
			}
			receive(t, "a change that yields "+want, changed)
		}
	}
	expect("db1:2")
	put(t, n, "shared.db.host", "db2")
	expect("db2:2")
	remove(t, n, "shop.db.port")
	expect("db2:1")
}
