// Package cores limits how much of the host one kind of work may occupy.
package cores

import "runtime"

// Half returns half of the cores that the process may use, and at least 1. Work that clients can
// cause in any amount gets no more, which leaves the rest to Raft and other requests.
func Half() int { return max(1, runtime.GOMAXPROCS(0)/2) }
