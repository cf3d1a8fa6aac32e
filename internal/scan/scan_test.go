package scan

import (
	"context"
	"runtime"
	"testing"
	"testing/synctest"
)

// countingPace has any number of turns, and counts those in use.
type countingPace struct{ taken int }

func (p *countingPace) Take(context.Context) (func(), error) {
	p.taken++
	return func() { p.taken-- }, nil
}

// TestLongScansQueue: only a few long scans compete for turns, and a short one does not wait for them.
func TestLongScansQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pace := new(countingPace)
		q := NewQueue(pace)
		after := func(pauses int) *Turns {
			turns := q.Turns()
			for range pauses + 1 {
				if err := turns.Next(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			return &turns
		}
		var long []*Turns
		for range max(1, runtime.GOMAXPROCS(0)/2) {
			long = append(long, after(10*ShortPauses))
		}
		left, leave := context.WithCancel(t.Context())
		results := make(chan error, 2)
		for _, ctx := range []context.Context{left, t.Context()} {
			short := after(ShortPauses)
			go func() { results <- short.Next(ctx) }()
			synctest.Wait()
		}
		if len(results) > 0 || pace.taken != len(long) {
			t.Fatalf("%d further long scans continued, and %d turns are in use; want 0 and %d", len(results), pace.taken, len(long))
		}
		leave()
		if err := <-results; err == nil {
			t.Error("a scan continued after its caller had left")
		}
		long[0].End()
		if err := <-results; err != nil {
			t.Errorf("the next scan did not continue: %v", err)
		}
	})
}
