package wait

import (
	"fmt"
	"runtime/debug"
	"testing"
	"time"
)

// LimitBubble panics if a test in a synctest bubble, including its later cleanups, takes five
// minutes of fake time. While timers keep firing, as Raft's do, synctest cannot detect a deadlock,
// and a blocked test would spin until go test times out.
func LimitBubble(t testing.TB) {
	const limit = 5 * time.Minute
	timer := time.AfterFunc(limit, func() {
		debug.SetTraceback("all") // shows where the test is blocked
		panic(fmt.Sprintf("%s is still blocked after %v of fake time", t.Name(), limit))
	})
	t.Cleanup(func() { timer.Stop() })
}
