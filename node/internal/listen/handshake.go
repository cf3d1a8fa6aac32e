package listen

import "runtime"

// handshakeTurns is shared by all listeners of the process, because they share its scheduler. There
// are enough turns for hundreds of handshakes per second even if every goroutine waits 100 ms to
// run.
var handshakeTurns = make(chan struct{}, 32)

// YieldBeforeHandshake lets other work go first. Call it when a TLS client's hello has arrived.
//
// Go's scheduler has no priorities, so when a fleet connects, Raft would wait behind thousands of
// handshakes and lose its leader. Here only a few at a time pass through the run queue. No turn
// waits for a client, and an idle node does not wait.
func YieldBeforeHandshake() {
	handshakeTurns <- struct{}{}
	runtime.Gosched()
	<-handshakeTurns
}
