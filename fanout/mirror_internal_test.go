package fanout

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
)

// TestMirrorIgnoresStaleSignal: a loop over a mirror's changes iterates only when there are
// changes, even if it took the last ones before their signal arrived.
func TestMirrorIgnoresStaleSignal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b, err := NewBus(BusOptions{})
		if err != nil {
			t.Fatal(err)
		}
		defer b.Close()
		m, err := b.Mirror(t.Context(), ">")
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		begun := false
		for changes := range m.Changes(t.Context()) {
			if begun {
				if len(changes) != 1 {
					t.Errorf("Changes yielded %d changes, want 1", len(changes))
				}
				break
			}
			begun = true
			for f := range m.followers {
				timing.Wake(f.changed)
			}
			time.AfterFunc(time.Second, func() { b.Put("k", nil) })
		}
	})
}
