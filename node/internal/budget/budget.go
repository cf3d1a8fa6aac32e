// Package budget bounds the bytes that concurrent requests hold in memory.
package budget

import (
	"context"
	"sync/atomic"

	"github.com/watchcast/watchcast/internal/base/timing"
)

// Budget counts bytes up to a limit. A request above the limit is admitted when it is the only one,
// so none is too large. Any goroutine may use a Budget.
type Budget struct {
	limit int64
	used  atomic.Int64
	turn  chan struct{} // held by the first caller of Take that waits
	freed chan struct{} // wakes that caller
}

// New returns a Budget of limit bytes.
func New(limit int64) *Budget {
	return &Budget{limit: limit, turn: make(chan struct{}, 1), freed: make(chan struct{}, 1)}
}

// tryTake takes n bytes if they fit now, and 0 always does.
func (b *Budget) tryTake(n int64) bool {
	for n > 0 {
		used := b.used.Load()
		if used > 0 && used+n > b.limit {
			return false
		}
		if b.used.CompareAndSwap(used, used+n) {
			break
		}
	}
	return true
}

// Take waits for n bytes, in the order of the calls. It returns false if ctx ends first.
func (b *Budget) Take(ctx context.Context, n int64) bool {
	if !timing.Acquire(ctx, b.turn) {
		return false
	}
	defer func() { <-b.turn }()
	for ctx.Err() == nil {
		if b.tryTake(n) {
			return true
		}
		select {
		case <-b.freed:
		case <-ctx.Done():
		}
	}
	return false
}

// Overdraw counts n bytes that are already in memory, even beyond the limit.
func (b *Budget) Overdraw(n int64) { b.used.Add(n) }

// Limit returns the limit in bytes.
func (b *Budget) Limit() int64 { return b.limit }

// Release returns n bytes, which may be a part of what was taken.
func (b *Budget) Release(n int64) {
	if n > 0 {
		b.used.Add(-n)
		timing.Wake(b.freed)
	}
}

// Used returns the bytes that are taken.
func (b *Budget) Used() int64 { return b.used.Load() }
