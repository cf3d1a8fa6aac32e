package service

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// TestMain fails if a test leaves a goroutine behind. A test that searches for goroutines of this
// package must not run in parallel with others, because it would find theirs.
func TestMain(m *testing.M) {
	longtest.SetParallel(4)
	goleak.VerifyTestMain(m)
}
