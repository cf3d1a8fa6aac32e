package fanout_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/kv/form"
)

var hooks = fanout.Internal(private.Key{})

// layered is a mirror of the layers a.>, b.> and c.>, whose feeds the test drives. All start empty,
// at revision 1.
type layered struct {
	*fanout.Mirror
	feeds map[string]func(func(*fanout.MirrorWriter))
	asked atomic.Int32 // requests for the current revision
}

func newLayered(t *testing.T) *layered {
	l := &layered{feeds: make(map[string]func(func(*fanout.MirrorWriter)))}
	var mu sync.Mutex
	m, err := hooks.MirrorLayers(t.Context(), []string{"a.>", "b.>", "c.>"}, func(_ context.Context, pattern string) (*fanout.Mirror, error) {
		m, feed := fedMirror(t)
		feed(func(w *fanout.MirrorWriter) { w.OnWait(func() { l.asked.Add(1) }) })
		mu.Lock()
		defer mu.Unlock()
		l.feeds[pattern[:1]] = feed
		return m, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Close)
	l.Mirror = m
	return l
}

// commit delivers events to a layer. Those up to the revision skipped are a catch-up.
func (l *layered) commit(layer, cluster string, revision, skipped uint64, events ...*fanout.Event) {
	l.feeds[layer](func(w *fanout.MirrorWriter) {
		for _, e := range events {
			w.Apply(e)
		}
		w.CaughtUp(skipped)
		w.SetClusterID(cluster)
		w.Commit(revision)
	})
	synctest.Wait()
}

// write delivers a change such as "a.x=1", or "a.x" for a deletion, from a batch of this size.
func (l *layered) write(change string, revision uint64, batchSize uint32) {
	l.commit(change[:1], "", revision, 0, eventOf(change, revision, batchSize))
}

func eventOf(change string, revision uint64, batchSize uint32) *fanout.Event {
	e := &fanout.Event{Op: fanout.Delete, Revision: revision, BatchSize: batchSize, Time: time.Now()}
	key, value, isPut := strings.Cut(change, "=")
	if e.Key = key; isPut {
		e.Op, e.Value = fanout.Put, []byte(value)
	}
	return e
}

func (l *layered) shows(t *testing.T, want string, stale bool) {
	t.Helper()
	var got []string
	s := l.State()
	for e := range s.All() {
		got = append(got, fmt.Sprintf("%s=%s", s.StoredKey(e.Key), e.Value))
	}
	if strings.Join(got, " ") != want || (l.Stale() != nil) != stale {
		t.Fatalf("the mirror shows %q, and Stale = %v; want %q, and stale = %v", got, l.Stale(), want, stale)
	}
}

func TestLaterLayerOverridesWithoutARequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLayered(t)
		for i, step := range [][2]string{
			{"a.x=1", "a.x=1"}, {"c.x=3", "c.x=3"}, {"b.x=2", "c.x=3"}, {"a.x=4", "c.x=3"}, {"c.x", "b.x=2"}, {"b.x", "a.x=4"}, {"a.x", ""},
		} {
			l.write(step[0], uint64(2+i), 0)
			l.shows(t, step[1], false)
			if last := l.State().LastChange(); last != uint64(2+i) {
				t.Errorf("after %s, LastChange = %d, want %d", step[0], last, 2+i)
			}
		}
		l.write("a.y=1", 20, 2)
		l.shows(t, "", false)
		l.write("b.z=1", 20, 2)
		l.shows(t, "a.y=1 b.z=1", false)
		time.Sleep(time.Minute)
		if n := l.asked.Load(); n > 0 {
			t.Errorf("single writes and a complete batch caused %d requests", n)
		}
	})
}

// TestLayersInheritFormsAndClearMaps checks each step in a running mirror, in a loop over its
// changes, and in a mirror that loads the same keys.
func TestLayersInheritFormsAndClearMaps(t *testing.T) {
	describe := func(events map[string]*fanout.Event) (text string) {
		for _, key := range slices.Sorted(maps.Keys(events)) {
			e := events[key]
			text += strings.TrimRight(fmt.Sprintf(" %s=%s;%v;%v", key, e.Value, e.Type, e.Spelling), ";")
		}
		return strings.TrimSpace(text)
	}
	record := func(events map[string]*fanout.Event, changes iter.Seq[*fanout.Event]) map[string]*fanout.Event {
		for e := range changes {
			if events[e.Key] = e; e.Op != fanout.Put {
				delete(events, e.Key)
			}
		}
		return events
	}
	synctest.Test(t, func(t *testing.T) {
		l, stored, followed := newLayered(t), make(map[string]*fanout.Event), make(map[string]*fanout.Event)
		var mu sync.Mutex
		go func() {
			for changes := range l.Changes(t.Context()) {
				mu.Lock()
				record(followed, slices.Values(changes))
				mu.Unlock()
			}
		}()
		for i, step := range [][2]string{
			{"c.x=8", "x=8"},
			{"a.x=7;string;plain", "x=8;string;plain"},
			{"b.x=7;json", "x=8;json;plain"},
			{`c.x="8"`, `x="8";;plain`}, // as 0.20's typed writers send it
			{"c.x", "x=7;json;plain"},
			{"a.x.host=p;string", "x=7;json;plain x.host=p;string"},
			{"a.x.org=1;;1", "x=7;json;plain x.host=p;string x.org=1;;1"},
			{"b.x=null", "x=null;string;plain x.host=p;string x.org=1;;1"},
			{"b.x=;json", "x=;json;plain x.org=1;;1"},
			{"a.x.port=1;json", "x=;json;plain x.org=1;;1"},
			{"c.x.host=q", "x=;json;plain x.host=q x.org=1;;1"},
			{"c.x={};json", "x={};json;plain x.host=q x.org=1;;1"},
			{"b.x", "x=7;string;plain x.host=q;string x.org=1;;1 x.port=1;json"}, // {} changes no map
			{"c.x.host", "x=7;string;plain x.host=p;string x.org=1;;1 x.port=1;json"},
			{"a.x.port", "x=7;string;plain x.host=p;string x.org=1;;1"},
			{"a.x.host", "x={};json;plain x.org=1;;1"}, // but replaces a value
			{"a.x.org", "x={};json;plain"},
			{"c.x=;blank", "x=7;string;plain"},
			{"b.x=;blank", "x=7;string;plain"},
			{"c.x=8", "x=8;string;plain"},
			{"a.x", "x=8"}, // a blank passes on no type
			{"b.x=null;json", "x=8"},
			{"c.x", "x=null;json"},
			{"b.x=;blank", "x=;json"},
			{"a.x.db.ssl=1", "x.db.ssl=1"},
			{"c.x.db=;blank", "x.db.ssl=1"},
			{"b.x=;json", "x=;json x.db=;json"},
			{"b.x", "x.db.ssl=1"},
			{"a.x.db.ssl", "x.db=;json"},
			{"c.x.db={};json", "x.db={};json"},
			{`b.x.db={"ssl":true}`, `x.db={"ssl":true}`}, // a map in one value
			{"a.x.db=1;string", "x.db={};json"},          // which is now a string
			{`b.x.db={"ssl":true};json`, `x.db={"ssl":true};json`},
			{"b.x.db=[1];json", "x.db={};json"},
		} {
			parts, revision := strings.Split(step[0]+";;", ";"), uint64(2+i)
			e := eventOf(parts[0], revision, 0)
			var err error
			if e.Form, err = form.Parse(strings.Replace(parts[1], "blank", "json", 1), parts[2]); err != nil {
				t.Fatal(err)
			}
			e.SetBlank(parts[1] == "blank")
			record(stored, slices.Values([]*fanout.Event{e}))
			l.commit(e.Key[:1], "", revision, 0, e)
			loaded, err := hooks.MirrorLayers(t.Context(), []string{"a.>", "b.>", "c.>"}, func(ctx context.Context, pattern string) (*fanout.Mirror, error) {
				return fanout.NewMirror(ctx, func(ctx context.Context, w *fanout.MirrorWriter) error {
					for key, e := range stored {
						if key[0] == pattern[0] {
							w.Apply(e)
						}
					}
					w.Commit(revision)
					<-ctx.Done()
					return nil
				})
			})
			if err != nil {
				t.Fatal(err)
			}
			loaded.Close()
			mu.Lock()
			for name, events := range map[string]map[string]*fanout.Event{
				"running": record(map[string]*fanout.Event{}, l.State().All()), "followed": followed,
				"loaded": record(map[string]*fanout.Event{}, loaded.State().All()),
			} {
				if got := describe(events); got != step[1] {
					t.Errorf("after %s, the %s keys are %s; want %s", step[0], name, got, step[1])
				}
			}
			mu.Unlock()
		}
	})
}

func TestDecodeLetsTheLaterLayerWin(t *testing.T) {
	puts := []*fanout.Event{eventOf("a.max_conns=10", 1, 0), eventOf("b.maxConns=50", 2, 0), eventOf("b.zip=8", 3, 0), eventOf("a.zip=7", 4, 0)}
	puts[3].Type = form.String
	var got struct {
		MaxConns int
		Zip      any
	}
	if err := hooks.NewState(4, puts, "a.>", "b.>").Decode("", &got); err != nil || got.MaxConns != 50 || got.Zip != "8" {
		t.Errorf("got %#v, %v", got, err)
	}
}

// TestLayersHoldChangesBehindAnIncompleteBatch: the mirror asks for the rest, is stale if that takes
// long, and does not wait for the layers to stand still.
func TestLayersHoldChangesBehindAnIncompleteBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLayered(t)
		l.write("a.x=1", 5, 2)
		l.write("a.y=1", 6, 0)
		l.write("a.z=1", 9, 2)
		time.Sleep(time.Second)
		l.shows(t, "", false)
		if l.asked.Load() == 0 {
			t.Error("no layer was asked")
		}
		time.Sleep(3 * time.Second)
		l.shows(t, "", true)
		l.commit("b", "", 7, 5, eventOf("b.w=1", 5, 0))
		l.shows(t, "", true)
		l.commit("c", "", 8, 0)
		l.shows(t, "b.w=1 a.x=1 a.y=1", true)
		l.write("c.v=1", 9, 2)
		l.shows(t, "c.v=1 b.w=1 a.x=1 a.y=1 a.z=1", false)
	})
}

func TestLayersAreStaleUntilACatchUpIsShown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLayered(t)
		l.feeds["b"](markStale(errors.New("outage")))
		synctest.Wait()
		l.shows(t, "", true)
		l.commit("b", "", 5, 5, eventOf("b.x=1", 5, 0))
		l.feeds["b"](markStale(nil))
		l.commit("a", "", 5, 0)
		l.shows(t, "", true)
		l.commit("c", "", 5, 0)
		l.shows(t, "b.x=1", false)
	})
}

// TestLayersShowWhatPrecedesACatchUp: a layer that keeps catching up must not hide the earlier results.
func TestLayersShowWhatPrecedesACatchUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLayered(t)
		l.commit("a", "", 5, 5, eventOf("a.x=1", 5, 0))
		l.commit("a", "", 9, 9, eventOf("a.x=2", 9, 0))
		l.commit("b", "", 6, 0)
		l.commit("c", "", 6, 0)
		l.shows(t, "a.x=1", false)
	})
}

// TestLayersRollBackTogether: the store loses a batch, and keeps its cluster ID.
func TestLayersRollBackTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLayered(t)
		l.write("a.x=1", 9, 2)
		l.write("b.y=1", 9, 2)
		l.commit("a", "", 4, 4, eventOf("a.x", 4, 0))
		l.shows(t, "a.x=1 b.y=1", false)
		l.commit("b", "", 4, 4, eventOf("b.y", 4, 0))
		l.commit("c", "", 4, 4)
		l.shows(t, "", false)
		if revision := hooks.Unmerged(l.State()).Revision(); revision != 4 {
			t.Errorf("the cache file would get revision %d, want 4", revision)
		}
	})
}

// TestGuardJudgesAllLayersTogether: another cluster may lack all keys of one layer, but not most of
// the whole, and no state mixes two clusters.
func TestGuardJudgesAllLayersTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLayered(t)
		l.commit("a", "old", 9, 0, eventOf("a.x=1", 9, 0))
		l.commit("b", "old", 10, 0, eventOf("b.y=1", 10, 0))
		l.commit("b", "old", 11, 0, eventOf("b.z=1", 11, 0))
		l.commit("c", "old", 11, 0)

		l.commit("a", "new", 2, 2, eventOf("a.x", 2, 0))
		l.commit("b", "new", 2, 2, eventOf("b.y", 2, 0), eventOf("b.z", 2, 0))
		l.shows(t, "a.x=1 b.y=1 b.z=1", false)
		l.commit("c", "new", 2, 2)
		l.shows(t, "a.x=1 b.y=1 b.z=1", true)
		if !errors.Is(l.Stale(), clusterid.ErrLacksMost) {
			t.Errorf("Stale = %v", l.Stale())
		}
		l.commit("b", "new", 3, 0, eventOf("b.y=2", 3, 2), eventOf("b.z=2", 3, 2))
		l.shows(t, "b.y=2 b.z=2", false)
	})
}

func TestLayersEndWithAnyOfThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bus, err := fanout.NewBus(fanout.BusOptions{})
		if err != nil {
			t.Fatal(err)
		}
		m, err := hooks.MirrorLayers(t.Context(), []string{"a.>", "b.>"}, bus.Mirror)
		if err != nil {
			t.Fatal(err)
		}
		bus.Close()
		synctest.Wait()
		if !errors.Is(m.Err(), fanout.ErrClosed) {
			t.Errorf("Err = %v after the source has closed", m.Err())
		}
	})
}

// TestLayersNeverShowPartOfABatch delivers a random history to each layer at its own pace, as events
// or as a difference. Each state must consist of states that the layers have had, with every batch in
// all of them or in none.
func TestLayersNeverShowPartOfABatch(t *testing.T) {
	for seed := range uint64(300) {
		synctest.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			h, l := randomHistory(r), newLayered(t)
			last := len(h.states) - 1
			for at := [3]int{1, 1, 1}; at != [3]int{last, last, last}; {
				i := r.IntN(3)
				to := min(last, at[i]+1+r.IntN(4))
				events, skipped := h.between(i, at[i], to, r.IntN(3) == 0)
				l.commit(layerNames[i], "", uint64(to), skipped, events...)
				at[i] = to
				if s := l.State(); !h.explains(s) {
					t.Fatalf("seed %d: at %v, the mirror holds %v at revision %d", seed, at, contents(hooks.Unmerged(s)), s.Revision())
				}
			}
			want := make(map[string]string)
			for _, keys := range h.states[last] {
				for key, value := range keys {
					want[key[2:]] = value
				}
			}
			if s := l.State(); !maps.Equal(contents(s), want) || s.Revision() != uint64(last) {
				t.Fatalf("seed %d: the mirror ends with %v at revision %d, want %v at %d", seed, contents(s), s.Revision(), want, last)
			}
		})
	}
}

var layerNames = []string{"a", "b", "c", "outside"}

// layerHistory holds, for each revision, the events and the resulting keys of each layer.
type layerHistory struct {
	events [][3][]*fanout.Event
	states [][3]map[string]string
}

func randomHistory(r *rand.Rand) *layerHistory {
	h := &layerHistory{make([][3][]*fanout.Event, 2), [][3]map[string]string{{}, {{}, {}, {}}}}
	for revision := 2; revision < 16; revision++ {
		var events [3][]*fanout.Event
		state := h.states[revision-1]
		keys := r.Perm(8)[:1+r.IntN(3)]
		for _, key := range keys {
			i := key / 2
			if i == 3 {
				continue
			}
			change := fmt.Sprintf("%s.%d", layerNames[i], key%2)
			state[i] = maps.Clone(state[i])
			if _, exists := state[i][change]; exists && r.IntN(2) == 0 {
				delete(state[i], change)
			} else {
				state[i][change] = fmt.Sprint(revision)
				change += fmt.Sprint("=", revision)
			}
			events[i] = append(events[i], eventOf(change, uint64(revision), uint32(len(keys))))
		}
		h.events, h.states = append(h.events, events), append(h.states, state)
	}
	return h
}

// between returns the changes of a layer after one revision and up to another. A catch-up omits
// those that a later one replaces, and the keys that came and went.
func (h *layerHistory) between(layer, from, to int, catchUp bool) (events []*fanout.Event, skipped uint64) {
	for _, all := range h.events[from+1 : to+1] {
		events = append(events, all[layer]...)
	}
	if !catchUp {
		return events, 0
	}
	latest := make(map[string]*fanout.Event)
	for _, e := range events {
		change := *e
		change.BatchSize, skipped = 0, e.Revision
		if latest[e.Key] = &change; e.Op != fanout.Put && h.states[from][layer][e.Key] == "" {
			delete(latest, e.Key)
		}
	}
	return slices.Collect(maps.Values(latest)), skipped
}

// explains reports whether each layer of s is at some revision, no lower than that of s, such that
// no batch is split.
func (h *layerHistory) explains(s *fanout.State) bool {
	var candidates [3][]int
	for i := range candidates {
		keys := contents(hooks.Unmerged(s))
		maps.DeleteFunc(keys, func(key, _ string) bool { return key[:1] != layerNames[i] })
		for revision := int(s.Revision()); revision < len(h.states); revision++ {
			if maps.Equal(keys, h.states[revision][i]) {
				candidates[i] = append(candidates[i], revision)
			}
		}
	}
	splits := func(at [3]int) bool {
		for revision, events := range h.events {
			shown := make(map[bool]bool)
			for i := range at {
				if len(events[i]) > 0 {
					shown[at[i] >= revision] = true
				}
			}
			if len(shown) > 1 {
				return true
			}
		}
		return false
	}
	for _, a := range candidates[0] {
		for _, b := range candidates[1] {
			if slices.ContainsFunc(candidates[2], func(c int) bool { return !splits([3]int{a, b, c}) }) {
				return true
			}
		}
	}
	return false
}
