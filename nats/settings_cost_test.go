package nats

import (
	"fmt"
	"testing"

	"github.com/watchcast/watchcast/fanout"
)

// TestUnknownKeysCostSettingsLittle: the search for foreign tags must not inspect a struct's type
// again for each value.
func TestUnknownKeysCostSettingsLittle(t *testing.T) {
	type config struct {
		Version int
		Tenants map[string]struct {
			A, B, C, D, E, F, G, H int
			Conns                  int `mapstructure:"pool_size" yaml:"pool_size"`
		}
	}
	const tenants = 500
	ctx := t.Context()
	bus, err := fanout.NewBus(fanout.BusOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer bus.Close()
	put := func(key string, value int) uint64 {
		revision, err := bus.Put(key, fmt.Append(nil, value))
		if err != nil {
			t.Fatal(err)
		}
		return revision
	}
	for i := range tenants {
		put(fmt.Sprint("app.tenants.", i, ".a"), 1)
		put(fmt.Sprint("app.tenants.", i, ".unknown"), 1)
	}
	mirror, err := bus.Mirror(ctx, "app.>")
	if err != nil {
		t.Fatal(err)
	}
	mirror.Close()
	decode := testing.AllocsPerRun(5, func() {
		if err := mirror.State().Decode("app", new(config)); err != nil {
			t.Fatal(err)
		}
	})
	s, err := OpenSettings(ctx, bus, "app", config{}, nil, MirrorOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	change := testing.AllocsPerRun(5, func() {
		if err := s.WaitApplied(ctx, put("app.version", s.Get().Version+1)); err != nil {
			t.Fatal(err)
		}
	})
	if change > decode+tenants {
		t.Errorf("a change took %v allocations, and State.Decode %v; want less than one more per struct", change, decode)
	}
}
