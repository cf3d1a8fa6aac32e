package broker

import (
	"testing"

	"github.com/watchcast/watchcast/internal/testing/documented"
)

func TestDocumentedNumbers(t *testing.T) {
	running := documented.Open(t, "../../../docs/running.md")
	running.Says("16 MiB for a second, or 32 MiB at once", slowPending, 16<<20)
	running.Says("16 MiB for a second, or 32 MiB at once", maxClientPending, 32<<20)
}
