package watch_test

import (
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestMirrorsAgreeOnPrevValue: code that passes a unit test with a Bus gets the same events from a
// cluster.
func TestMirrorsAgreeOnPrevValue(t *testing.T) {
	t.Parallel()
	ctx, n := wait.Bounded(t), nodetest.Start(t)
	client, err := nats.Dial(ctx, n.NATSURL())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	bus, err := fanout.NewBus(fanout.BusOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer bus.Close()

	for key, source := range map[string]fanout.Source{"bus": bus, "node": n, "client": client} {
		write := func(value string) {
			var err error
			switch {
			case key == "bus" && value == "":
				_, err = bus.Delete(key)
			case key == "bus":
				_, err = bus.Put(key, []byte(value))
			case value == "":
				_, err = n.Delete(ctx, key)
			default:
				_, err = n.Put(ctx, key, []byte(value))
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		write("before the mirror")
		write("first")
		m, err := source.Mirror(ctx, key)
		if err != nil {
			t.Fatal(err)
		}
		values := []string{"", "first", "second", "", "third"} // empty while there is no such key
		for changes := range m.Changes(ctx) {
			if got := string(changes[0].PrevValue); got != values[0] {
				t.Errorf("%s: PrevValue of the change to %q = %q, want %q", key, values[1], got, values[0])
			}
			if e := m.State().Entry(key); key == "client" && e != nil && e.PrevValue != nil {
				t.Errorf("PrevValue in a client's state = %q, want nil, so that it retains no old values", e.PrevValue)
			}
			if values = values[1:]; len(values) == 1 {
				break
			}
			write(values[1])
		}
		m.Close()
		if len(values) > 1 {
			t.Errorf("%s: the mirror did not yield the change to %q", key, values[1])
		}
	}
}
