package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"unsafe"

	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/testing/longtest"
)

func (c Command) as(t form.Type, s form.Spelling) Command {
	c.Form = form.Form{Type: t, Spelling: s}
	return c
}

func (c Command) saying(message string) Command {
	c.Author.Message = message
	return c
}

func purgeHistory(key string) Command { return Command{Op: CommandPurgeHistory, Key: key} }

func TestPutKeepsTheFormThatItDoesNotSet(t *testing.T) {
	m, dotted := withHistory(t, 20, 1<<20), form.InnerDot(1)
	for _, step := range []struct {
		command Command
		want    form.Form
	}{
		{put("a.b", "1").as(form.String, dotted), form.Form{Type: form.String, Spelling: dotted}},
		{put("a.b", "2"), form.Form{Type: form.String, Spelling: dotted}},
		{put("a.b", "2").as(form.JSON, 0), form.Form{Type: form.JSON, Spelling: dotted}},
		{batchOf(put("a.b", `"3"`)), form.Form{Spelling: dotted}},
		{put("a.b", `"4"`).as(form.String, form.NoSpelling), form.Form{Type: form.String}},
		{put("a.b", `"`), form.Form{Type: form.String}},
		{put("a.b", "5").as(form.None, 0), form.Form{}},
		{put("a.b", "6").as(form.Bare, form.Variable), form.Form{Type: form.Bare, Spelling: form.Variable}},
	} {
		revision := m.must(t, step.command)
		if events := m.events(); events[len(events)-1].Form != step.want {
			t.Errorf("the event of %+v has the form %+v, want %+v", step.command, events[len(events)-1].Form, step.want)
		}
		m.must(t, put("other", ""))
		for _, replica := range []*machine{m, m.reloaded(t)} {
			versions, err := replica.History("a.b")
			if err != nil || versions[0].Revision != revision || versions[0].Form != step.want {
				t.Fatalf("after %+v, the history is %+v, %v; want a new version with the form %+v", step.command, versions, err, step.want)
			}
		}
	}
	m.must(t, del("a.b"), put("a.b", "7"))
	if e, _ := m.Get("a.b"); e.Form() != (form.Form{}) {
		t.Errorf("a new key has the form %+v of the deleted one", e.Form())
	}
}

// TestFormTakesNoRoomInAnEntry: 96 bytes is a size class of the allocator, and the next is 112.
func TestFormTakesNoRoomInAnEntry(t *testing.T) {
	if size := unsafe.Sizeof(Entry{}); size > 96 {
		t.Errorf("an entry takes %d bytes, want at most 96", size)
	}
}

// Labels of its own would take a ranked key far beyond the overhead that the quota counts.
func TestRankedKeysShareTheirLabels(t *testing.T) {
	m := withHistory(t, 3, 1<<20)
	ranked := func(key string, rank form.Place) Command {
		c := put(key, "1").as(form.JSON, 0)
		c.SetPlace(rank)
		return c
	}
	m.must(t, batchOf(ranked("a", 1), ranked("b", 2), ranked("c", 3)))
	m.must(t, put("a", "1"), put("b", "1"), put("b", "2")) // a repeated put has an origin
	for _, replica := range []*machine{m, m.reloaded(t)} {
		first, _ := replica.Get("a")
		for key, rank := range map[string]form.Place{"a": 1, "b": 2, "c": 3} {
			if e, _ := replica.Get(key); e.labels != first.labels {
				t.Errorf("%s has labels of its own: %+v", key, e.labels.values())
			}
			versions, err := replica.History(key)
			if err != nil || slices.ContainsFunc(versions, func(v Version) bool { return v.Form != ranked(key, rank).Form }) {
				t.Errorf("the history of %s is %+v, %v; want the rank %d in each version", key, versions, err, rank)
			}
		}
	}
}

// TestQuotaCoversRankedKeys measures short keys with one earlier version, for which the count leaves
// the least room. It is not parallel, because it reads the size of the heap.
func TestQuotaCoversRankedKeys(t *testing.T) {
	longtest.SkipRace(t, "uses one goroutine")
	heap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC() // empties the pools
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	wantCovered := func(what string, build func() *FSM) *FSM {
		before := heap()
		f := build()
		if percent := (heap() - before) * 100 / f.Size(); percent > 105 {
			t.Errorf("%s take %d%% of their count", what, percent)
		} else {
			t.Logf("%s take %d%% of their count", what, percent)
		}
		return f
	}
	for name, c := range map[string]struct {
		key   string
		shift int
	}{
		"ranks that stay":    {"p%d.setting%04d", 0},
		"ranks that move":    {"p%d.setting%04d", 1},
		"names out of order": {"p%d.setting%d", 0},
	} {
		written := wantCovered("written keys with "+name, func() *FSM {
			m := &machine{FSM: New(Options{})} // without a ring
			m.must(t, Command{Op: CommandInit, Cluster: Cluster{ID: "c", MaxValueBytes: 1 << 20}, Format: LatestFormat, History: HistoryLimits{Versions: 10, MaxBytes: 64 << 20}})
			for version := range 2 {
				for file := range 6 {
					batch := make([]Command, 4000)
					for i := range batch {
						batch[i] = put(fmt.Sprintf(c.key, file, i), fmt.Sprint(version)).as(form.JSON, 0)
						batch[i].SetPlace(form.Place(1 + 2*i + c.shift*version))
					}
					if err := m.do(batchOf(batch...)).Err; err != nil {
						t.Fatal(err)
					}
				}
			}
			return m.FSM
		})
		snapshot := snapshotOf(t, written)
		wantCovered("loaded keys with "+name, func() *FSM {
			f := New(Options{})
			if err := restore(f, snapshot); err != nil {
				t.Fatal(err)
			}
			return f
		})
		runtime.KeepAlive(written)
		runtime.KeepAlive(snapshot)
	}
}

func TestSnapshotHoldsAMessageOnce(t *testing.T) {
	m := withHistory(t, 3, 1<<20)
	m.must(t, batchOf(put("a", "1"), put("b", "1"), put("c", "1")).saying("first deploy"))
	m.must(t, put("a", "1").saying("no change"), batchOf(put("b", "2"), del("c")).by("ann").saying("second deploy"))
	snapshot := snapshotOf(t, m.FSM)
	for _, message := range []string{"first deploy", "second deploy"} {
		if n := bytes.Count(snapshot, []byte(message)); n != 1 {
			t.Errorf("the snapshot holds %q %d times", message, n)
		}
	}
	for key, want := range map[string]string{"a": "[first deploy]", "b": "[second deploy first deploy]", "c": "[second deploy first deploy]"} {
		versions, err := m.reloaded(t).History(key)
		var messages []string
		for _, v := range versions {
			messages = append(messages, v.Author.Message)
		}
		if got := fmt.Sprint(messages); got != want {
			t.Errorf("the messages of %s are %s, %v; want %s", key, got, err, want)
		}
	}
	for _, bad := range []string{strings.Repeat("x", 257), "two\nlines", "\x1b[2J", "\xff"} {
		if err := put("a", "").saying(bad).Check(testCluster); !errors.Is(err, ErrBadAuthor) {
			t.Errorf("the message %q returned %v, want ErrBadAuthor", bad, err)
		}
	}
}

func TestFormat6KeepsItsRules(t *testing.T) {
	m := newMachine(t, 64)
	m.must(t, Command{Op: CommandInit, Cluster: testCluster, Format: WindowFormat}, put("old", "").keepingTTL())
	for _, c := range []Command{put("k", "").as(form.String, 0), batchOf(put("k", "").as(0, form.Plain)), put("k", "").saying("why"), purgeHistory("old")} {
		if err := m.do(c).Err; !errors.Is(err, ErrOldFormat) {
			t.Errorf("%+v returned %v, want ErrOldFormat", c, err)
		}
	}
	m.must(t, Command{Op: CommandUpgrade, Format: FormFormat}, put("new", "").keepingTTL().at(0))
	if err := m.do(put("expired", "").keepingTTL()).Err; !errors.Is(err, ErrNotFound) {
		t.Errorf("keeping the TTL of a missing key returned %v, want ErrNotFound", err)
	}
}

func TestPurgeHistoryKeepsTheKey(t *testing.T) {
	m := withHistory(t, 5, 1<<20)
	first := m.must(t, put("a", "secret-1"))
	second := m.must(t, put("a", "secret-2").by("ann"))
	sealed := m.must(t, put("a", "sealed"))
	m.must(t, purgeHistory("a"))
	if events := m.events(); len(events) != 3 {
		t.Errorf("the events are %v, want none for the purge", events)
	}
	if got, _, err := m.replayed("a", first-1); got != nil || !errors.Is(err, ErrGone) {
		t.Errorf("a replay of the purged values is %v, %v; want ErrGone", got, err)
	}
	if bytes.Contains(snapshotOf(t, m.FSM), []byte("secret")) {
		t.Error("the snapshot holds a purged value")
	}
	for _, replica := range []*machine{m, m.reloaded(t)} {
		wantHistory(t, replica.FSM, "a", fmt.Sprintf("%d:put:sealed %d:purged::ann", sealed, second))
		wantGone(t, replica.FSM, "a", first, "purged")
		wantGone(t, replica.FSM, "a", second, "purged")
	}
	if err := m.do(purgeHistory("missing")).Err; !errors.Is(err, ErrNotFound) {
		t.Errorf("the purge of a missing key returned %v, want ErrNotFound", err)
	}
}

// TestLabelsAndPurgesSurviveSnapshots: a replica that reloads after every command, under a budget
// that keeps evicting, has the same state as one that never does.
func TestLabelsAndPurgesSurviveSnapshots(t *testing.T) {
	longtest.SkipRace(t, "uses one goroutine")
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		steady, reloading := withHistory(rt, 4, 1500), withHistory(rt, 4, 1500)
		for i := range 30 {
			key := rapid.SampledFrom([]string{"a.x", "a.y", "b.x"}).Draw(rt, "key")
			typ := rapid.SampledFrom([]form.Type{0, form.String, form.None}).Draw(rt, "type")
			write := put(key, fmt.Sprint(i%2)).as(typ, 0)
			c := rapid.SampledFrom([]Command{write, write, write, write.ttl(MaxTTL).when(1), del(key), purge(key), purgeHistory(key)}).Draw(rt, "command")
			c = c.saying(rapid.SampledFrom([]string{"", "one", "two"}).Draw(rt, "message"))
			steady.do(c)
			reloading.do(c)
			reloading = reloading.reloaded(rt)
			if !bytes.Equal(snapshotOf(rt, steady.FSM), snapshotOf(rt, reloading.FSM)) {
				rt.Fatalf("the replicas differ after %+v", c)
			}
		}
	})
}
