package raftwatch

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// TestMain fails if a test leaves a goroutine behind. Goroutines that wait for an answer of Raft
// after its shutdown are allowed; see barrier.
func TestMain(m *testing.M) {
	longtest.AtOnce(4)
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("github.com/hashicorp/raft.(*logFuture).Error"), goleak.IgnoreAnyFunction("github.com/hashicorp/raft.(*deferError).Error"))
}
