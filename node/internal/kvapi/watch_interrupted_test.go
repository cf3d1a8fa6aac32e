package kvapi

import (
	"bufio"
	"context"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/watchcast/watchcast/fanout"
)

const acceptEvents = "Accept: text/event-stream"

// readEvents returns the events of a stream, up to the first one that contains last. Each has its lines joined by spaces.
func readEvents(t *testing.T, r *bufio.Reader, last string) (events []string) {
	t.Helper()
	for event := ""; len(events) == 0 || !strings.Contains(events[len(events)-1], last); {
		line, err := r.ReadString('\n')
		if err != nil {
			t.Fatalf("after %q: %v", events, err)
		}
		if event += line; line == "\n" {
			events, event = append(events, strings.Join(strings.Fields(event), " ")), ""
		}
	}
	return events
}

// TestEventSourceInterruptedInInitialValues checks that an EventSource has the id 0 while it receives the current values,
// and that reconnecting with that id starts with a reset. Other clients get no id before the values are complete.
func TestEventSourceInterruptedInInitialValues(t *testing.T) {
	const (
		value  = `data: {"op":"put","key":"a","value":"1","revision":1}`
		reset  = "event: reset data: {}"
		synced = `event: synced data: {"revision":1} id: 1-5f0c2a91`
	)
	for name, c := range map[string]struct{ headers, want []string }{
		"first connection": {[]string{acceptEvents}, []string{"id: 0", value, synced}},
		"interrupted":      {[]string{acceptEvents, "Last-Event-ID: 0"}, []string{"id: 0 " + reset, "id: 0", value, synced}},
		"another cluster":  {[]string{acceptEvents, "Last-Event-ID: 1-aaaaaaaa"}, []string{"id: 0 " + reset, "id: 0", value, synced}},
		"other client":     {[]string{"Last-Event-ID: 1-aaaaaaaa"}, []string{reset, value, synced}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store, _, l := serve(t, 1)
				store.put("a", "1")
				synctest.Wait()
				_, r := l.watch(t, "match=a&initial", c.headers...)
				if got := readEvents(t, r, syncedEvent); !slices.Equal(got, c.want) {
					t.Errorf("the stream is %q; want %q", got, c.want)
				}
			})
		})
	}
}

// recordingStore passes on the watchers that it creates.
type recordingStore struct {
	Store
	watchers chan *fanout.Watcher
}

func (s recordingStore) Watch(ctx context.Context, pattern string, o ...fanout.WatchOption) (*fanout.Watcher, error) {
	w, err := s.Store.Watch(ctx, pattern, o...)
	s.watchers <- w
	return w, err
}

// TestStreamEndsWithinBatch checks that a stream that ends within a batch, as at a shutdown, does not send the batch's id.
// The client would show part of the batch, and resume after it.
func TestStreamEndsWithinBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, h, l := serve(t, 1)
		watchers := make(chan *fanout.Watcher, 1)
		h.store = recordingStore{store, watchers}
		_, r := l.watch(t, "match=>")
		readEvents(t, r, "id: 0-")
		store.ring.Push(&fanout.Event{Op: fanout.Put, Key: "a", Value: make([]byte, sendBytes), Revision: 1, BatchSize: 2})
		store.ring.Push(&fanout.Event{Op: fanout.Put, Key: "b", Revision: 1, Batch: 1, BatchSize: 2})
		store.ring.Flush()
		synctest.Wait() // the stream is blocked in the first change
		(<-watchers).Stop()
		rest, err := io.ReadAll(r)
		if text := string(rest); err != nil || !strings.Contains(text, `"key":"a"`) || strings.Contains(text, `"key":"b"`) {
			t.Fatalf("the stream did not end within the batch: %d bytes, %v", len(rest), err)
		} else if strings.Contains(text, "id: 1-") {
			t.Error("the stream has the id of the incomplete batch")
		}
	})
}
