package fsm

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/documented"
)

func TestDocumentedNumbers(t *testing.T) {
	protocol := documented.Open(t, "../docs/protocol.md")
	protocol.Says("Up to 128 keys that expire together", MaxBatch, 128)
	protocol.Says("five minutes", RequestLifetime, 5*time.Minute)
	protocol.Says("until 131,072 newer IDs", keptRequests, 131_072)
	protocol.Says("the last 65,536 deletes", keptTombstones, 65_536)
	documented.Open(t, "../docs/limits.md").Says("87600h", MaxTTL, 87_600*time.Hour)
}
