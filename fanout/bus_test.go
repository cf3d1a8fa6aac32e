package fanout_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/kverr"
)

func ExampleBus() {
	b, err := fanout.NewBus(fanout.BusOptions{})
	if err != nil {
		panic(err)
	}
	w, err := b.Watch(context.Background(), "log.>")
	if err != nil {
		panic(err)
	}
	b.Put("log.level", []byte("debug"))
	b.Delete("log.level")
	b.Close() // so that the loop ends
	for e := range w.Events() {
		fmt.Println(e)
	}
	// Output:
	// put log.level="debug" at revision 1
	// delete log.level at revision 2
}

// A Progress event separates the initial values from the changes that follow.
func ExampleWithInitial() {
	b, err := fanout.NewBus(fanout.BusOptions{})
	if err != nil {
		panic(err)
	}
	b.Put("log.level", []byte("info"))
	w, err := b.Watch(context.Background(), "log.>", fanout.WithInitial())
	if err != nil {
		panic(err)
	}
	b.Put("log.level", []byte("debug"))
	b.Close() // so that the loop ends
	for e := range w.Events() {
		switch e.Op {
		case fanout.Put:
			fmt.Printf("%s is %s\n", e.Key, e.Value)
		case fanout.Progress:
			fmt.Println("and now the changes")
		}
	}
	// Output:
	// log.level is info
	// and now the changes
	// log.level is debug
}

// TestBusModel: watchers that start at any time, while several goroutines write, converge on the
// state of the bus. A counter that all writers increment with CompareAndSet is exact.
func TestBusModel(t *testing.T) {
	t.Parallel()
	const writers, changes, watchers = 4, 2000, 8
	b, err := fanout.NewBus(fanout.BusOptions{})
	if err != nil {
		t.Fatal(err)
	}
	var writing, watching sync.WaitGroup
	for i := range writers {
		writing.Go(func() {
			random := rand.New(rand.NewPCG(1, uint64(i)))
			for n := range changes {
				key := fmt.Sprint("k.", random.IntN(50))
				if n%5 == 0 {
					if _, err := b.Delete(key); err != nil && !errors.Is(err, kverr.ErrNotFound) {
						t.Errorf("delete: %v", err)
					}
				} else if _, err := b.Put(key, fmt.Append(nil, i, n)); err != nil {
					t.Errorf("put: %v", err)
				}
				for done := false; !done; {
					at := uint64(0)
					count := 0
					if e, err := b.Get("count"); err == nil {
						at = e.Revision
						fmt.Sscan(string(e.Value), &count)
					}
					_, err := b.CompareAndSet("count", at, fmt.Append(nil, count+1))
					done = err == nil
					if err != nil && !errors.Is(err, kverr.ErrConflict) {
						t.Errorf("compare and set: %v", err)
						return
					}
				}
			}
		})
	}
	seen := make([]map[string]string, watchers)
	for i := range seen {
		w, err := b.Watch(t.Context(), ">", fanout.WithInitial(), fanout.WithPolicy(fanout.Conflate))
		if err != nil {
			t.Fatal(err)
		}
		seen[i] = make(map[string]string)
		watching.Go(func() {
			for e := range w.Events() {
				if e.Op == fanout.Put {
					seen[i][e.Key] = string(e.Value)
				} else if e.Op == fanout.Delete {
					delete(seen[i], e.Key)
				} else if e.Op != fanout.Progress {
					t.Errorf("watcher %d received %+v, want a put, a delete or progress", i, e)
				}
			}
		})
	}
	writing.Wait()
	b.Close()
	watching.Wait()
	want := make(map[string]string)
	for i := range 50 {
		if e, err := b.Get(fmt.Sprint("k.", i)); err == nil {
			want[e.Key] = string(e.Value)
		}
	}
	want["count"] = fmt.Sprint(writers * changes)
	for i, got := range seen {
		if !maps.Equal(got, want) {
			t.Errorf("watcher %d ended with the state %v, want %v", i, got, want)
		}
	}
}

// TestBusUnderSynctest: code that uses a Bus can be tested with testing/synctest, whose clock does
// not advance while a goroutine is running.
func TestBusUnderSynctest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBus(t, fanout.BusOptions{})
		w, err := b.Watch(t.Context(), ">")
		if err != nil {
			t.Fatal(err)
		}
		for range 3 {
			b.Put("a", nil)
			synctest.Wait()
			if e, ok := w.TryNext(); !ok || e.Key != "a" {
				t.Fatalf("TryNext() = %+v, %v; want the event of key a", e, ok)
			}
		}
	})
}

// TestBusInitial: a watcher of a key, or of a pattern, starts with the keys that it matches.
func TestBusInitial(t *testing.T) {
	t.Parallel()
	b, err := fanout.NewBus(fanout.BusOptions{})
	if err != nil {
		t.Fatal(err)
	}
	for _, key := range []string{"a.x", "a.x.y", "ab", "b.x"} {
		if _, err := b.Put(key, nil); err != nil {
			t.Fatal(err)
		}
	}
	watch := map[string]func() (*fanout.Watcher, error){
		"a.x":       func() (*fanout.Watcher, error) { return b.WatchKey(t.Context(), "a.x", fanout.WithInitial()) },
		"a.x a.x.y": func() (*fanout.Watcher, error) { return b.Watch(t.Context(), "a.>", fanout.WithInitial()) },
		"a.x b.x":   func() (*fanout.Watcher, error) { return b.Watch(t.Context(), "*.x", fanout.WithInitial()) },
		"":          func() (*fanout.Watcher, error) { return b.WatchKey(t.Context(), "none", fanout.WithInitial()) },
	}
	ws := make(map[string]*fanout.Watcher)
	for want, make := range watch {
		if ws[want], err = make(); err != nil {
			t.Fatal(err)
		}
	}
	b.Close()
	for want, w := range ws {
		var keys []string
		for e := range w.Events() {
			if e.Op == fanout.Put {
				keys = append(keys, e.Key)
			}
		}
		if got := strings.Join(keys, " "); got != want {
			t.Errorf("received %q, want %q", got, want)
		}
	}
}

// TestBusRejectsBadWrites: a rejected write returns the right error and changes nothing.
func TestBusRejectsBadWrites(t *testing.T) {
	t.Parallel()
	b, err := fanout.NewBus(fanout.BusOptions{})
	if err != nil {
		t.Fatal(err)
	}
	at, err := b.Put("k", []byte("v"))
	if err != nil {
		t.Fatal(err)
	}
	_, empty := b.Put("", nil)
	_, gone := b.Delete("none")
	_, nothing := b.Get("none")
	_, old := b.CompareAndSet("k", at-1, nil)
	_, absent := b.CompareAndSet("none", at, nil)
	b.Close()
	b.Close()
	_, closed := b.Put("k", nil)
	_, closedAll := b.PutAll(map[string][]byte{"k": nil})
	_, none := b.PutAll(nil)
	_, late := b.Watch(t.Context(), ">")
	_, zero := new(fanout.Bus).Put("k", nil)
	ownSnapshot := func(fanout.Filter) (fanout.Snapshot, error) { return fanout.Snapshot{}, nil }
	_, snapshot := fanout.NewBus(fanout.BusOptions{Registry: fanout.RegistryOptions{Snapshot: ownSnapshot}})
	for name, c := range map[string]struct{ got, want error }{
		"an empty key":          {empty, fanout.ErrBadKey},
		"delete of no key":      {gone, kverr.ErrNotFound},
		"get of no key":         {nothing, kverr.ErrNotFound},
		"an old revision":       {old, kverr.ErrConflict},
		"a revision of no key":  {absent, kverr.ErrConflict},
		"put after Close":       {closed, fanout.ErrClosed},
		"several after Close":   {closedAll, fanout.ErrClosed},
		"no keys":               {none, fanout.ErrBadOption},
		"watch after Close":     {late, fanout.ErrClosed},
		"the zero Bus":          {zero, fanout.ErrBadOption},
		"a snapshot of its own": {snapshot, fanout.ErrBadOption},
	} {
		if !errors.Is(c.got, c.want) {
			t.Errorf("%s: got %v, want %v", name, c.got, c.want)
		}
	}
	if e, err := b.Get("k"); err != nil || string(e.Value) != "v" || e.Revision != at {
		t.Errorf("Get(k) = %+v, %v; want the value v at revision %d", e, err, at)
	}
}

// TestBusCopies: modifying the bytes that were written or read does not change the bus.
func TestBusCopies(t *testing.T) {
	t.Parallel()
	b, err := fanout.NewBus(fanout.BusOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	written := []byte("secret")
	if _, err := b.Put("a", written); err != nil {
		t.Fatal(err)
	}
	if _, err := b.CompareAndSet("b", 0, written); err != nil {
		t.Fatal(err)
	}
	written[0] = '*'
	for _, key := range []string{"a", "b"} {
		e, err := b.Get(key)
		if err != nil || string(e.Value) != "secret" {
			t.Fatalf("after the writer modified its slice, Get(%s) = %q, %v; want secret", key, e.Value, err)
		}
		e.Value[0], e.Revision = '*', 0
		if e, err = b.Get(key); err != nil || string(e.Value) != "secret" || e.Revision == 0 {
			t.Errorf("after a reader modified its event, Get(%s) = %q at revision %d, %v; want it unchanged", key, e.Value, e.Revision, err)
		}
	}
}

// TestBusBulkLoadLosesNothing: a watcher with default options receives every key of a file that is
// loaded before its consumer runs.
func TestBusBulkLoadLosesNothing(t *testing.T) {
	t.Parallel()
	const keys = 1000
	b, err := fanout.NewBus(fanout.BusOptions{})
	if err != nil {
		t.Fatal(err)
	}
	w, err := b.Watch(t.Context(), ">")
	if err != nil {
		t.Fatal(err)
	}
	for i := range keys {
		if _, err := b.Put(fmt.Sprint("line.", i), nil); err != nil {
			t.Fatal(err)
		}
	}
	b.Close()
	puts := 0
	for e := range w.Events() {
		if e.Op != fanout.Put {
			t.Fatalf("received %v after %d puts, want only puts", e.Op, puts)
		}
		puts++
	}
	if puts != keys {
		t.Errorf("received %d puts, want %d", puts, keys)
	}
}
