package broker

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/documented"
)

func TestDocumentedNumbers(t *testing.T) {
	limits := documented.Open(t, "../../../../docs/reference/limits.md")
	limits.Says("5 to 7 s, once the socket's buffers are full", clientWrite, 5*time.Second)
}
