package nats

import (
	"fmt"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats/internal/catchup"
)

// TestRawWatchReportsEachLoss: a link shows a loss under a prefix, and for any pattern, the previous
// revision shows one of the key. Events from before the watch's start are new, and show none.
func TestRawWatchReportsEachLoss(t *testing.T) {
	for pattern, want := range map[string]string{
		"app.>": "app.a app.a lost 12..13 app.b lost app.a12..13 app.a",
		"app.*": "app.a app.a app.b lost app.a12..13 app.a",
	} {
		w := rawKind.synced(t, pattern)
		w.arrive(fanout.Event{Key: "app.a", Revision: 9, PrevRevision: 4}, "8 4")
		w.arrive(fanout.Event{Key: "app.a", Revision: 9, PrevRevision: 4}, "8 4")
		w.arrive(fanout.Event{Op: fanout.Delete, Key: "app.a", Revision: 11, PrevRevision: 9}, "10 9")
		w.arrive(fanout.Event{Key: "app.b", Revision: 14}, "13 13")
		w.arrive(fanout.Event{Key: "app.a", Revision: 15, PrevRevision: 13}, "14 14")
		wantUpdates(t, w, want, catchup.NoReason)
	}
}

// TestRawWatchReportsALossOnce: the event after a reconnect, or after one without a link, is no
// further sign of a loss.
func TestRawWatchReportsALossOnce(t *testing.T) {
	w := rawKind.synced(t, "app.>")
	w.suspect(suspicion{reason: catchup.Reconnected, loss: true})
	w.reply(20)
	w.arrive(fanout.Event{Key: "app.a", Revision: 21}, "20 18")
	w.arrive(fanout.Event{Key: "app.b", Revision: 22}, "")
	w.arrive(fanout.Event{Key: "app.c", Revision: 23}, "22 22")
	wantUpdates(t, w, "lost 0..0 app.a app.b app.c", catchup.NoReason)
}

// TestRawWatchReportsNoFalseLoss: the watch starts within a batch, and its prefix is then quiet for
// so long that the leader forgets it, and so does the next one.
func TestRawWatchReportsNoFalseLoss(t *testing.T) {
	w := rawKind.start(t, "app.>")
	w.arrive(fanout.Event{Key: "app.a", Revision: 12, Batch: 1, BatchSize: 2}, "11 11")
	w.reply(12)
	w.arrive(fanout.Event{Key: "app.b", Revision: 13}, "12 12")
	w.hear(t, summarized(10, 20, "app.b"))
	w.hear(t, summarized(20, 500, "other"))
	w.arrive(fanout.Event{Key: "app.c", Revision: 600}, "599 400")
	w.hear(t, protocol.Beacon{Term: 2, Seq: 1, Published: 900})
	w.arrive(fanout.Event{Key: "app.d", Revision: 901}, "900 800")
	wantUpdates(t, w, "app.a synced app.b app.c app.d", catchup.NoReason)
}

// TestResetExcusesOnlyItsRange: a raw watch still reports a loss after the range of a reset.
func TestResetExcusesOnlyItsRange(t *testing.T) {
	w := rawKind.synced(t, "app.>")
	w.suspect(suspicion{reason: catchup.ResetAnnounced, loss: true, lostRange: Range{From: 11, To: 11}})
	w.reply(14)
	w.arrive(fanout.Event{Key: "app.a", Revision: 15}, "14 14")
	wantUpdates(t, w, "lost 11..11 lost 12..14 app.a", catchup.NoReason)
}

// TestDeletedKeysAreBounded: a raw watch forgets them, and then reports no loss for one that returns.
func TestDeletedKeysAreBounded(t *testing.T) {
	t.Parallel()
	w := rawKind.synced(t, "*")
	for i := range uint64(keptDeleted + 1) {
		w.losses.record(&fanout.Event{Op: fanout.Delete, Key: fmt.Sprint(i), Revision: 11 + i})
	}
	w.arrive(fanout.Event{Key: "0", Revision: 1 << 20, PrevRevision: 11}, "")
	if wantUpdates(t, w, "0", catchup.NoReason); w.Stats().Keys != 1 {
		t.Errorf("the watch remembers %d keys, want 1", w.Stats().Keys)
	}
}
