package fsm

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/longtest"
)

var errReplyFull = errors.New("the reply is full")

// followLoop catches up like a follow loop, with one replay per reply.
type followLoop struct {
	filter  fanout.Filter
	at      uint64
	changes int
	turns   int // of work that produced no event
}

func loopAt(t *testing.T, after uint64, patterns ...string) *followLoop {
	t.Helper()
	filter, err := fanout.UnionFilter(patterns...)
	if err != nil {
		t.Fatal(err)
	}
	return &followLoop{filter: filter, at: after}
}

// reply reads whole revisions until it has 500 changes.
func (l *followLoop) reply(m resumable) error {
	n, pause := 0, func() error { l.turns++; return nil }
	err := m.Replay(l.filter, l.at, m.last, pause, func(e *fanout.Event) error {
		switch {
		case e.Revision < l.at || !l.filter.Match(e.Key):
			return fmt.Errorf("%s got %v at revision %d", l.filter, e, l.at)
		case n >= 500 && e.Revision > l.at:
			return errReplyFull
		}
		l.at, l.changes, n = e.Revision, l.changes+1, n+1
		return nil
	})
	if err == nil {
		l.at = m.last
	} else if err != errReplyFull {
		return err
	}
	return nil
}

// catchUpAll lets the loops take turns while another key changes, and returns their work.
func catchUpAll(t *testing.T, m resumable, loops ...*followLoop) (turns int) {
	t.Helper()
	for end := m.last; slices.ContainsFunc(loops, func(l *followLoop) bool { return l.at < end }); {
		for _, l := range loops {
			if err := l.reply(m); err != nil {
				t.Fatal(err)
			}
			if c := &m.indexes; c.changes > c.room {
				t.Fatalf("the indexes hold %d changes, want at most %d", c.changes, c.room)
			}
		}
		m.flood(t)
	}
	for _, l := range loops {
		turns += l.turns
	}
	return turns
}

const keysPerBatch = 100

// create puts keys under ten prefixes "a.0." to "a.9.", in an order that is unrelated to their names.
func (m resumable) create(t *testing.T, keys int) {
	t.Helper()
	for range keys / keysPerBatch {
		var batch []Command
		for i := range keysPerBatch {
			batch = append(batch, put(fmt.Sprintf("a.%d.%x", i%10, rand.Uint64()), ""))
		}
		m.must(t, batchOf(batch...))
	}
}

// TestCatchUpFromHistoryIsLinear: however many replies and loops there are, the history is searched
// only a few times. A turn searches keysPerTurn keys.
func TestCatchUpFromHistoryIsLinear(t *testing.T) {
	longtest.SkipRace(t, "uses one goroutine")
	const keys, fleet = 40_000, 10
	m := resumableWithHistory(t)
	start := m.last
	m.create(t, keys)
	for _, c := range []struct {
		name   string
		loop   func(i int) (l *followLoop, changes int)
		passes int
	}{
		{"alike", func(int) (*followLoop, int) { return loopAt(t, start, "a.>"), keys }, 1},
		{"different prefixes", func(i int) (*followLoop, int) { return loopAt(t, start, fmt.Sprintf("a.%d.>", i)), keys / 10 }, 1},
		{"different positions", func(i int) (*followLoop, int) {
			skipped := i * 7 % fleet * 30
			return loopAt(t, start+uint64(skipped), "a.>"), keys - skipped*keysPerBatch
		}, 1},
		// Two fit, the third does not, and then all others share the fallback.
		{"overlapping patterns", func(i int) (*followLoop, int) { return loopAt(t, start, "a.>", fmt.Sprintf("own.%d", i)), keys }, 4},
	} {
		m.indexes.clear()
		loops, want := make([]*followLoop, fleet), make([]int, fleet)
		for i := range loops {
			loops[i], want[i] = c.loop(i)
		}
		if turns, limit := catchUpAll(t, m, loops...), c.passes*(keys/keysPerTurn+fleet); turns > limit {
			t.Errorf("%s: the loops took %d turns, want at most %d", c.name, turns, limit)
		}
		for i, l := range loops {
			if l.changes != want[i] {
				t.Errorf("%s: loop %d got %d changes, want %d", c.name, i, l.changes, want[i])
			}
		}
	}
}

// TestFallbackIsCompleteOrRefused: it has the keys of all readers, but only their own decide.
func TestFallbackIsCompleteOrRefused(t *testing.T) {
	m := resumableWithHistory(t)
	start := m.last
	m.create(t, 1000)
	m.must(t, put("lock.k", "").ttl(time.Hour).when(time.Second))
	for i := range 20 {
		m.must(t, put("hot.k", fmt.Sprint(i)))
	}
	m.flood(t)
	m.must(t, put("lock.late", ""))
	q := replayQuery{filter: loopAt(t, start, "a.>").filter, after: start}
	if _, err := m.startIndex(q, filterID{}, loopAt(t, start, ">").filter); err != nil {
		t.Fatal(err)
	}
	for pattern, want := range map[string]int{"a.3.>": 100, "lock.late": 1} {
		if got, _, err := m.replayed(pattern, start); len(got) != want || err != nil {
			t.Errorf("the replay of %s has %d events and returned %v, want %d", pattern, len(got), err, want)
		}
	}
	for _, pattern := range []string{"lock.>", "hot.>"} {
		if got, _, err := m.replayed(pattern, start); got != nil || !errors.Is(err, ErrGone) {
			t.Errorf("the replay of %s is %v, %v; want ErrGone", pattern, got, err)
		}
	}
}

// TestAbandonedSearchIsContinued: a client whose requests time out still gets further each time.
func TestAbandonedSearchIsContinued(t *testing.T) {
	const keys = 5 * keysPerTurn
	m := resumableWithHistory(t)
	l := loopAt(t, m.last, "a.>")
	m.create(t, keys)
	giveUp := func() error { return errors.New("the client has left") }
	for range keys/keysPerTurn + 1 {
		if m.Replay(l.filter, l.at, m.last, giveUp, func(*fanout.Event) error { return errReplyFull }) == errReplyFull {
			return
		}
	}
	t.Error("no request got an event")
}

// TestPanicLeavesNoIncompleteIndex: the node survives a reader's panic, and its client then retries.
func TestPanicLeavesNoIncompleteIndex(t *testing.T) {
	m := resumableWithHistory(t)
	start := m.last
	for _, key := range []string{"a.1", "a.2", "a.2", "a.3"} {
		m.must(t, put(key, fmt.Sprint(m.last)))
	}
	m.flood(t)
	versions := m.store.history.trails.Get("a.2").versions
	intact := versions[0]
	func() {
		defer func() {
			if recover() == nil {
				t.Fatal("the replay did not panic")
			}
		}()
		versions[0] = nil
		m.replayed("a.>", start)
	}()
	versions[0] = intact
	if got, _, err := m.replayed("a.>", start); len(got) != 4 || err != nil {
		t.Errorf("the next replay is %v, %v; want 4 changes", got, err)
	}
}

// TestLargeRevisionIsRebuiltOnce: a loop reads it again for each reply that holds a part of it.
func TestLargeRevisionIsRebuiltOnce(t *testing.T) {
	m := resumableWithHistory(t)
	l := loopAt(t, m.last, "a.>")
	var batch []Command
	for i := range 2 * pieceChanges {
		batch = append(batch, put(fmt.Sprint("a.", i), ""))
	}
	m.must(t, batchOf(batch...))
	if allocs := testing.AllocsPerRun(50, func() { m.replayed("a.>", l.at) }); allocs > pieceChanges {
		t.Errorf("each replay of %d changes allocates %v times", len(batch), allocs)
	}
}

// TestPurgeBetweenTwoReplies: the index still has the value.
func TestPurgeBetweenTwoReplies(t *testing.T) {
	m := resumableWithHistory(t)
	l := loopAt(t, m.last, "a.>")
	m.create(t, 1000)
	m.must(t, put("a.s", "secret"))
	m.flood(t)
	if err := l.reply(m); err != nil {
		t.Fatal(err)
	}
	m.must(t, purge("a.s"))
	if got, _, err := m.replayed("a.>", l.at); len(got) > 1000-l.changes || !errors.Is(err, ErrGone) {
		t.Errorf("after %d of 1,000 other changes, the replay has %d and returned %v; want ErrGone before the secret", l.changes, len(got), err)
	}
}

// TestLongResumeFromHistory: watchers get all pieces, also if their index is dropped in between.
func TestLongResumeFromHistory(t *testing.T) {
	const keys = 3000
	m := resumableWithHistory(t)
	after := m.last
	m.create(t, keys)
	m = m.crashed(t)
	for _, w := range []*fanout.Watcher{m.watchAfter(t, after), m.watchAfter(t, after, fanout.WithPolicy(fanout.Conflate))} {
		m.indexes.clear()
		seen := make(map[string]bool)
		for e, ok := w.TryNext(); ok; e, ok = w.TryNext() {
			if seen[e.Key] || !strings.HasPrefix(e.Key, "a.") {
				t.Fatalf("after %d changes, the watcher received %v", len(seen), e)
			}
			seen[e.Key] = true
		}
		if len(seen) != keys {
			t.Errorf("the watcher received %d changes, want %d", len(seen), keys)
		}
	}
}

// TestIndexesAreDropped: each keeps old values in memory.
func TestIndexesAreDropped(t *testing.T) {
	for cause, happen := range map[string]func(*testing.T, resumable, func()){
		"no reader": func(*testing.T, resumable, func()) { time.Sleep(indexPeriod) },
		"replaced values": func(t *testing.T, m resumable, read func()) {
			m.replaced.Add(indexHeldBytes + 1)
			read()
			time.Sleep(indexPeriod)
		},
		"restore": func(t *testing.T, m resumable, _ func()) {
			if err := restore(m.FSM, snapshotOf(t, m.FSM)); err != nil {
				t.Fatal(err)
			}
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := resumableWithHistory(t)
			q := replayQuery{filter: loopAt(t, m.last, "a.>").filter, after: m.last}
			m.create(t, 1000)
			read := func() { m.replayed("a.>", q.after) }
			for range 3 {
				read()
				time.Sleep(indexPeriod)
				synctest.Wait()
				if !m.indexes.covers(q) {
					t.Fatal("an index in use was dropped")
				}
			}
			happen(t, m, read)
			synctest.Wait()
			if m.indexes.covers(q) || m.indexes.changes != 0 {
				t.Errorf("%s: the index is kept, or its %d changes still count", cause, m.indexes.changes)
			}
		})
	}
}

// TestCatchUpFromTheRingIsLinear: a reply reads only its part of the ring, and copies no state. Among
// the changes of other keys, a quiet pattern reads nothing; see TestReplayPausesOrSkipsAmongOtherKeys.
func TestCatchUpFromTheRingIsLinear(t *testing.T) {
	const events = 8 * replayStride
	m := resumable{machine: machineWithRing(t, 2*events, 8)}
	dense, sparse := loopAt(t, m.last, ">"), loopAt(t, m.last, "a.>")
	for i := range events {
		m.must(t, put(fmt.Sprint([]string{"a.", "b."}[min(i%16, 1)], i), ""))
	}
	if allocs := testing.AllocsPerRun(1, func() { dense.reply(m) }); allocs > 20 {
		t.Errorf("a reply far back in the ring allocates %v times", allocs)
	}
	if turns := catchUpAll(t, m, dense, sparse); turns > events/replayStride {
		t.Errorf("the loops took %d turns, want at most %d", turns, events/replayStride)
	}
}
