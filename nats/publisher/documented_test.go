package publisher

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/documented"
)

func TestDocumentedNumbers(t *testing.T) {
	page := documented.Open(t, "../../docs/protocol.md")
	page.Says("has responded within 3 s", AckPatience, 3*time.Second)
	page.Says("wait up to 1.5 s", MeetPatience, 1500*time.Millisecond)
}
