package kvapi

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httputil"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/kv/sizes"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/access/rights"
)

// recording is a client that keeps what it receives.
type recording struct {
	conn net.Conn

	mu     sync.Mutex
	text   []byte
	ended  bool
	paused chan struct{} // closed when it reads again; may be nil
}

func record(t *testing.T, l *pipes, query string, headers ...string) *recording {
	t.Helper()
	conn, body := l.watch(t, query, headers...)
	r := &recording{conn: conn}
	go func() {
		for b := make([]byte, 16<<10); ; {
			n, err := body.Read(b)
			r.mu.Lock()
			r.text, r.ended = append(r.text, b[:n]...), err != nil
			paused := r.paused
			r.mu.Unlock()
			if err != nil {
				return
			}
			if paused != nil {
				select {
				case <-paused:
				case <-t.Context().Done():
				}
			}
		}
	}()
	return r
}

func (r *recording) pauseUntil(c chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.paused = c
}

// take returns what has arrived since the last call.
func (r *recording) take() (text string, ended bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	text, r.text = string(r.text), nil
	return text, r.ended
}

// twins are two clients with the same request and behavior. Only the member's handler has relays.
type twins struct {
	request      string
	lone, member *recording
	paused       bool
}

// feedTrial does random things to a store and its twins.
type feedTrial struct {
	*testing.T
	rand         *rand.Rand
	store        *changes
	lone, shared *pipes
	twins        []*twins
	purged       sync.Map // the revision of each key's last purge
	unpause      chan struct{}
	pausedAt     time.Time
	seen         map[string]bool // the names of events
}

const stepTime = keepAliveTick / 2

// separateTicks makes steps, Progress events and keepalives happen at different times. Otherwise the
// twins would see them in different orders.
func (f *feedTrial) separateTicks() {
	time.Sleep(timing.UntilTick(keepAliveTick) + stepTime*2/3)
	if _, err := f.store.registry.WatchKey(f.Context(), "starts the ticker", fanout.WithProgress()); err != nil {
		f.Fatal(err)
	}
	time.Sleep(stepTime * 2 / 3)
}

// settle lets every stream have its turn, also behind stuck ones, and compares the twins.
func (f *feedTrial) settle() {
	f.Helper()
	time.Sleep(stepTime)
	synctest.Wait()
	f.twins = slices.DeleteFunc(f.twins, func(c *twins) bool {
		if c.paused {
			return false
		}
		want, wantEnd := c.lone.take()
		got, gotEnd := c.member.take()
		if got != want || gotEnd != wantEnd {
			at := 0
			for at < min(len(got), len(want)) && got[at] == want[at] {
				at++
			}
			at = max(0, at-100)
			f.Fatalf("%s at revision %d:\nthe member got %.300q (ended: %v)\nits twin got   %.300q (ended: %v)",
				c.request, f.store.revision, got[at:], gotEnd, want[at:], wantEnd)
		}
		for _, name := range []string{lostEvent, resetEvent, staleEvent, freshEvent, positionEvent} {
			f.seen[name] = f.seen[name] || strings.Contains(got, "event: "+name)
		}
		return gotEnd
	})
}

func pick[T any](r *rand.Rand, all ...T) T { return all[r.IntN(len(all))] }

func (f *feedTrial) join() {
	query := pick(f.rand, "match=a.>", "match=a.>", "match=a.>", "match=a.0", "match=a.>&match=b.>") +
		pick(f.rand, "", "", "", "&initial=true", "&prev=true")
	headers := []string{
		"Accept: " + pick(f.rand, "*/*", "*/*", "text/event-stream"), // times would depend on where the writes end
		"User: " + pick(f.rand, "", "", "no-1", "no-2"),
	}
	if strings.Contains(query, "prev") {
		headers = headers[:1]
	}
	if f.rand.IntN(4) == 0 {
		headers = append(headers, fmt.Sprint("Last-Event-ID: ", f.store.revision-min(f.store.revision-1, f.rand.Uint64N(5))))
	}
	f.twins = append(f.twins, &twins{
		request: fmt.Sprint(query, headers),
		lone:    record(f.T, f.lone, query, headers...),
		member:  record(f.T, f.shared, query, headers...),
	})
}

// commit publishes a revision.
func (f *feedTrial) commit(events ...*fanout.Event) {
	f.store.revision++
	for i, e := range events {
		if e.Revision = f.store.revision; len(events) > 1 {
			e.Batch, e.BatchSize = uint32(i), uint32(len(events))
		}
		f.store.ring.Push(e)
	}
	f.store.last.Store(&fanout.Event{Op: fanout.Put, Key: "a.0", Value: []byte("current"), Revision: f.store.revision})
	f.store.ring.Flush()
}

func (f *feedTrial) change(key string, size int) *fanout.Event {
	value := bytes.Repeat([]byte{pick[byte](f.rand, 'x', 'x', 0, 0xff)}, size)
	return &fanout.Event{Op: fanout.Put, Key: key, Value: value, PrevValue: fmt.Append(nil, "before ", f.store.revision)}
}

func (f *feedTrial) key() string { return pick(f.rand, "a.0", "a.0", "a.1", "a.2", "b.0", "c.0") }

func (f *feedTrial) setUsers(password string) {
	var logins []rights.Login
	for _, n := range []string{"1", "2"} {
		deny := &server.SubjectPermission{Deny: []string{"watch.a." + n}}
		logins = append(logins, rights.Login{Name: "no-" + n, Password: rights.NewPassword(password), May: &server.Permissions{Subscribe: deny}})
	}
	f.store.users.Replace(logins, protocol.Subjects{})
}

// stall makes some twins stop reading. Two changes that all of them receive leave both of each in
// the same write.
func (f *feedTrial) stall() {
	f.unpause, f.pausedAt = make(chan struct{}), time.Now()
	for _, c := range f.twins {
		if c.paused = f.rand.IntN(3) == 0; c.paused {
			c.lone.pauseUntil(f.unpause)
			c.member.pauseUntil(f.unpause)
		}
	}
	for range 2 {
		f.commit(f.change("a.0", 1))
		f.settle()
	}
}

func (f *feedTrial) resume() {
	if f.unpause != nil {
		close(f.unpause)
	}
	f.unpause = nil
	for _, c := range f.twins {
		c.paused = false
	}
}

func (f *feedTrial) step() {
	switch n := f.rand.IntN(100); {
	case f.unpause != nil && time.Since(f.pausedAt) > 2*keepAlive, n < 2:
		f.resume()
	case n < 12 && f.unpause == nil:
		f.stall()
	case n < 25 || len(f.twins) < 8:
		f.join()
	case n < 27:
		c := pick(f.rand, f.twins...)
		c.lone.conn.Close()
		c.member.conn.Close()
	case n < 45:
		f.commit(f.change(f.key(), pick(f.rand, 0, 10, 10, 5000, pieceBytes, pieceBytes+1, 3*sendBytes)))
	case n < 65:
		size := pick(f.rand, 1, 1, 200)
		for range f.rand.IntN(streamBuffer / 2) {
			f.commit(f.change(f.key(), size))
		}
	case n < 80:
		batch, size := make([]*fanout.Event, pick(f.rand, 2, 2, 20, sizes.Batch, sizes.Batch+1)), pick(f.rand, 1, 1, 400)
		for i := range batch {
			batch[i] = f.change(fmt.Sprint(pick(f.rand, "a.", "a.", "b."), i), size)
		}
		f.commit(batch...)
	case n < 84:
		purge := &fanout.Event{Op: fanout.Delete, Key: f.key(), PrevValue: []byte("secret")}
		fanout.Internal(private.Key{}).MarkPurge(purge)
		f.purged.Store(purge.Key, f.store.revision+1)
		f.commit(purge)
	case n < 87:
		f.commit(&fanout.Event{Op: fanout.Reset})
	case n < 89:
		f.setUsers(fmt.Sprint(f.store.revision))
	case n < 93:
		f.store.alone.Store(!f.store.alone.Load())
	default:
		time.Sleep(pick(f.rand, fanout.DefaultProgressInterval, keepAlive))
	}
	f.settle()
}

// TestMembersGetWhatLoneStreamsGet compares the text of streams with and without a relay, through
// joins, batches, large values, restores, purges, revocations, stalls, outages and a node's stop.
func TestMembersGetWhatLoneStreamsGet(t *testing.T) {
	seen := make(map[string]bool)
	for seed := range uint64(8) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store, _, _ := serve(t, 0)
				f := &feedTrial{T: t, rand: rand.New(rand.NewPCG(seed, 0)), store: store, seen: seen}
				fanout.Internal(private.Key{}).SetPurges(store.ring, func(key string, since uint64) bool {
					revision, purged := f.purged.Load(key)
					return purged && revision.(uint64) >= since
				}, func(string, uint64) bool { return false })
				closing, stop := context.WithCancel(t.Context())
				defer stop()
				var lone, shared *Handler
				lone, f.lone = store.serve(closing, t, 1000)
				shared, f.shared = store.serve(closing, t, 1000)
				lone.streams.feeds.least, shared.streams.feeds.least = math.MaxInt, 1+int(seed%2)
				f.setUsers("first")
				f.commit(f.change("a.0", 1))
				f.commit(f.change("a.0", 1))
				f.separateTicks()
				for range 120 {
					f.step()
				}

				f.commit(f.change("a.0", 1))
				if seed%4 < 2 {
					store.stopDispatcher()
				} else {
					f.settle()
					stop()
				}
				f.settle()
				f.resume()
				f.settle()
				if len(f.twins) > 0 || len(shared.streams.feeds.all) > 0 {
					t.Errorf("%d streams and %d feeds remain after the stop", len(f.twins), len(shared.streams.feeds.all))
				}
			})
		})
	}
	for name, ok := range seen {
		if !ok {
			t.Errorf("no stream received the event %s", name)
		}
	}
}

// offers returns how often the dispatcher hands one change to a watcher.
func offers(store *changes, key string) int64 {
	time.Sleep(100 * longTurn)
	before := store.offers.Load()
	store.put(key, "")
	synctest.Wait()
	return store.offers.Load() - before
}

// TestFleetCostsOneDelivery: once they have joined, streams with the same patterns cost the
// dispatcher as much as one, and still count as one watcher each.
func TestFleetCostsOneDelivery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const fleet = 20
		store, _, l := serve(t, fleet)
		for range fleet {
			record(t, l, "match=a.>")
		}
		const changes = 20 // a stream cannot join in a turn that precedes the relay's delivery
		for range changes - 1 {
			offers(store, "a.b")
		}
		if got := offers(store, "a.b"); got > fleet/4 {
			t.Errorf("a change took %d deliveries for %d streams", got, fleet)
		}
		if s := store.registry.Stats(); s.Watchers != fleet || s.Matched != changes*fleet || s.Delivered != changes*fleet {
			t.Errorf("stats = %+v, want %d watchers that have received %d changes each", s, fleet, changes)
		}
	})
}

// detachInPlace is a Handler.Detach for pipes. It does not notice that a client has left.
func detachInPlace(w http.ResponseWriter, _ *http.Request, _ func()) (http.ResponseWriter, func(bool)) {
	control := http.NewResponseController(w)
	control.Flush()
	conn, _, _ := control.Hijack()
	return detachedBody{w, conn}, func(bool) { conn.Close() }
}

type detachedBody struct {
	http.ResponseWriter
	conn net.Conn
}

func (b detachedBody) Write(p []byte) (int, error) {
	w := bufio.NewWriterSize(b.conn, 256) // a small chunk is one write
	httputil.NewChunkedWriter(w).Write(p)
	return len(p), w.Flush()
}

func (detachedBody) FlushError() error { return nil }

// TestStuckMembersHoldOneChunk: only a few take the large chunks with which a fleet catches up, even
// if all of them get stuck while they are far behind.
func TestStuckMembersHoldOneChunk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const fleet = 20 * maxLargeSends
		store, h, l := serve(t, fleet)
		h.Detach = detachInPlace
		var clients []*bufio.Reader
		for range fleet {
			_, r := l.watch(t, "match=a")
			readEvents(t, r, "id: ")
			clients = append(clients, r)
		}
		store.put("a", "")
		time.Sleep(time.Second)
		for range 2 * largeSendBytes / 1000 {
			store.put("a", strings.Repeat("x", 1000))
		}
		before := settledHeap()
		for _, r := range clients {
			readEvents(t, r, "data: ") // the first change
		}
		if each := (settledHeap() - before) / fleet; each > 2*sendBytes {
			t.Errorf("each stuck stream holds %d bytes; want at most %d", each, 2*sendBytes)
		}
	})
}

// TestLargeRevisionsAreNotShared: each stuck member would hold a copy of their text.
func TestLargeRevisionsAreNotShared(t *testing.T) {
	put := func(key string, size int) *fanout.Event {
		return &fanout.Event{Op: fanout.Put, Key: key, Value: bytes.Repeat([]byte("x"), size), Revision: 2, BatchSize: 2}
	}
	for name, c := range map[string]struct {
		sizes [2]int
		fits  bool
	}{
		"small":          {[2]int{1, 1}, true},
		"large value":    {[2]int{1, pieceBytes + 1}, false},
		"large together": {[2]int{pieceBytes, pieceBytes}, false},
	} {
		coder := &stream{streams: new(streams), synced: true}
		if _, fits := coder.encode(nil, []*fanout.Event{put("a", c.sizes[0]), put("b", c.sizes[1])}); fits != c.fits {
			t.Errorf("%s: fits = %v, want %v", name, fits, c.fits)
		}
	}
}

// TestQuietFeedWaitsForOneRound: beside busy streams, a change reaches members as soon as it would
// reach lone streams.
func TestQuietFeedWaitsForOneRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const busy, turn = 100, longTurn / 10
		store, h, l := serve(t, 1)
		h.streams.feeds.least, h.streams.senders.limit = 1, 1
		_, r := l.watch(t, "match=a")
		for range 5 { // it joins with one of these
			store.put("a", "")
			readEvents(t, r, "data: ")
		}
		var done atomic.Bool
		for range busy {
			j := &job{senders: &h.streams.senders, step: func() (bool, error) {
				time.Sleep(turn)
				return done.Load(), nil
			}}
			j.wake()
		}
		synctest.Wait()
		began := time.Now()
		store.put("a", "")
		readEvents(t, r, "data: ")
		if took := time.Since(began); took > (busy+2)*turn {
			t.Errorf("the change took %v, and a round of the queue takes %v", took, busy*turn)
		}
		done.Store(true)
		time.Sleep(time.Second) // until the queue is empty
	})
}
