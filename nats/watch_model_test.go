package nats

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/chain"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats/internal/catchup"
)

// modelStore is a store that remembers everything, and computes links by searching its history.
type modelStore struct {
	states   []map[string]uint64 // the revision of each key, at each revision
	events   []*fanout.Event
	restored uint64
}

func (s *modelStore) revision() uint64 { return uint64(len(s.states) - 1) }

// write puts or deletes keys in one revision, and returns the messages of its events.
func (s *modelStore) write(keys []string, remove bool) (messages []*natsgo.Msg) {
	state, before := maps.Clone(s.states[s.revision()]), s.events
	s.states = append(s.states, state)
	for i, key := range keys {
		e := &fanout.Event{Op: fanout.Put, Key: key, Revision: s.revision(), Batch: uint32(i), BatchSize: uint32(len(keys))}
		e.Time = time.Unix(int64(e.Revision), 0)
		if state[key] = e.Revision; remove {
			e.Op = fanout.Delete
			delete(state, key)
		}
		link := func(header []byte, covers func(string) bool) []byte {
			l := chain.Link{After: s.restored, Events: uint32(len(keys) - len(slices.DeleteFunc(slices.Clone(keys), covers)))}
			for _, earlier := range before {
				if covers(earlier.Key) {
					l.After = max(l.After, earlier.Revision)
				}
			}
			return l.Append(header, e.BatchSize)
		}
		var links []byte
		tokens := strings.SplitAfter(key, ".")
		for n := range min(len(tokens), chain.MaxTokens+1) {
			links = link(links, func(k string) bool { return strings.HasPrefix(k, strings.Join(tokens[:n], "")) })
		}
		links = link(append(links, ";"+protocol.Epoch("c")...), func(k string) bool {
			other := strings.Split(k, ".")
			return len(other) == len(tokens) && other[len(other)-1] == tokens[len(tokens)-1]
		})
		s.events, messages = append(s.events, e), append(messages, eventMessage(*e, string(links)))
	}
	return messages
}

// reply returns the revisions of a replay, or else each change by itself. It returns false if the
// changes are gone.
func (s *modelStore) reply(t catchup.Task, filter fanout.Filter) (parts [][]*fanout.Event, ok bool) {
	if t.Kind == catchup.FetchList {
		state := s.states[s.revision()]
		for _, key := range slices.Sorted(maps.Keys(state)) {
			if filter.Match(key) {
				parts = append(parts, []*fanout.Event{{Op: fanout.Put, Key: key, Revision: state[key]}})
			}
		}
		return parts, true
	}
	for i, e := range s.events {
		switch n := len(parts); {
		case e.Revision <= t.Floor || !filter.Match(e.Key):
		case t.Kind == catchup.FetchEvents && n > 0 && parts[n-1][0].Revision == e.Revision:
			parts[n-1] = append(parts[n-1], e)
		case t.Kind == catchup.FetchEvents || !slices.ContainsFunc(s.events[i+1:], func(later *fanout.Event) bool { return later.Key == e.Key }):
			parts = append(parts, []*fanout.Event{e})
		}
	}
	return parts, t.Floor >= s.restored
}

// TestWatchShowsOnlyStatesOfTheStore loses and repeats events, interrupts replies and restores
// backups, for each kind of pattern. Each update that completes a state must complete the store's
// at that revision, and one verification at the end must be enough to reach the last one.
func TestWatchShowsOnlyStatesOfTheStore(test *testing.T) {
	test.Parallel()
	keys := []string{"a.b.x", "a.c.x", "a.b.y", "b.b.x", "a.x", "a.b.c.d.e.x", "a.b.c.d.e.y", "a.b.c.d.f.x"}
	patterns := []string{">", "a.>", "a.b.x", "a.*.x", "*.b.x", "a.*.*", "a.*.c.>", "a.b.c.d.e.>", "a.b.c.d.*.x"}
	rapid.Check(test, func(t *rapid.T) {
		pattern := rapid.SampledFrom(patterns).Draw(t, "pattern")
		kind := []kindOfWatch{plainKind, mirrorKind}[rapid.IntRange(0, 1).Draw(t, "kind")]
		kind.o.MaxPending = rapid.SampledFrom([]int{4, 100}).Draw(t, "room")
		w, s := kind.start(test, pattern), &modelStore{states: []map[string]uint64{{}, {}}}
		defer w.fail(ErrStopped)
		w.sub.feed.timer = time.AfterFunc(time.Hour, func() {}) // an incomplete batch is left to the next event
		filter, _ := fanout.PatternFilter(pattern)
		var flight, sent []*natsgo.Msg
		var reply *member
		var parts [][]*fanout.Event
		var replied, shown uint64
		given := map[string]uint64{}

		take := func() bool {
			u, ok, _ := w.take()
			if u.Kind == Changed && u.Event.Op == fanout.Put {
				given[u.Event.Key] = u.Event.Revision
			} else if u.Kind == Changed {
				delete(given, u.Event.Key)
			}
			if u.Revision != 0 {
				want := maps.Clone(s.states[u.Revision])
				maps.DeleteFunc(want, func(key string, _ uint64) bool { return !filter.Match(key) })
				if !maps.Equal(given, want) || u.Revision < shown {
					t.Fatalf("after revision %d, the consumer has %v as revision %d; want %v", shown, given, u.Revision, want)
				}
				shown = u.Revision
			}
			return ok
		}
		step := func() bool { // of a resync
			switch {
			case reply == nil:
				task, due := w.beginResync(true)
				if !due {
					return false
				}
				var ok bool
				if parts, ok = s.reply(task, filter); !ok {
					w.replyFailed(catchup.ChangesGone)
					return true
				}
				replied = s.revision()
				reply = &member{w: w, task: task, done: !w.beginReply(task, replied, "c", "c")}
			case w.backlog.full(): // as its own list would, the reply waits
				return false
			case reply.done || len(parts) == 0:
				if reply.task.Kind == catchup.FetchList {
					w.backlog.maxItems += len(keys) // for the deletions
					defer func() { w.backlog.maxItems -= len(keys) }()
				}
				reply.finish(t.Context(), replied, false)
				reply = nil
			case reply.task.Kind == catchup.FetchEvents:
				reply.done, parts = reply.queue(parts[0]) != nil, parts[1:]
			default:
				e := parts[0][0]
				reply.apply(t.Context(), []Change{{Op: e.Op, Key: e.Key, Revision: e.Revision, Time: time.Unix(int64(e.Revision), 0)}}, replied)
				parts = parts[1:]
			}
			return true
		}
		next := func(arrives bool) func(*rapid.T) {
			return func(t *rapid.T) {
				for n := min(len(flight), rapid.IntRange(1, 4).Draw(t, "events")); n > 0; n, flight = n-1, flight[1:] {
					if sent = append(sent, flight[0]); arrives && filter.Match(strings.TrimPrefix(flight[0].Subject, "watch.")) {
						w.sub.feed.receive(flight[0])
					}
				}
			}
		}
		write := func(t *rapid.T) {
			some := rapid.SliceOfNDistinct(rapid.SampledFrom(keys), 1, 3, rapid.ID).Draw(t, "keys")
			flight = append(flight, s.write(some, rapid.IntRange(0, 3).Draw(t, "delete") == 0)...)
		}
		for step() {
		}
		t.Repeat(map[string]func(*rapid.T){
			"write": write, "write more": write, "arrive": next(true), "arrive more": next(true), "lose": next(false),
			"republish": func(t *rapid.T) {
				flight = append(slices.Clone(sent[rapid.IntRange(max(0, len(sent)-5), len(sent)).Draw(t, "from"):]), flight...)
			},
			"resync": func(t *rapid.T) {
				for range rapid.IntRange(1, 6).Draw(t, "steps") {
					step()
				}
			},
			"fail":   func(*rapid.T) { reply = nil },
			"verify": func(*rapid.T) { w.resync.Verify() },
			"take": func(t *rapid.T) {
				for range rapid.IntRange(1, 6).Draw(t, "updates") {
					take()
				}
			},
			"restore": func(t *rapid.T) {
				if rapid.IntRange(0, 3).Draw(t, "really") == 0 {
					s.states = append(s.states, rapid.SampledFrom(s.states).Draw(t, "backup"))
					s.restored = s.revision()
				}
			},
		})
		w.resync.Verify()
		for take() || step() {
		}
		want := maps.Clone(s.states[s.revision()])
		maps.DeleteFunc(want, func(key string, _ uint64) bool { return !filter.Match(key) })
		if position := fmt.Sprint(s.revision(), "-c"); !maps.Equal(given, want) || w.Position() != position {
			t.Fatalf("in the end, the consumer has %v at %s; want %v at %s", given, w.Position(), want, position)
		}
	})
}
