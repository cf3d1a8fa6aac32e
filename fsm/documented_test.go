package fsm

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/documented"
)

func TestDocumentedNumbers(t *testing.T) {
	protocol := documented.Open(t, "../docs/protocol.md")
	protocol.Says("Up to 128 keys that are due at once", MaxBatch, 128)
	protocol.Says("five minutes", RequestLifetime, 5*time.Minute)
	protocol.Says("until 131,072 others came after it", keptRequests, 131_072)
	protocol.Says("when 65,536 keys were deleted", keptTombstones, 65_536)
	protocol.Says("up to 87600h", MaxTTL, 87_600*time.Hour)
}
