//go:build pauses

package fanout

// pausePoint runs when a reader has chosen a position and loaded its block, but has not pinned it
// yet. Every read of the ring passes it. With the build tag pauses, which only make pauses sets, a
// test replaces it to let the writer act at that moment.
var pausePoint = func() {}
