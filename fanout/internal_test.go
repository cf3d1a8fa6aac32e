package fanout

import (
	"runtime"
	"testing"
	"weak"

	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestStoppedWatcherReleasesItsCallback: the callback refers to the Watcher, and Go never collects
// a cycle with a finalizer.
func TestStoppedWatcherReleasesItsCallback(t *testing.T) {
	h := newHarness(t, 64, RegistryOptions{}).run(t)
	notified := false
	stopped := func() weak.Pointer[watcher] {
		w, err := h.registry.Watch(t.Context(), "a")
		if err != nil {
			t.Fatal(err)
		}
		Internal(private.Key{}).OnReady(w, func() {
			notified = true
			runtime.KeepAlive(w)
		})
		w.Stop()
		return weak.Make(w.inner)
	}()
	wait.Eventually(t, "the watcher is collected", func() bool {
		runtime.GC()
		return stopped.Value() == nil
	})
	if !notified {
		t.Error("Stop did not call the callback")
	}
}
