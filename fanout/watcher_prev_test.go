package fanout

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// An index removes the entry of PrevValue, so that must be the value that the consumer has.
func TestConflatedPrevValueIsTheLastReceived(t *testing.T) {
	b, err := NewBus(BusOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	ctx := wait.Bounded(t)
	slow, err := b.Watch(ctx, ">", WithPolicy(Conflate))
	if err != nil {
		t.Fatal(err)
	}
	random, received := rand.New(rand.NewPCG(1, 2)), make(map[string][]byte)
	for round := range 200 {
		for i := range random.IntN(8) {
			if key := fmt.Sprint("k", random.IntN(3)); random.IntN(4) == 0 {
				b.Delete(key)
			} else {
				b.Put(key, fmt.Append(nil, round, i))
			}
		}
		last, _ := b.Put("end", fmt.Append(nil, round))
		for revision := uint64(0); revision < last; {
			e, err := slow.Next(ctx)
			if err != nil {
				t.Fatal(err)
			}
			if had := received[e.Key]; string(e.PrevValue) != string(had) || (e.PrevValue == nil) != (had == nil) {
				t.Fatalf("%v has the previous value %q, but the watcher last received %q", e, e.PrevValue, had)
			}
			received[e.Key], revision = e.Value, e.Revision
		}
	}
	if b.Stats().Conflated == 0 {
		t.Error("no change was conflated")
	}
}
