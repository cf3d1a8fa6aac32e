package scan

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/base/cores"
)

// countingPace has any number of turns, and counts those in use.
type countingPace struct{ taken int }

func (p *countingPace) Take(context.Context) (func(), error) {
	p.taken++
	return func() { p.taken-- }, nil
}

// TestLongScansQueue: only a few long scans compete for turns, and a short one does not wait for
// them.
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
		for range cores.Half() {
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

// crowdedPace makes a reader wait for each turn, and counts the turns.
type crowdedPace struct {
	wait  time.Duration
	turns int
}

func (p *crowdedPace) Take(context.Context) (func(), error) {
	time.Sleep(p.wait)
	p.turns++
	return func() {}, nil
}

// TestLongScanKeepsUpWithACrowd: a scan takes fewer turns the longer it waits for each, and short
// ones if it is nearly alone.
func TestLongScanKeepsUpWithACrowd(t *testing.T) {
	const pauses, work = 500, time.Millisecond
	for wait, perTurn := range map[time.Duration]int{0: 1, 8 * time.Millisecond: 1, 80 * time.Millisecond: 10, time.Minute: 25} {
		synctest.Test(t, func(t *testing.T) {
			pace := &crowdedPace{wait: wait}
			turns := NewQueue(pace).Turns()
			for range ShortPauses + 1 + pauses {
				if err := turns.Next(t.Context()); err != nil {
					t.Fatal(err)
				}
				time.Sleep(work)
			}
			if want := ShortPauses + 1 + pauses/perTurn; pace.turns != want {
				t.Errorf("a scan that waits %v for each turn took %d of them; want %d", wait, pace.turns, want)
			}
		})
	}
}
