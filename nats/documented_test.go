package nats

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/documented"
)

func TestDocumentedNumbers(t *testing.T) {
	limits := documented.Open(t, "../docs/reference/limits.md")
	limits.Says("was not lost | About 3 s", verifyDelay, 3*time.Second)
	limits.Says("or 30 s without beacons", defaultVerify, 30*time.Second)
}
