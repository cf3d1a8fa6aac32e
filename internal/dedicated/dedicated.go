// Package dedicated lets the commands tell a node that it has the process to itself, without adding to the node's public
// API. A node inside an application cannot know how much of the memory is meant for it.
package dedicated

import (
	"context"
	"math"
	"runtime/debug"
)

type key struct{}

// Process returns the context for starting a node that has the process to itself.
func Process(ctx context.Context) context.Context { return context.WithValue(ctx, key{}, true) }

// MemoryLimit returns Go's memory limit in bytes. ok is false if there is none, or if ctx does not come from [Process].
func MemoryLimit(ctx context.Context) (limit int64, ok bool) {
	if ctx.Value(key{}) == nil {
		return 0, false
	}
	limit = debug.SetMemoryLimit(-1)
	return limit, limit < math.MaxInt64
}
