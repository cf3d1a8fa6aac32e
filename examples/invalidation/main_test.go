package main

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/node/nodetest"
)

// TestInvalidation checks the program's output. TestCacheInvalidationRecipe in clients/test covers
// races and outages.
func TestInvalidation(t *testing.T) {
	const want = "blue\nred\n"
	var out strings.Builder
	if err := run(t.Context(), nodetest.Start(t).NATSURL(), &out); err != nil || out.String() != want {
		t.Errorf("the program prints %q (%v); want %q", out.String(), err, want)
	}
}
