package raftwatch

import (
	"sync"
	"testing"
	"testing/synctest"
)

// A proof that is already running says nothing about a later read, but the next one covers all that
// have waited.
func TestReadsShareTheNextProof(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, finish, count := newProofs(), make(chan struct{}), 0
		var wg sync.WaitGroup
		for range 100 {
			wg.Go(func() {
				if err := p.await(t.Context(), func() error { count++; <-finish; return nil }); err != nil {
					t.Error(err)
				}
			})
			synctest.Wait()
		}
		close(finish)
		if wg.Wait(); count != 2 {
			t.Errorf("100 reads took %d proofs, want 2", count)
		}
	})
}
