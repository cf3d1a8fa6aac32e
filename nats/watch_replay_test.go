package nats

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats/internal/catchup"
)

// TestWatchFromOfOneKey: although siblings change, it needs no request if the key's previous revision
// is covered. A forgotten delete or a restore can hide behind that, however.
func TestWatchFromOfOneKey(t *testing.T) {
	for name, c := range map[string]struct {
		previous uint64
		restored bool
		link     string
		resync   catchup.Reason
	}{
		"an update":                      {previous: 7, link: "19"},
		"a lost update":                  {previous: 15, link: "19", resync: catchup.EventMissing},
		"a new key":                      {link: "19", resync: catchup.EventMissing},
		"a new key with a unique ending": {link: "0"},
		"a possible restore":             {previous: 7, restored: true, link: "19", resync: catchup.EventMissing},
	} {
		t.Run(name, func(t *testing.T) {
			w := replayKind.synced(t, "a.b")
			m := eventMessage(fanout.Event{Key: "a.b", Revision: 20, PrevRevision: c.previous, Batch: 1, BatchSize: 3}, "19 19; "+c.link)
			m.Header.Set(protocol.HeaderMaybeRestored, when(c.restored, "true"))
			w.sub.feed.receive(m)
			wantUpdates(t, w, when(c.resync == catchup.NoReason, "a.b@20"), c.resync)
		})
	}
}

// TestKnownPreviousValueNeedsNoRequest: the key is new, or the watch has delivered its last change.
func TestKnownPreviousValueNeedsNoRequest(t *testing.T) {
	for name, c := range map[string]struct {
		event  fanout.Event
		link   string
		resync catchup.Reason
	}{
		"an update":             {fanout.Event{Key: "a.b", PrevRevision: 11}, "11 11", catchup.NoReason},
		"an expiry":             {fanout.Event{Op: fanout.Expire, Key: "a.b", PrevRevision: 11}, "11 11", catchup.NoReason},
		"a new key":             {fanout.Event{Key: "a.c"}, "11 11", catchup.NoReason},
		"a possible purge":      {fanout.Event{Op: fanout.Delete, Key: "a.b", PrevRevision: 11}, "11 11", catchup.PreviousUnknown},
		"an older key":          {fanout.Event{Key: "a.c", PrevRevision: 3}, "11 11", catchup.PreviousUnknown},
		"a lost update":         {fanout.Event{Key: "a.b", PrevRevision: 15}, "15 15", catchup.PreviousUnknown},
		"another key's is lost": {fanout.Event{Key: "a.b", PrevRevision: 11}, "15 15", catchup.EventMissing},
	} {
		t.Run(name, func(t *testing.T) {
			w := kindOfWatch{WatchOptions{Prev: true}, replayKind.spec}.synced(t, "a.>")
			w.arrive(fanout.Event{Key: "a.b", Revision: 11}, "10 10")
			wantUpdates(t, w, "a.b@11", catchup.NoReason)
			c.event.Revision = 20
			w.arrive(c.event, c.link)
			wantUpdates(t, w, when(c.resync == catchup.NoReason, c.event.Key+"@20"), c.resync)
		})
	}
}

// TestVerificationNeverLowersThePosition: an event overtakes the reply, and a new leader then
// republishes it.
func TestVerificationNeverLowersThePosition(t *testing.T) {
	w := replayKind.synced(t, "a.>")
	w.resync.Verify()
	reply := w.ask("c", 11)
	w.arrive(fanout.Event{Key: "a.b", Revision: 12}, "11 10")
	reply.answer(11)
	w.arrive(fanout.Event{Key: "a.b", Revision: 12}, "11 10")
	wantUpdates(t, w, "a.b@12", catchup.NoReason)

	w.resync.Verify()
	w.reply(50)
	if got := w.Position(); got != "50-c" {
		t.Errorf("the position after an empty reply is %s, want 50-c", got)
	}
}

// TestWatchFromAndAReplacedStore: a position from the new cluster is valid even before its first
// beacon, and ends with that cluster.
func TestWatchFromAndAReplacedStore(t *testing.T) {
	w := kindOfWatch{spec: watchSpec{kind: replayWatch, start: new(clusterid.At(5, "c"))}}.start(t, ">")
	w.storeReplaced("former", "c")
	w.reply(10)
	wantTaken(t, w, "synced")
	if w.storeReplaced("c", "next"); !errors.Is(w.Err(), ErrGone) || w.Position() != "10-c" {
		t.Errorf("the watch ended at %s with %v, want 10-c and ErrGone", w.Position(), w.Err())
	}
}

// watchScriptedNodes starts a watch whose replays fail with [CodeGone] at a follower, and with a code
// at the leader unless that is 0.
func watchScriptedNodes(t *testing.T, leader Code) *Watch {
	broker, _ := natstest.StartBroker(t)
	conn := natstest.Dial(t, broker.ClientURL())
	_, err := conn.Subscribe("kv.>", func(m *natsgo.Msg) {
		code := CodeGone
		if !strings.HasPrefix(m.Subject, "kv.stale.") {
			code = leader
		}
		header := protocol.Chunk{Revision: 10, Number: 1, Last: true}.Header()
		if code != 0 {
			header = natsgo.Header{micro.ErrorCodeHeader: {fmt.Sprint(int(code))}, micro.ErrorHeader: {"scripted"}}
		}
		m.RespondMsg(&natsgo.Msg{Header: header})
	})
	if err != nil {
		t.Fatal(err)
	}
	c, err := NewClient(ClientOptions{Conn: conn})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	w, err := c.WatchFrom(t.Context(), "a.>", "5", WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	return w
}

// TestWatchFromAsksTheLeader: a follower may have restarted from a snapshot. It still serves other
// reads.
func TestWatchFromAsksTheLeader(t *testing.T) {
	t.Parallel()
	for _, leader := range []Code{0, CodeGone, CodeBadRequest} {
		w := watchScriptedNodes(t, leader)
		wait.Eventually(t, "the watch catches up or ends", func() bool { return w.Stats().CatchUps > 0 || w.Err() != nil })
		if err := w.Err(); (err != nil || leader != 0) && !errors.Is(err, &Error{Code: leader}) {
			t.Errorf("after %d from the leader, the watch's error is %v", leader, err)
		}
		if w.client.leaderOnly.Load() != 0 {
			t.Error("the follower's error has moved all reads to the leader")
		}
	}
}
