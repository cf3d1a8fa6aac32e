package service

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/documented"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

func TestDocumentedNumbers(t *testing.T) {
	page := documented.Open(t, "../../../docs/reference/protocol.md")
	page.Says("503 after 2 s", AwaitTime, 2*time.Second)
	page.Says("reply subject exceeds 3,072 bytes", MaxReplyBytes, 3072)
	page.Says("one ASCII line of at most 512 characters", maxDescription, 512)
	page.Says("more than 256 MiB", MaxHeldBytes, 256<<20)
	page.Says("up to 1,024 patterns", protocol.MaxPatterns, 1024)
}
