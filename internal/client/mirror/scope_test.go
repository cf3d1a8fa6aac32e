package mirror

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/fanout"
)

func TestBadLayersAreRejected(t *testing.T) {
	many := make([]string, 17)
	for i := range many {
		many[i] = fmt.Sprintf("p%d.>", i)
	}
	for want, patterns := range map[string][]string{
		"no pattern": {}, "the limit is 16": many, "overlap": {"a.>", "a.b.>"}, "single key": {"a.>", "b"},
	} {
		if err := (Scope{Patterns: patterns, Layered: true}).Check(); !errors.Is(err, fanout.ErrBadPattern) || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error with %q", patterns, err, want)
		}
	}
}
