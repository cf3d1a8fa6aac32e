//go:build !unix

package node

import "math"

// openFiles returns a very large number, because this platform has no open-file limit.
func openFiles() int { return math.MaxInt32 }
