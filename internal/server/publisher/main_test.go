package publisher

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
	longtest.SetParallel(8)
	goleak.VerifyTestMain(m)
}

func TestDocumentedNumbers(t *testing.T) {
	page := documented.Open(t, "../../../docs/internals/client-protocol.md")
	page.Says("has responded within 3 s", AckPatience, 3*time.Second)
	page.Says("wait up to 1.5 s", MeetPatience, 1500*time.Millisecond)
}
