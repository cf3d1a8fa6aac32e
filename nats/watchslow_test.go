package nats

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/service"
)

// busyStore is a store whose changes are published, with a watch whose consumer takes updates more
// slowly than they come.
type busyStore struct {
	*heardLeader
	last  map[string]uint64 // revision of the last change of each key
	given map[string]string // values that the consumer has, by key
	told  map[UpdateKind]int
}

func startBusyStore(t *testing.T) *busyStore {
	t.Helper()
	return &busyStore{heardLeader: startHeardLeader(t, 0), last: make(map[string]uint64), given: make(map[string]string), told: make(map[UpdateKind]int)}
}

func (s *busyStore) watch(o WatchOptions) {
	s.t.Helper()
	s.beacon()
	var err error
	if s.w, err = s.c.Watch(s.ctx, ">", o); err != nil {
		s.t.Fatal(err)
	}
}

// write changes a key and publishes the event.
func (s *busyStore) write(o Operation) {
	s.t.Helper()
	s.heardLeader.write(o)
	e := &fanout.Event{Op: fanout.Put, Key: o.Key, Value: o.Value, Revision: s.Backend.Revision(), PrevRevision: s.last[o.Key], Time: time.Now()}
	if o.Delete {
		e.Op = fanout.Delete
	}
	s.last[o.Key] = e.Revision
	if err := s.Client.PublishMsg(s.c.o.Subjects.EncodeEvent(e)); err != nil {
		s.t.Fatal(err)
	}
}

// takeDuring takes the next update after a few calls of write, and calls it again while there is no
// update.
func (s *busyStore) takeDuring(write func()) {
	s.t.Helper()
	for {
		for range 4 {
			write()
		}
		natstest.Flush(s.t, s.ctx, s.Client)
		select {
		case <-s.beat.C:
			s.beacon()
		default:
		}
		u, ok, err := s.w.take()
		if err != nil {
			s.t.Fatalf("the watch has ended: %v; %+v", err, s.w.Stats())
		}
		if ok {
			s.took(u)
			return
		}
	}
}

func (s *busyStore) took(u Update) {
	s.told[u.Kind]++
	switch {
	case u.Kind != Changed:
	case u.Event.Op == fanout.Put:
		s.given[u.Event.Key] = string(u.Event.Value)
	default:
		delete(s.given, u.Event.Key)
	}
}

// takeRest takes updates until the consumer has the state of the store and knows that.
func (s *busyStore) takeRest() {
	s.t.Helper()
	want := make(map[string]string)
	for key, e := range s.Backend.Entries {
		want[key] = string(e.Value)
	}
	for !maps.Equal(s.given, want) || s.told[Synced] != 1 || s.told[Stale] != s.told[Fresh] {
		s.took(s.next())
	}
}

// TestSlowConsumerGetsEveryKey checks that a consumer which is too slow for the changes of busy
// keys gets the initial state, and the only change of another key.
func TestSlowConsumerGetsEveryKey(t *testing.T) {
	t.Parallel()
	const busy = 50
	for _, room := range []int{10, 40, 100} {
		t.Run(fmt.Sprint(room), func(t *testing.T) {
			t.Parallel()
			s := startBusyStore(t)
			written := 0
			write := func() {
				s.write(Operation{Key: fmt.Sprintf("k.%02d", written%busy), Value: fmt.Append(nil, written)})
				written++
			}
			for range busy {
				write()
			}
			s.write(Operation{Key: "k.last", Value: []byte("old")})
			s.watch(WatchOptions{MaxPending: room})
			for taken := 0; s.told[Synced] == 0 || s.given["k.last"] != "new"; taken++ {
				if taken == 10*busy {
					s.write(Operation{Key: "k.last", Value: []byte("new")})
				}
				if taken == 30*busy {
					t.Fatalf("after %d updates the last key is %q; the consumer was told %v", taken, s.given["k.last"], s.told)
				}
				s.takeDuring(write)
			}
			if s.told[Stale] == 0 {
				t.Error("the consumer was not told that it is behind")
			}
			s.takeRest()
		})
	}
}

// TestSlowConsumerOfShortLivedKeys checks that a watch does not end with ErrTooManyKeys because
// its consumer is too slow for the deletions: there are never more keys than allowed.
func TestSlowConsumerOfShortLivedKeys(t *testing.T) {
	t.Parallel()
	const most = 20
	for _, room := range []int{10, 40, 100} {
		t.Run(fmt.Sprint(room), func(t *testing.T) {
			t.Parallel()
			s := startBusyStore(t)
			s.Backend.Oldest = math.MaxUint64 // it does not remember deletions, so the watch has to list
			s.watch(WatchOptions{MaxKeys: most, MaxPending: room})
			written := 0
			for range longtest.Pick(400, 1000) {
				s.takeDuring(func() {
					if written >= most {
						s.write(Operation{Key: fmt.Sprintf("k.%d", written-most), Delete: true})
					}
					s.write(Operation{Key: fmt.Sprintf("k.%d", written)})
					written++
				})
			}
			s.takeRest()
		})
	}
}

// TestLongResyncBecomesList checks a watch that has missed more changes than its queue has room for. It asks
// for a list, which waits for the consumer, and returns no change twice.
func TestLongResyncBecomesList(t *testing.T) {
	t.Parallel()
	backend := kvtest.NewBackend()
	k := kvtest.StartWith(t, backend, service.Options{AckTime: 100 * time.Millisecond})
	lists := func() (all int) {
		for _, e := range natstest.ServiceStats(t, k.Ctx, k.Client, "watchcast").Endpoints {
			if strings.HasPrefix(e.Name, "list") {
				all += e.NumRequests
			}
		}
		return all
	}
	w, err := clientOn(t, k.Client).Watch(k.Ctx, ">", WatchOptions{MaxPending: 100})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.Stop)
	next := func() Update {
		u, err := w.Next(k.Ctx)
		if err != nil {
			t.Fatal(err)
		}
		return u
	}
	for next().Kind != Synced {
	}
	before := lists()
	backend.Fill(2000, 1000)
	w.resyncFor(resyncReason{cause: "test"})
	wait.Eventually(t, "the backlog overflows", func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		return w.overflowed
	})
	for keys := make(map[string]bool); len(keys) < 2000; {
		if u := next(); u.Kind == Changed {
			if keys[u.Event.Key] {
				t.Fatalf("key %s is returned again", u.Event.Key)
			}
			keys[u.Event.Key] = true
		}
	}
	if after := lists(); after == before {
		t.Error("the watch has not requested a list")
	}
}

// TestEventsOfTooManyKeys checks that events alone neither end a watch with ErrTooManyKeys nor make
// it remember more than twice as many keys as allowed. The leader's reply decides.
func TestEventsOfTooManyKeys(t *testing.T) {
	w := newTestWatch(t, 100)
	w.o.MaxKeys = 3
	for i := range uint64(10) {
		w.receive(w.client.o.Subjects.EncodeEvent(&fanout.Event{Op: fanout.Put, Key: fmt.Sprint(i), Revision: i + 1, Time: time.Now()}))
	}
	if n := w.Stats().Keys; w.err != nil || n > 2*w.o.MaxKeys+1 {
		t.Fatalf("the watch remembers %d keys, and has ended with %v", n, w.err)
	}
	task, due := w.due()
	if !due {
		t.Fatal("the watch does not ask the leader")
	}
	if !w.beginAnswer(task, 1<<40, "c", "") {
		t.Fatal("the answer is void")
	}
	for i := range uint64(10) {
		if _, err := w.applyChange(task, putAt(fmt.Sprint(i), i+1), 10); err != nil {
			break
		}
	}
	if !errors.Is(w.err, ErrTooManyKeys) {
		t.Errorf("with ten keys in the leader's reply the watch has ended with %v", w.err)
	}
}
