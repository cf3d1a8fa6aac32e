package transport

import (
	"runtime"
	"runtime/debug"
	"testing"
)

// TestSecretReusesTheMemoryOfGarbage: a small node has no room for Argon2 beside its garbage.
func TestSecretReusesTheMemoryOfGarbage(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	const needed = secretMemory << 10
	var before, after runtime.MemStats
	runtime.GC()
	for {
		runtime.ReadMemStats(&before)
		runtime.KeepAlive(make([]byte, needed))
		runtime.ReadMemStats(&after)
		if after.HeapSys > before.HeapSys { // the heap has no free block of that size left
			break
		}
	}
	runtime.KeepAlive(make([]byte, 2*needed))
	runtime.ReadMemStats(&before)
	if _, err := secretAuthority("a secret for this test"); err != nil {
		t.Fatal(err)
	}
	runtime.ReadMemStats(&after)
	if after.HeapSys > before.HeapSys+needed/2 {
		t.Errorf("the heap grew by %d MiB, although it was full of garbage", (after.HeapSys-before.HeapSys)>>20)
	}
}
