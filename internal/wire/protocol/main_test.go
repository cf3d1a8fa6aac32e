package protocol

import (
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/watchcast/watchcast/internal/testing/documented"
	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// TestMain fails if a test leaves a goroutine behind. A test that searches for goroutines of this
// package must not run in parallel with others, because it would find theirs.
func TestMain(m *testing.M) {
	longtest.SetParallel(4)
	goleak.VerifyTestMain(m)
}

func TestDocumentedNumbers(t *testing.T) {
	page := documented.Open(t, "../../../docs/reference/protocol.md")
	page.Says("1 to 4,096 operations", MaxLargeOperations, 4096)
	page.Says("about 64 KiB", ChunkBytes, 64<<10)
	page.Says("1 MiB unless it is a single chunk", MaxOpenBytes, 1<<20)
	page.Says("no acknowledgement for 10 s", AckTime, 10*time.Second)
	page.Says("open for a minute", ListingTime, time.Minute)
	page.Says("`_watch.beacon` once per second", BeaconPeriod, time.Second)
	internals := documented.Open(t, "../../../docs/internals/client-protocol.md")
	internals.Says("`_watch.beacon` once per second", BeaconPeriod, time.Second)
	internals.Says("after 4,096 events without a beacon", BeaconEvents, 4096)
}
