package listen

import (
	"testing"
	"testing/synctest"
)

// TestHandshakesTakeTurns checks that a handshake waits while all turns are taken, and keeps none
// while it continues.
func TestHandshakesTakeTurns(t *testing.T) {
	defer func(shared chan struct{}) { handshakeTurns = shared }(handshakeTurns)
	synctest.Test(t, func(t *testing.T) {
		handshakeTurns = make(chan struct{}, 1)
		handshakeTurns <- struct{}{}
		passed := make(chan struct{}, 2)
		for range cap(passed) {
			go func() {
				YieldBeforeHandshake()
				passed <- struct{}{}
			}()
		}
		synctest.Wait()
		if len(passed) != 0 {
			t.Errorf("handshakes without a free turn = %d, want 0", len(passed))
		}
		<-handshakeTurns
		synctest.Wait()
		if len(passed) != cap(passed) {
			t.Errorf("handshakes with one free turn = %d, want %d", len(passed), cap(passed))
		}
	})
}
