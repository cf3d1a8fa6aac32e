//go:build !pauses

package fanout

// pausePoint compiles to nothing; see ring_pause.go.
func pausePoint() {}
