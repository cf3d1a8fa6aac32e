package fsm

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// resumable is a machine whose ring holds four events, with a registry for watchers that resume.
type resumable struct {
	*machine
	registry *fanout.Registry
}

func newResumable(t *testing.T) resumable {
	t.Helper()
	ring, err := fanout.NewRing(fanout.RingOptions{Slots: 4})
	if err != nil {
		t.Fatal(err)
	}
	m := &machine{FSM: newFSM(Options{Ring: ring}, limits{4, 4}), ring: ring}
	registry, err := fanout.NewRegistry(fanout.RegistryOptions{})
	if err == nil {
		_, err = fanout.NewDispatcher(ring, registry, fanout.DispatcherOptions{})
	}
	if err != nil {
		t.Fatal(err)
	}
	return resumable{m, registry}
}

func resumableWithHistory(t *testing.T) resumable {
	t.Helper()
	m := newResumable(t)
	m.must(t, Command{Op: CommandInit, Cluster: testCluster, History: HistoryLimits{10, 1 << 30}, Format: LatestFormat})
	return m
}

// crashed returns the machine after a crash that has left only its snapshot.
func (m resumable) crashed(t *testing.T) resumable {
	t.Helper()
	next := newResumable(t)
	if err := restore(next.FSM, snapshotOf(t, m.FSM)); err != nil {
		t.Fatal(err)
	}
	next.last = m.last
	return next
}

// flood overwrites the ring with changes of another prefix.
func (m resumable) flood(t *testing.T) {
	t.Helper()
	for range 8 {
		m.must(t, put("other.k", fmt.Sprint(m.last)))
	}
}

func (m resumable) watchAfter(t *testing.T, after uint64, opts ...fanout.WatchOption) *fanout.Watcher {
	t.Helper()
	w, err := m.registry.Watch(t.Context(), "a.>", append(opts, fanout.FromRevision(after+1))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.Stop)
	return w
}

// wantNext checks the next events of a watcher, each as its op and value.
func wantNext(t *testing.T, w *fanout.Watcher, want ...string) {
	t.Helper()
	for _, text := range want {
		got := "nothing"
		if e, ok := w.TryNext(); ok {
			got = strings.TrimSpace(fmt.Sprintf("%s %s", e.Op, e.Value))
		}
		if got != text {
			t.Fatalf("the watcher received %s, want %s of %q", got, text, want)
		}
	}
}

// waysToResume return the changes after a position, and whether those are claimed to be complete.
var waysToResume = map[string]func(*testing.T, resumable, fanout.Filter, uint64) ([]fanout.Event, bool){
	"Replay": func(t *testing.T, m resumable, filter fanout.Filter, after uint64) (got []fanout.Event, complete bool) {
		err := m.Replay(filter, after, m.last, func() error { return nil }, func(e *fanout.Event) error {
			got = append(got, *e)
			return nil
		})
		if err != nil && !errors.Is(err, ErrGone) {
			t.Fatal(err)
		}
		return got, err == nil
	},
	"FromRevision": func(t *testing.T, m resumable, filter fanout.Filter, after uint64) (got []fanout.Event, complete bool) {
		patterns := strings.Fields(filter.String())
		w, err := m.registry.Watch(t.Context(), patterns[0], fanout.WithPatterns(patterns[1:]...), fanout.FromRevision(after+1))
		if _, compacted := errors.AsType[*fanout.CompactedError](err); compacted {
			return nil, false
		} else if err != nil {
			t.Fatal(err)
		}
		defer w.Stop()
		for e, ok := w.TryNext(); ok; e, ok = w.TryNext() {
			if e.Control() {
				return got, false
			}
			got = append(got, *e)
		}
		return got, true
	},
}

// replayModel knows every event, and what rules out a replay from the history.
type replayModel struct {
	versions int
	log      []fanout.Event    // by revision, then key
	hasTTL   map[string]bool   // by key
	omitted  map[string]uint64 // the last change without a version, by first token
	purged   map[string]uint64 // the last purge, by key
	restored uint64
	start    uint64 // where the history began in its format, or after a restore
}

// record adds the outcome of a command.
func (m *replayModel) record(c Command, r Result, events []*fanout.Event) {
	ttls := make(map[string]bool)
	for _, o := range c.operations() {
		ttls[o.Key] = o.TTL != 0
		if o.Op == CommandRenew && r.Err == nil {
			m.hasTTL[o.Key] = true
		}
		if o.Purge || o.Op == CommandPurgeHistory && r.Err == nil {
			m.purged[o.Key] = r.Revision
		}
	}
	if c.Op == CommandHistory || c.Op == CommandUpgrade {
		m.start = r.Revision
	}
	slices.SortFunc(events, func(a, b *fanout.Event) int { return cmp.Compare(a.Key, b.Key) })
	for _, e := range events {
		if m.hasTTL[e.Key] || ttls[e.Key] || e.Op == fanout.Put && bytes.Equal(e.Value, e.PrevValue) {
			m.omitted[e.Key[:1]] = e.Revision
		}
		m.hasTTL[e.Key] = ttls[e.Key]
		m.log = append(m.log, *e)
	}
}

// changes returns the events that a replay must deliver, and whether the history must have them,
// unless it is off or has evicted them.
func (m *replayModel) changes(filter fanout.Filter, after uint64) (want []fanout.Event, kept bool) {
	kept = after >= m.start
	for _, key := range replayKeys {
		if filter.Match(key) && max(m.omitted[key[:1]], m.purged[key]) > after {
			kept = false
		}
	}
	count := make(map[string]int)
	for _, e := range m.log {
		if e.Revision <= after || !filter.Match(e.Key) {
			continue
		}
		if m.purged[e.Key] >= e.Revision && e.PrevValue != nil {
			e.PrevValue, e.PrevPurged = nil, true
		}
		want = append(want, e)
		// The history also needs the version at the position, and a renewal adds one.
		if count[e.Key]++; count[e.Key] > m.versions-2 {
			kept = false
		}
	}
	return want, kept
}

// checkReplayed compares what a replay has delivered with all the changes.
func checkReplayed(got, want []fanout.Event, complete bool) error {
	got = slices.Clone(got)
	if !slices.IsSortedFunc(got, func(a, b fanout.Event) int { return cmp.Compare(a.Revision, b.Revision) }) {
		return errors.New("the revisions are out of order")
	}
	slices.SortFunc(got, func(a, b fanout.Event) int {
		return cmp.Or(cmp.Compare(a.Revision, b.Revision), cmp.Compare(a.Key, b.Key))
	})
	if len(got) > len(want) || complete && len(got) < len(want) {
		return fmt.Errorf("%d events, want %d", len(got), len(want))
	}
	describe := func(e fanout.Event) string {
		return fmt.Sprintf("%v (nil: %t) at %v in %v; was %q (nil: %t, purged: %t) at revision %d",
			e, e.Value == nil, e.Time, e.Form, e.PrevValue, e.PrevValue == nil, e.PrevPurged, e.PrevRevision)
	}
	for i, e := range got {
		w := want[i]
		if w.PrevValue == nil && !w.PrevPurged && (e.PrevRevision == 0 || w.PrevRevision == 0) {
			w.PrevRevision = e.PrevRevision // either may have forgotten the delete
		}
		if describe(e) != describe(w) {
			return fmt.Errorf("event %d is %s, want %s", i, describe(e), describe(w))
		}
		if i > 0 && e.Revision == got[i-1].Revision && e.BatchSize < 2 {
			return fmt.Errorf("event %d is not marked as part of a batch", i)
		}
	}
	return nil
}

var replayKeys = []string{"a.1", "a.2", "a.x.1", "b.1", "b.2", "c.1", "c.2", "d.1", "d.2", "d.3"}

// randomWrite returns a command. Keys under "c." and "d." rarely have a TTL or repeat their value.
func randomWrite(r *rand.Rand, m *machine) Command {
	key := replayKeys[r.IntN(len(replayKeys))]
	value := fmt.Sprint(m.last)
	n := r.IntN(60)
	if n < 9 && key >= "c" && r.IntN(8) > 0 {
		n = 59
	}
	switch {
	case n < 3:
		return put(key, value).ttl(time.Duration(1+r.IntN(10)) * time.Second)
	case n < 6:
		current, _ := m.Get(key)
		return put(key, cmp.Or(string(current.Value), value))
	case n < 7:
		return Command{Op: CommandRenew, Key: key, TTL: 5 * time.Second}
	case n < 8:
		return purge(key)
	case n < 9:
		return Command{Op: CommandPurgeHistory, Key: key}
	case n < 15:
		return expire()
	case n < 25:
		return del(key)
	case n < 33:
		var batch []Command
		for _, i := range r.Perm(len(replayKeys))[:2+r.IntN(4)] { // some are too large for the ring
			if _, err := m.Get(replayKeys[i]); err == nil && r.IntN(3) == 0 {
				batch = append(batch, del(replayKeys[i]))
			} else {
				batch = append(batch, put(replayKeys[i], value))
			}
		}
		return batchOf(batch...)
	}
	return put(key, value)
}

// TestReplayFromHistoryIsCompleteOrRefused: every way to resume delivers exactly the live events or
// refuses, and does not refuse what the history must have. A replica that crashes now and then
// keeps the same state as one that does not.
func TestReplayFromHistoryIsCompleteOrRefused(t *testing.T) {
	longtest.SkipRace(t, "uses one goroutine")
	patterns := [][]string{{">"}, {"a.>"}, {"a.x.>"}, {"b.*"}, {"c.>"}, {"d.>"}, {"d.1"}, {"*.2"}, {"c.>", "d.2"}}
	var beyondRing, refused int
	for seed := range uint64(24) {
		r := rand.New(rand.NewPCG(seed, 0))
		limits := HistoryLimits{[]int{2, 4, 10}[seed%3], []int64{1 << 30, 6000}[seed/3%2]}
		model := replayModel{versions: limits.Versions, hasTTL: map[string]bool{}, omitted: map[string]uint64{}, purged: map[string]uint64{}}
		m, steady := newResumable(t), newMachine(t, 4)
		do := func(c Command) {
			before := steady.last
			result := steady.do(c)
			m.do(c)
			var events []*fanout.Event
			steady.ring.Between(before, steady.last, func(e *fanout.Event) { events = append(events, e) })
			model.record(c, result, events)
		}
		do(Command{Op: CommandInit, Cluster: testCluster, History: limits, Format: FormFormat})
		backup := m.Backup()
		for step := range 400 {
			switch n := r.IntN(200); {
			case step == 30:
				do(Command{Op: CommandUpgrade, Format: ResumeFormat})
			case n < 10:
				m = m.crashed(t)
			case n < 14:
				backup = m.Backup()
			case n < 15:
				do(Command{Op: CommandHistory})
			case n < 16 || n < 40 && !m.HistoryLimits().Enabled():
				do(Command{Op: CommandHistory, History: limits})
			case n < 17:
				moved := *backup
				if err := moved.MoveTo(testCluster, m.last+3); err != nil {
					t.Fatal(err)
				}
				moved.Upgrade(m.Format())
				var file bytes.Buffer
				_, err := moved.WriteTo(&file)
				if err := errors.Join(err, restore(m.FSM, file.Bytes()), restore(steady.FSM, file.Bytes())); err != nil {
					t.Fatal(err)
				}
				m.last, steady.last = m.Revision(), m.Revision()
				model.restored, model.start = m.last, m.last
				for _, key := range replayKeys {
					e, _ := m.Get(key)
					model.hasTTL[key] = e.Expires != 0
				}
			default:
				c := randomWrite(r, steady)
				if c.NeedsStamp() {
					c = c.when(time.Duration(m.last) * time.Second)
				}
				do(c)
			}
			for range 3 {
				filter, err := fanout.UnionFilter(patterns[r.IntN(len(patterns))]...)
				if err != nil {
					t.Fatal(err)
				}
				after := m.last - r.Uint64N(min(m.last, 40))
				want, kept := model.changes(filter, after)
				timeline, err := m.Timeline(filter)
				kept = kept && err == nil && after >= timeline.Floor && m.Format() >= ResumeFormat
				for way, resume := range waysToResume {
					got, complete := resume(t, m, filter, after)
					err := checkReplayed(got, want, complete)
					switch {
					case complete && after < model.restored:
						err = errors.New("it crossed a restore")
					case kept && !complete:
						err = errors.New("it was refused")
					case !complete:
						refused++
					case len(want) > 0 && !m.ring.Between(want[0].Revision-1, m.last, nil):
						beyondRing++
					}
					if err != nil {
						t.Fatalf("seed %d, step %d: %s of %s after %d: %v", seed, step, way, filter, after, err)
					}
				}
			}
		}
		if !bytes.Equal(snapshotOf(t, m.FSM), snapshotOf(t, steady.FSM)) {
			t.Fatalf("seed %d: the replicas differ", seed)
		}
	}
	if min(beyondRing, refused) < 3000 {
		t.Errorf("%d replays went beyond the ring, and %d were refused; want many of each", beyondRing, refused)
	}
}

// TestOvertakenWatcherContinuesFromHistory: another prefix overwrites the ring while the consumer
// reads, first from the ring and then from the history.
func TestOvertakenWatcherContinuesFromHistory(t *testing.T) {
	m := resumableWithHistory(t)
	w := m.watchAfter(t, m.must(t, put("a.k", "1"))-1)
	wantNext(t, w, "put 1")
	m.must(t, put("a.k", "2"), put("a.k", "3"))
	m.flood(t)
	wantNext(t, w, "put 2")
	m.must(t, del("a.k"))
	m.flood(t)
	wantNext(t, w, "put 3", "delete", "nothing")
}

// TestConflatedReplayFromHistory: the history and the ring together give one change per key.
func TestConflatedReplayFromHistory(t *testing.T) {
	m := resumableWithHistory(t)
	after := m.must(t, put("a.k", "seen"))
	m.must(t, put("a.k", "1"), put("a.k", "2"))
	m = m.crashed(t)
	m.must(t, put("a.k", "3"))
	w := m.watchAfter(t, after, fanout.WithPolicy(fanout.Conflate))
	if e, ok := w.TryNext(); !ok || string(e.Value) != "3" || string(e.PrevValue) != "seen" {
		t.Errorf("the watcher received %#v, want the value 3 after the one that it has seen", e)
	}
	wantNext(t, w, "nothing")
}

// TestPurgeDuringAReplayFromHistory: the copy of the history still has the values.
func TestPurgeDuringAReplayFromHistory(t *testing.T) {
	m := resumableWithHistory(t)
	after := m.last
	m.must(t, put("a.k", "public"), put("a.s", "secret"), put("a.k", "later"))
	m = m.crashed(t)
	every, conflating := m.watchAfter(t, after), m.watchAfter(t, after, fanout.WithPolicy(fanout.Conflate))
	filter, _ := fanout.PatternFilter("a.>")
	err := m.Replay(filter, after, m.last, func() error { return nil }, func(e *fanout.Event) error {
		if e.Key == "a.s" {
			t.Errorf("Replay delivered %v after its purge", e)
		}
		m.do(purge("a.s"))
		return nil
	})
	if !errors.Is(err, ErrGone) {
		t.Errorf("Replay returned %v, want ErrGone", err)
	}
	wantNext(t, every, "put public", "reset", "nothing")
	wantNext(t, conflating, "reset", "nothing")
}

// TestReplayFromHistorySkipsOtherKeys: neither other prefixes nor unchanged keys cost a turn, and a
// long replay pauses.
func TestReplayFromHistorySkipsOtherKeys(t *testing.T) {
	const many = 5 * keysPerTurn
	m := resumableWithHistory(t)
	fill := func(prefix string) {
		for i := range many {
			m.must(t, put(fmt.Sprint(prefix, i), ""))
		}
	}
	fill("a.")
	after := m.last
	m.must(t, put("a.k", "1"), del("a.k"))
	fill("b.")
	if got, pauses, err := m.replayed("a.>", after); len(got) != 2 || pauses != 0 || err != nil {
		t.Errorf("the replay is %v, %v, with %d pauses; want two events and no pause", got, err, pauses)
	}

	if got, pauses, err := m.replayed("b.>", after); len(got) != many || !slices.IsSorted(got) || pauses < many/keysPerTurn || err != nil {
		t.Errorf("the replay has %d events and %d pauses, and returned %v; want %d in order, and a pause per turn", len(got), pauses, err, many)
	}
}

// TestOmittedChangesAreBounded: once too many prefixes have had a key with a TTL, the oldest count
// for all prefixes, and none is forgotten.
func TestOmittedChangesAreBounded(t *testing.T) {
	m := resumableWithHistory(t)
	first := m.last
	for i := range maxFloors + 1 {
		m.must(t, put(fmt.Sprintf("p%d.k", i), "").ttl(time.Hour).when(time.Second))
	}
	recent := m.last - maxFloors/4
	m.must(t, put("a.k", "1"))
	m = m.crashed(t)
	if n := m.store.history.omitted.own.Len(); n > maxFloors {
		t.Errorf("%d prefixes are recorded, want at most %d", n, maxFloors)
	}
	if got, _, err := m.replayed("p0.>", first); !errors.Is(err, ErrGone) {
		t.Errorf("the replay of the oldest prefix is %v, %v; want ErrGone", got, err)
	}
	if got, _, err := m.replayed("a.>", recent); len(got) != 1 || err != nil {
		t.Errorf("the replay of another prefix is %v, %v; want one event", got, err)
	}
}
