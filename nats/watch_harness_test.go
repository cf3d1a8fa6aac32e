package nats

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/wire/keysummary"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats/internal/catchup"
	"github.com/watchcast/watchcast/nats/internal/connection"
)

// kindOfWatch is how a test sets up a watch.
type kindOfWatch struct {
	o    WatchOptions
	spec watchSpec
}

var (
	plainKind  = kindOfWatch{spec: watchSpec{kind: healingWatch}}
	mirrorKind = kindOfWatch{spec: watchSpec{kind: mirrorWatch, progress: defaultVerify}}
	rawKind    = kindOfWatch{o: WatchOptions{Raw: true}}
	replayKind = kindOfWatch{spec: watchSpec{kind: replayWatch, start: &clusterid.Position{Revision: 5}}}
)

// start returns a watch without a connection or goroutines, which the test drives itself.
func (k kindOfWatch) start(t testing.TB, pattern string) *Watch {
	t.Helper()
	o := ClientOptions{Logger: slog.New(slog.DiscardHandler), Verify: defaultVerify}
	if err := cmp.Or(o.Subjects.Check(), k.o.check()); err != nil {
		t.Fatal(err)
	}
	c := &Client{o: o, warnings: o.Logger}
	c.monitor, c.resyncer = newLeaderMonitor(c), catchup.New(resyncClient{c}, o.Timeout, o.Logger)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	c.resyncer.Run(ended)           // from now on, it starts no resyncs
	c.monitor.measuring.Store(true) // which would need a connection
	w := newWatch(t.Context(), c, pattern, k.o, k.spec)
	w.sub.feed = &feed{subscription: &w.sub}
	w.resync.Dequeue(nil)
	w.resync.RequireLeader()
	c.watches = map[*Watch]struct{}{w: {}}
	return w
}

// synced is like start, but the watch has the empty state at revision 10 of cluster c.
func (k kindOfWatch) synced(t testing.TB, pattern string) *Watch {
	w := k.start(t, pattern)
	w.reply(10)
	w.taken()
	return w
}

// newTestWatch starts a watch of all keys, with room for a number of updates.
func newTestWatch(t testing.TB, room int) *Watch {
	return kindOfWatch{WatchOptions{MaxKeys: 1000, MaxPending: room, MaxPendingBytes: 1 << 20}, plainKind.spec}.start(t, ">")
}

// useConn gives the client of a test's watch a connection.
func (c *Client) useConn(nc *natsgo.Conn) {
	c.o.Conn = nc
	c.conn = connection.New(nc, connection.Options{Subjects: c.o.Subjects, Logger: c.o.Logger, Congestion: &c.congestion, CheckOpen: c.checkOpen})
}

func putAt(key string, revision uint64) Change {
	return Change{Op: fanout.Put, Key: key, Revision: revision}
}

// ask begins the resync that is due, and its reply from a cluster.
func (w *Watch) ask(cluster string, revision uint64) *member {
	task, due := w.beginResync(true)
	if !due {
		panic("no resync is due")
	}
	return &member{w: w, task: task, done: !w.beginReply(task, revision, cluster, "")}
}

// answer completes that reply. If the watch has asked for a replay, each change is a revision.
func (p *member) answer(revision uint64, changes ...Change) {
	if p.task.Kind != catchup.FetchEvents {
		p.apply(p.w.running, changes, revision)
	} else if !p.done {
		for _, c := range changes {
			p.done = p.done || p.queue([]*fanout.Event{new(protocol.EventOf(c))}) != nil
		}
	}
	p.finish(p.w.running, revision, false)
	p.w.endResync(nil)
}

// reply answers the resync that is due, as cluster c.
func (w *Watch) reply(revision uint64, changes ...Change) {
	w.ask("c", revision).answer(revision, changes...)
}

// eventMessage returns the message of a put, unless e has another operation. links is its
// headers Watch-After, Watch-Link and Watch-Shapes, separated by semicolons. Any may be missing.
func eventMessage(e fanout.Event, links string) *natsgo.Msg {
	e.Op = cmp.Or(e.Op, fanout.Put)
	m := Subjects{}.EncodeEvent(&e)
	after, link, _ := strings.Cut(links, ";")
	m.Header.Set(protocol.HeaderAfterRev, after)
	link, shapes, _ := strings.Cut(link, ";")
	m.Header.Set(protocol.HeaderLink, link)
	m.Header.Set(protocol.HeaderShapes, shapes)
	return m
}

// arrive passes the watch an [eventMessage].
func (w *Watch) arrive(e fanout.Event, links string) { w.sub.feed.receive(eventMessage(e, links)) }

// hear passes the watch's client a beacon, by default the next one of cluster c.
func (w *Watch) hear(t *testing.T, b protocol.Beacon) {
	m := w.client.monitor
	last := m.lastBeacon()
	b.Cluster, b.Term = cmp.Or(b.Cluster, "c"), cmp.Or(b.Term, last.Term, 1)
	if b.Term == last.Term {
		b.Seq, b.After, b.Age = last.Seq+1, last.Seq, cmp.Or(b.Age, last.Age+1000)
	}
	m.receiveBeacon(beaconMessage(t, b))
	w.check()
}

// summarized returns a beacon whose summary has the given keys.
func summarized(after, published uint64, keys ...string) protocol.Beacon {
	bits := keysummary.Bitmap(func(position int) bool {
		return slices.ContainsFunc(keys, func(key string) bool { return slices.Contains(keysummary.NewPattern(key), position) })
	})
	return protocol.Beacon{Published: published, Changed: &protocol.Summary{After: after, Bits: bits}}
}

// taken takes all updates. It returns the keys of puts, the operation and key of other changes,
// and the kind of other updates.
func (w *Watch) taken() (all []string) {
	for u, ok, _ := w.take(); ok; u, ok, _ = w.take() {
		switch {
		case u.Kind == Changed && u.Event.Op == fanout.Put:
			all = append(all, u.Event.Key)
		case u.Kind == Changed:
			all = append(all, u.Event.Op.String()+" "+u.Event.Key)
		case u.Kind != private.ProgressUpdate:
			all = append(all, u.Kind.String())
		}
	}
	return all
}

func wantTaken(t *testing.T, w *Watch, want ...string) {
	t.Helper()
	if got := w.taken(); !slices.Equal(got, want) {
		t.Fatalf("taken() = %q, want %q", got, want)
	}
}

// wantUpdates takes all updates, and checks them and the reason for the next resync. A change is its
// key, with the revision of the state that it completes, if any.
func wantUpdates(t *testing.T, w *Watch, want string, resync catchup.Reason) {
	t.Helper()
	var got []string
	for u, ok, _ := w.take(); ok; u, ok, _ = w.take() {
		switch {
		case u.Kind == Changed && u.Revision != 0:
			got = append(got, fmt.Sprint(u.Event.Key, "@", u.Revision))
		case u.Kind == Changed:
			got = append(got, u.Event.Key)
		case u.Kind == Lost:
			got = append(got, fmt.Sprintf("lost %s%d..%d", u.Key, u.Range.From, u.Range.To))
		case u.Kind != private.ProgressUpdate:
			got = append(got, u.Kind.String())
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if text := strings.Join(got, " "); text != want || w.resync.Reason() != resync {
		t.Fatalf("the watch returned %q, and resyncs because %q; want %q and %q", text, w.resync.Reason(), want, resync)
	}
}
