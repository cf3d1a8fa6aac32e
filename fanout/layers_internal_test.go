package fanout

import (
	"testing"

	"github.com/watchcast/watchcast/internal/kv/form"
)

// TestOverrideTakesThePlaceOfTheFirstLayer overrides a name twice.
func TestOverrideTakesThePlaceOfTheFirstLayer(t *testing.T) {
	override := func(layer int, place form.Place, below *Event) *Event {
		e := &Event{layers: onlyLayer(layer)}
		e.SetPlace(place)
		e.inherit(below)
		return e
	}
	base := &Event{layers: onlyLayer(1)}
	base.SetPlace(10)
	if e := override(3, 30, override(2, 20, base)); e.Place() != 10 || e.layers.first() != 1 || e.layers.top() != 3 {
		t.Errorf("the entry has rank %v in layer %d, and its value from layer %d; want 10, 1 and 3", e.Place(), e.layers.first(), e.layers.top())
	}
	base.SetPlace(form.WholeFile)
	if got := override(2, 20, base).Place(); got != 20 {
		t.Errorf("over a whole file, the entry has the place %v, want its own rank 20", got)
	}
}
