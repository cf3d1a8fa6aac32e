package nats

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats/internal/catchup"
)

// TestNextEventRevealsLoss: revision 12 is lost, and no later event changes its key. One reply
// repairs that, although events keep arriving.
func TestNextEventRevealsLoss(t *testing.T) {
	for name, c := range map[string]struct {
		kind  kindOfWatch
		after string
	}{
		"watch":  {plainKind, "app.b@12 app.c@14 app.d@15"},
		"replay": {replayKind, "app.b@12 app.c@14 app.d@15"},
		"mirror": {mirrorKind, "app.b app.c@14 app.d@15"},
	} {
		t.Run(name, func(t *testing.T) {
			w := c.kind.synced(t, "app.>")
			w.arrive(fanout.Event{Key: "app.a", Revision: 11}, "10 3")
			w.arrive(fanout.Event{Key: "app.c", Revision: 14}, "13 12")
			wantUpdates(t, w, "app.a@11", catchup.EventMissing)
			reply := w.ask("c", 14)
			w.arrive(fanout.Event{Key: "app.d", Revision: 15}, "14 14")
			reply.answer(14, putAt("app.b", 12), putAt("app.c", 14))
			wantUpdates(t, w, c.after, catchup.NoReason)
			if w.stats.Losses != 1 || w.Position() != "15-c" {
				t.Errorf("the watch counted %d losses, and is at %s; want 1 and 15-c", w.stats.Losses, w.Position())
			}
		})
	}
}

// TestWhichLinksProve: a watch at revision 10 delivers a.b.c.d.e.f@20 only if a link that covers its
// whole pattern is at most 10.
func TestWhichLinksProve(t *testing.T) {
	for _, c := range []struct {
		pattern, links string
		resync         catchup.Reason
	}{
		{">", "10 10 10 10 10", catchup.NoReason},
		{">", "19 10 10 10 10; 10", catchup.EventMissing},
		{"a.b.c.d.>", "19 19 19 19 10", catchup.NoReason},
		{"a.>", "", catchup.EventMissing},
		{"a.b.c.d.e.f", "19 19 19 19 19", catchup.NoReason}, // the event is the whole state
		{"a.b.c.d.e.f", "", catchup.EventMissing},
		{"a.b.c.d.e.>", "19 19 19 19 10", catchup.NoReason},
		{"a.b.c.d.e.>", "19 19 19 19 19; 10", catchup.OtherKeysChanged},
		{"a.*.c.>", "19 10 10 10 10", catchup.NoReason},
		{"a.*.c.>", "19 19 10 10 10; 10", catchup.OtherKeysChanged},
		{"a.*.c.d.e.*", "19 19 10 10 10; 10", catchup.OtherKeysChanged},
		{"a.b.c.d.e.>", "19 19 19 19 19; 19;19 19 19 19 10", catchup.NoReason},
		{"a.b.c.d.e.>", "19 19 19 19 19; 19;10 19 19 19 19", catchup.OtherKeysChanged},
		{"a.b.c.d.e.*", "19 19 19 19 19; 19;10 19 19 19 19", catchup.NoReason},
		{"a.*.c.>", "19 19 19 19 19; 19;19 19 10 19 19", catchup.NoReason},
		{"a.*.c.>", "19 19 10 10 10; 10;10 10 19 10 10", catchup.OtherKeysChanged},
		{"a.*.c.d.e.f", "19 19 10 10 10; 10", catchup.NoReason},
		{"a.*.c.d.e.f", "19 10 10 10 10; 19", catchup.NoReason},
		{"a.*.c.d.e.f", "19 19 10 10 10; 19", catchup.OtherKeysChanged},
		{"*.b.c.d.e.f", "19 10 10 10 10", catchup.OtherKeysChanged}, // no link for the ending
	} {
		t.Run(c.pattern+" "+c.links, func(t *testing.T) {
			w := mirrorKind.synced(t, c.pattern)
			w.arrive(fanout.Event{Key: "a.b.c.d.e.f", Revision: 20}, c.links)
			wantUpdates(t, w, when(c.resync == catchup.NoReason, "a.b.c.d.e.f@20"), c.resync)
		})
	}
}

// TestEventOfAnotherClusterProvesNothing: on external NATS, the connection outlasts a cluster, and
// the first beacon of a rebuilt one can be lost or late. An event of the known cluster needs no
// beacon.
func TestEventOfAnotherClusterProvesNothing(t *testing.T) {
	own, other := protocol.Epoch("c"), protocol.Epoch("d")
	for name, kind := range map[string]kindOfWatch{"watch": plainKind, "mirror": mirrorKind, "replay": replayKind} {
		t.Run(name, func(t *testing.T) {
			w := kind.start(t, "a.>")
			reply := w.ask("", 10) // nothing is known of the cluster while the first event arrives
			w.arrive(fanout.Event{Key: "a.early", Revision: 11}, "10 10;"+other+" 0")
			w.beginReply(reply.task, 10, "c", "")
			reply.answer(10)
			w.leaderSilent("no beacon")
			w.arrive(fanout.Event{Key: "a.new", Revision: 15}, "10 10;"+other+" 0")
			w.sub.feed.receiveBundle(bundleOf("_watch_bundles.a."+other, "10", "", fanout.Event{Key: "a.bundled", Revision: 16}))
			w.arrive(fanout.Event{Key: "a.old", Revision: 11}, "10 10;"+own+" 0")
			w.sub.feed.receiveBundle(bundleOf("_watch_bundles.a."+own, "11", "", fanout.Event{Key: "a.older", Revision: 12}))
			wantUpdates(t, w, "synced stale a.old@11 a.older@12", catchup.NoReason)
		})
	}
}

// TestKeepKeysShowsNothingOfARefusedCluster: the consumer has the keys of one cluster or the other.
func TestKeepKeysShowsNothingOfARefusedCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := kindOfWatch{WatchOptions{KeepKeys: true}, plainKind.spec}.start(t, ">")
		w.reply(10, putAt("a", 1), putAt("b", 2), putAt("c", 3))
		wantUpdates(t, w, "a b c@10 synced", catchup.NoReason)
		w.storeReplaced("c", "d")
		w.ask("d", 5).answer(5, putAt("x", 5))
		w.arrive(fanout.Event{Key: "a", Revision: 6}, "5")
		wantUpdates(t, w, "stale", catchup.NoReason)
		if w.Position() != "10-c" {
			t.Errorf("the position is %s, want 10-c", w.Position())
		}

		w.hear(t, protocol.Beacon{Cluster: "d", Published: 6})
		time.Sleep(2 * verifyDelay)
		w.hear(t, protocol.Beacon{Cluster: "d", Published: 6, Age: uint64(2 * verifyDelay.Milliseconds())})
		for range 2 { // a probe, and then the list that counts
			w.ask("d", 6).answer(6, putAt("a", 6), putAt("x", 5))
		}
		if got := strings.Join(w.taken(), ", "); got != "a, x, delete b, delete c, fresh" && got != "a, x, delete c, delete b, fresh" {
			t.Errorf("once the cluster has enough keys, the watch returns %s; want its whole state", got)
		}
	})
}

// TestSummariesSpareVerifications checks which beacons take a watch of app.> from revision 10 to 20
// without a request, and what it requests otherwise.
func TestSummariesSpareVerifications(t *testing.T) {
	type beacons = []protocol.Beacon
	for _, c := range []struct {
		name             string
		beacons          beacons
		request, current bool
	}{
		{name: "other keys changed", beacons: beacons{summarized(10, 15, "x"), summarized(15, 20, "y.z")}},
		{name: "the watch started between two beacons", beacons: beacons{summarized(5, 20, "x")}},
		{name: "its key changed before the list", beacons: beacons{summarized(5, 10, "app.k"), summarized(10, 20, "x")}},
		{name: "a slow beacon overlaps ordinary ones", beacons: beacons{summarized(10, 15, "x"), summarized(2, 20, "x")}},
		{name: "its key changed", beacons: beacons{summarized(10, 15, "app.k"), summarized(15, 20, "x")}, request: true},
		{name: "its key changed last", beacons: beacons{summarized(10, 15, "x"), summarized(15, 20, "app.k")}, request: true},
		{name: "the first summary is missing", beacons: beacons{summarized(11, 20, "x")}, request: true},
		{name: "one in between is missing", beacons: beacons{summarized(10, 14, "x"), summarized(15, 20, "x")}, request: true},
		{name: "the last one is missing", beacons: beacons{summarized(10, 19, "x"), {Published: 20}}, request: true},
		{name: "there is a new leader", beacons: beacons{{Published: 10}, {Term: 2, Seq: 1, Published: 10}, summarized(10, 20)}, request: true, current: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := mirrorKind.synced(t, "app.>")
				for _, b := range c.beacons {
					w.hear(t, b)
				}
				time.Sleep(2 * verifyDelay)
				w.hear(t, protocol.Beacon{Published: 20})
				task, due := w.beginResync(false)
				if due != c.request || due == (w.through == 20) {
					t.Fatalf("a request is due: %v, at revision %d; want %v, and 20 only without one", due, w.through, c.request)
				}
				group := catchup.Group{Members: []catchup.Member{&member{w: w, task: task}}}
				if got := group.MinRevision(); due && (!task.Probe || (got == 0) != c.current) {
					t.Errorf("the request is a probe: %v, for revision %d; want true, and 0 only after a new leader", task.Probe, got)
				}
			})
		})
	}
}

// beats lets a beacon arrive each second for a number of seconds, with the checks in between. Its
// summary says that app.k has changed. beats returns the times of the resyncs that became due.
func beats(t *testing.T, w *Watch, seconds int, before func(published uint64), asked func()) (at []time.Duration) {
	began := time.Now()
	for second := range uint64(seconds) {
		before(11 + second)
		w.hear(t, summarized(10+second, 11+second, "app.k"))
		for range 10 {
			time.Sleep(protocol.BeaconPeriod / 10)
			if w.check(); w.resync.Kind() != catchup.FetchNothing {
				at = append(at, time.Since(began))
				asked()
			}
		}
	}
	return at
}

// TestLostLastEventIsFound: within 5 s of the write, which is up to a second before the beacon. The
// doubt alone does not make the watch stale.
func TestLostLastEventIsFound(t *testing.T) {
	for _, kind := range []kindOfWatch{plainKind, mirrorKind} {
		synctest.Test(t, func(t *testing.T) {
			w := kind.synced(t, "app.>")
			at := beats(t, w, 4, func(uint64) {}, func() {
				w.reply(14, putAt("app.k", 14))
				wantUpdates(t, w, "", catchup.ChangeMissing)
				w.reply(14, putAt("app.k", 14))
			})
			if wantUpdates(t, w, "app.k@14", catchup.NoReason); len(at) != 1 || at[0] > 4*time.Second {
				t.Errorf("the watch asked at %v, want once within 4s", at)
			}
		})
	}
}

// TestVerificationsAreRare: a watch whose siblings keep changing asks at most once in 4 s, and one
// whose events arrive never does, even if they are handled after the beacons that cover them.
func TestVerificationsAreRare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, published := mirrorKind.synced(t, "app.*.addr"), uint64(0)
		at := beats(t, w, 20, func(p uint64) { published = p }, func() { w.reply(published) })
		if len(at) != 5 || at[4]-at[0] < 16*time.Second {
			t.Errorf("while other keys change, the watch asked at %v; want every 4s", at)
		}
		wantUpdates(t, w, "", catchup.NoReason)

		w = mirrorKind.synced(t, "app.>")
		late := func(published uint64) {
			w.arrive(fanout.Event{Key: "app.k", Revision: published - 1}, fmt.Sprint(published-2, " ", published-2))
		}
		beats(t, w, 20, late, func() { t.Fatal("the watch asks, although its events arrive") })
	})
}

// TestNoVerificationBehindABurst: a beacon has raised a doubt just before a burst fills the link.
func TestNoVerificationBehindABurst(t *testing.T) {
	for burst, second := range map[string]func(*Watch, uint32){
		"delays the beacons": func(*Watch, uint32) {},
		"is a batch that arrives between them": func(w *Watch, i uint32) {
			w.arrive(fanout.Event{Key: fmt.Sprint("app.", i), Revision: 20, Batch: i, BatchSize: 100}, "10 10")
			w.hear(t, protocol.Beacon{Published: 19})
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := mirrorKind.synced(t, "app.>")
			w.hear(t, protocol.Beacon{Published: 19})
			for i := range uint32(10) {
				time.Sleep(time.Second)
				second(w, i)
				if w.check(); w.resync.Kind() != catchup.FetchNothing {
					t.Fatalf("the watch verifies during a burst that %s", burst)
				}
			}
			time.Sleep(2 * verifyDelay)
			if w.hear(t, protocol.Beacon{Published: 20}); w.resync.Kind() != catchup.FetchProof {
				t.Errorf("the watch does not verify after a burst that %s, although it lacks a change", burst)
			}
		})
	}
}

// TestVerificationSkipsNoValue: its reply overtakes two events of one key.
func TestVerificationSkipsNoValue(t *testing.T) {
	w := plainKind.synced(t, "app.>")
	w.resync.Verify()
	w.reply(12, putAt("app.k", 12))
	w.arrive(fanout.Event{Key: "app.k", Revision: 11}, "10 10")
	if kind, _ := w.nextRequest(); kind != catchup.FetchEvents {
		t.Fatalf("the next request is of kind %d, want a replay", kind)
	}
	w.reply(12, putAt("app.k", 11), putAt("app.k", 12))
	wantUpdates(t, w, "app.k@11 app.k@12", catchup.NoReason)
}

// TestVerificationHoldsNoEvents: they pass while it runs, and its reply then has nothing new.
func TestVerificationHoldsNoEvents(t *testing.T) {
	w := mirrorKind.synced(t, "app.>")
	w.resync.Verify()
	reply := w.ask("c", 20)
	w.arrive(fanout.Event{Key: "app.k", Revision: 11}, "10 10")
	wantUpdates(t, w, "app.k@11", catchup.NoReason)
	reply.answer(20, putAt("app.k", 11))
	if wantUpdates(t, w, "", catchup.NoReason); w.Position() != "20-c" {
		t.Errorf("the position is %s, want 20-c", w.Position())
	}
}

// TestSharedVerificationCoversEveryWatch: events can be newer than the last beacon. A follower that
// replied from the beacon's revision would look like a replaced store.
func TestSharedVerificationCoversEveryWatch(t *testing.T) {
	var group catchup.Group
	for _, seen := range []uint64{15, 30, 25} {
		w := plainKind.synced(t, ">")
		w.hear(t, protocol.Beacon{Published: 20})
		w.arrive(fanout.Event{Key: "k", Revision: seen}, "10")
		w.resync.Verify()
		task, _ := w.beginResync(false)
		group.Members = append(group.Members, &member{w: w, task: task})
	}
	if least := group.MinRevision(); least != 30 {
		t.Errorf("MinRevision() = %d, want 30", least)
	}
}

// TestForgottenPrefixCostsNothingWhileQuiet: a leader may know only an upper bound for the last
// change. The summaries cover that.
func TestForgottenPrefixCostsNothingWhileQuiet(t *testing.T) {
	for want, kind := range map[string]kindOfWatch{"app.a@600": mirrorKind, "app.a": rawKind} {
		w := kind.synced(t, "app.>")
		w.hear(t, summarized(10, 500, "other"))
		w.hear(t, protocol.Beacon{Term: 2, Seq: 1})
		w.arrive(fanout.Event{Key: "app.a", Revision: 600}, "599 400")
		wantUpdates(t, w, want, catchup.NoReason)
	}
}

// TestReplyBelowThePositionMeansAnotherStore: a store that was rolled back reuses revisions that
// summaries have already covered, so its links would reveal nothing.
func TestReplyBelowThePositionMeansAnotherStore(t *testing.T) {
	w := mirrorKind.synced(t, "app.>")
	w.hear(t, summarized(10, 500, "other"))
	w.suspect(suspicion{reason: catchup.Reconnected, loss: true})
	w.reply(100)
	wantUpdates(t, w, "", catchup.StoreChanged)
}

// TestResumedListIsNoState: its second part comes from a later revision.
func TestResumedListIsNoState(t *testing.T) {
	w := mirrorKind.start(t, ">")
	reply := w.ask("c", 1)
	reply.apply(t.Context(), []Change{putAt("a", 1)}, 1)
	reply.apply(t.Context(), []Change{putAt("b", 3)}, 3)
	reply.finish(t.Context(), 1, true)
	if wantUpdates(t, w, "a", catchup.StateIncomplete); w.Position() != "" {
		t.Errorf("the position is %s, want none", w.Position())
	}
	w.reply(3, putAt("a", 2), putAt("b", 3))
	wantUpdates(t, w, "b a@3 synced", catchup.NoReason)
}

// TestHeldEventsAreBounded: the link of the oldest one that is left shows whether the reply has
// covered the others.
func TestHeldEventsAreBounded(t *testing.T) {
	for replied, want := range map[uint64]catchup.Reason{16: catchup.NoReason, 15: catchup.EventMissing} {
		w := newTestWatch(t, 4)
		reply := w.ask("c", replied)
		for revision := uint64(11); revision <= 20; revision++ {
			w.arrive(fanout.Event{Key: "k", Revision: revision}, fmt.Sprint(revision-1))
		}
		if n := len(w.held.revisions); n != 4 {
			t.Errorf("the watch holds %d revisions, want 4", n)
		}
		w.backlog.maxItems = 10
		reply.answer(replied)
		wantUpdates(t, w, "synced"+when(want == catchup.NoReason, " k@17 k@18 k@19 k@20"), want)
	}
}

// TestLateChangesAreStale: beacons keep arriving, each a little later than the one before, or say
// that events wait at the leader.
func TestLateChangesAreStale(t *testing.T) {
	for name, c := range map[string]struct {
		gap    time.Duration
		behind uint64
	}{"in the network": {gap: 1600 * time.Millisecond}, "at the leader": {gap: time.Second, behind: 600}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := mirrorKind.synced(t, ">")
				for i := range uint64(5) {
					w.hear(t, protocol.Beacon{Behind: i * c.behind})
					time.Sleep(c.gap)
				}
				wantTaken(t, w)
				w.hear(t, protocol.Beacon{Behind: 5 * c.behind})
				wantTaken(t, w, "stale")
				for range 3 { // the backlog drains
					w.hear(t, protocol.Beacon{})
				}
				wantTaken(t, w, "fresh")
			})
		})
	}
}

// TestLongCatchUpIsStale: unlike the initial state, however steadily its chunks arrive.
func TestLongCatchUpIsStale(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := mirrorKind.start(t, ">")
		for revision, want := range []string{"8 9 10@10 synced", "18 stale 19 20@20 fresh"} {
			end := uint64(10 * (revision + 1))
			w.requestResync()
			reply := w.ask("c", end)
			for i := range uint64(3) {
				reply.apply(t.Context(), []Change{putAt(fmt.Sprint(end-2+i), end-2+i)}, end)
				time.Sleep(protocol.BeaconPeriod)
				w.check()
			}
			reply.answer(end)
			wantUpdates(t, w, want, catchup.NoReason)
		}
	})
}

// TestSlowConsumerIsTold: it gets Stale before a change that has waited, even inside a batch, and
// Fresh only once no such change is left.
func TestSlowConsumerIsTold(t *testing.T) {
	for _, kind := range []kindOfWatch{plainKind, rawKind} {
		synctest.Test(t, func(t *testing.T) {
			w := kind.synced(t, ">")
			pause := func() {
				time.Sleep(maxWait)
				w.check()
			}
			w.arrive(fanout.Event{Key: "a", Revision: 11, BatchSize: 2}, "10")
			w.arrive(fanout.Event{Key: "b", Revision: 11, Batch: 1, BatchSize: 2}, "10")
			w.take()
			pause()
			if u, _, _ := w.take(); u.Kind != Stale {
				t.Fatalf("after a pause, the consumer gets %+v; want Stale", u)
			}
			w.check()
			w.arrive(fanout.Event{Key: "c", Revision: 12}, "11")
			pause()
			wantTaken(t, w, "b", "c", "fresh")
			w.arrive(fanout.Event{Key: "d", Revision: 13}, "12")
			wantTaken(t, w, "d")
		})
	}
}

// TestProgressNeverPassesUnknownChanges checks how far a watch of app.> at revision 10 reports that
// it is.
func TestProgressNeverPassesUnknownChanges(t *testing.T) {
	for name, c := range map[string]struct {
		then func(*Watch)
		want string
	}{
		"other keys changed":     {func(*Watch) {}, "20"},
		"its key changed":        {func(w *Watch) { w.quiet.after = 20 }, ""},
		"there is a new leader":  {func(w *Watch) { w.resync.RequireLeader() }, ""},
		"a resync is pending":    {(*Watch).requestResync, ""},
		"the store was replaced": {func(w *Watch) { w.restart("d") }, ""},
		"the consumer is behind": {func(w *Watch) { w.check(); w.quiet.until, w.progress.next = 30, time.Time{} }, "30"},
		"it has just reported":   {func(w *Watch) { w.check(); w.quiet.until = 30 }, "20"},
	} {
		w := mirrorKind.synced(t, "app.>")
		b := summarized(10, 20, "x")
		b.Cluster = "c"
		w.observeSummary(b)
		c.then(w)
		w.check()
		var got []string
		for u, ok, _ := w.take(); ok; u, ok, _ = w.take() {
			if u.Kind == private.ProgressUpdate {
				got = append(got, fmt.Sprint(u.Revision))
			}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: progress = %v, want %q", name, got, c.want)
		}
	}
}

// TestStartAtAPosition: the consumer gets the last change of each key since then, including deletes,
// and the watch knows the other keys too.
func TestStartAtAPosition(t *testing.T) {
	kind := kindOfWatch{spec: watchSpec{start: new(clusterid.At(5, "c"))}}
	w := kind.start(t, ">")
	w.reply(10, putAt("new", 8), putAt("old", 2))
	wantUpdates(t, w, "", catchup.StateIncomplete)
	w.reply(11, putAt("new", 8), Change{Op: fanout.Delete, Key: "gone", Revision: 7})
	wantUpdates(t, w, "new gone@11 synced", catchup.NoReason)
	w.replyFailed(catchup.ChangesGone)
	w.reply(20, putAt("new", 8))
	wantTaken(t, w, "delete old")

	w = kind.start(t, ">")
	if w.ask("d", 10); !errors.Is(w.Err(), ErrGone) {
		t.Errorf("in another cluster, the watch's error is %v; want ErrGone", w.Err())
	}
}
