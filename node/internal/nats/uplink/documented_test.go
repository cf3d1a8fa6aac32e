package uplink

import (
	"testing"

	"github.com/watchcast/watchcast/internal/testing/documented"
)

func TestDocumentedNumbers(t *testing.T) {
	limits := documented.Open(t, "../../../../docs/reference/limits.md")
	limits.Says("16 MiB for one second, or 32 MiB at any time", slowPending, 16<<20)
	limits.Says("16 MiB for one second, or 32 MiB at any time", maxPending, 32<<20)
}
