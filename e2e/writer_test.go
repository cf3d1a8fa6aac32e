//go:build docker || released

package e2e

import (
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"strings"
	"sync"
	"testing"
)

// writer puts new keys one at a time with the nats CLI, through any node that responds, and records
// the acknowledged ones.
type writer struct {
	t    *testing.T
	stop chan struct{}
	done sync.WaitGroup

	mu    sync.Mutex
	acked map[string]string // key to value
	tries int
}

var revision = regexp.MustCompile(`Watch-Rev: \d+`)

// startWriter starts a writer for one node, or for several whose URLs are a list.
func startWriter(t *testing.T, all node) *writer {
	w := &writer{t: t, stop: make(chan struct{}), acked: make(map[string]string)}
	w.done.Go(func() {
		for i := 0; ; i++ {
			select {
			case <-w.stop:
				return
			default:
			}
			key, value := fmt.Sprintf("e2e.w%d", i), fmt.Sprintf("value-%d", i)
			ok := revision.MatchString(all.nats("--timeout", "2s", "req", "kv.put."+key, value))
			w.mu.Lock()
			w.tries++
			if ok {
				w.acked[key] = value
			}
			w.mu.Unlock()
		}
	})
	t.Cleanup(w.end)
	return w
}

// end stops the writer. The same goroutine may call it again.
func (w *writer) end() {
	select {
	case <-w.stop:
	default:
		close(w.stop)
	}
	w.done.Wait()
}

// acknowledged returns the acknowledged keys and values so far.
func (w *writer) acknowledged() map[string]string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return maps.Clone(w.acked)
}

// goesOn waits until n more writes were acknowledged.
func (w *writer) goesOn(n int) {
	w.t.Helper()
	target := len(w.acknowledged()) + n
	eventually(w.t, "writes go on", func() bool { return len(w.acknowledged()) >= target })
}

// shown returns the state that results from a subscriber's output.
func shown(out string) map[string]string {
	state := make(map[string]string)
	for line := range strings.Lines(out) {
		var e struct{ Key, Op, Value string }
		if json.Unmarshal([]byte(line), &e) != nil || !strings.HasPrefix(e.Key, "e2e.") {
			continue
		}
		if e.Op == "put" {
			state[e.Key] = e.Value
		} else {
			delete(state, e.Key)
		}
	}
	return state
}
