package nats

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/documented"
)

func TestDocumentedNumbers(t *testing.T) {
	clients := documented.Open(t, "../docs/clients.md")
	clients.Says("30 s", DefaultVerify, 30*time.Second)
}
