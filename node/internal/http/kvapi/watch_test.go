package kvapi

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/timing"
)

// TestIdleStreamsShareKeepalives: whenever they have started, idle streams send their keepalives on
// the same ticks. None is late, because proxies and clients close silent connections, and none is a
// whole tick early or sent twice.
func TestIdleStreamsShareKeepalives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const streams = 20
		_, _, l := serve(t, streams)
		time.Sleep(timing.UntilTick(keepAliveTick))
		tick := time.Now()
		var readers sync.WaitGroup
		for i := range streams {
			conn, r := l.watch(t, "match=a")
			conn.SetReadDeadline(time.Now().Add(time.Hour))
			next := func() time.Time {
				line, _ := r.ReadString('\n')
				end, err := r.ReadString('\n')
				if end != "\n" || !strings.HasPrefix(line, ":") && !strings.HasPrefix(line, "id: ") {
					t.Errorf("stream %d sent %q, %v; want a comment or an ID", i, line+end, err)
				}
				return time.Now()
			}
			readers.Go(func() {
				last := next() // the position at which it starts
				for range 10 {
					now := next()
					if silence := now.Sub(last); silence > keepAlive || silence <= keepAlive-keepAliveTick {
						t.Errorf("stream %d was silent for %v; want %v, or less than a tick below that", i, silence, keepAlive)
					}
					if offset := now.Sub(tick) % keepAliveTick; offset != 0 {
						t.Errorf("stream %d sent a keepalive %v after a tick", i, offset)
					}
					last = now
				}
			})
			time.Sleep(70 * time.Millisecond)
		}
		readers.Wait()
	})
}

// TestWritesPostponeTheKeepalive: the silence counts from the last change, and a busy stream sends
// no keepalives.
func TestWritesPostponeTheKeepalive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, _, l := serve(t, 1)
		store.put("a", "")
		conn, r := l.watch(t, "match=a")
		conn.SetReadDeadline(time.Now().Add(time.Hour))
		next := func() (event string) {
			t.Helper()
			for !strings.HasSuffix(event, "\n\n") {
				line, err := r.ReadString('\n')
				if err != nil {
					t.Fatal(err)
				}
				event += line
			}
			return event
		}
		next() // the position at which it starts
		for range 4 {
			time.Sleep(keepAlive * 3 / 5)
			store.put("a", "")
			if event := next(); !strings.HasPrefix(event, "data: ") {
				t.Fatalf("a busy stream sent %q; want a change", event)
			}
		}
		last := time.Now()
		next()
		if silence := time.Since(last); silence > keepAlive || silence <= keepAlive-keepAliveTick {
			t.Errorf("the stream was silent for %v; want %v, or less than a tick below that", silence, keepAlive)
		}
	})
}

// TestQuietStreamAdvances: the ID of a watch follows changes to other keys, so that its client can
// still resume after they have filled the ring. A client that reconnects need not wait for a
// keepalive to get that ID.
func TestQuietStreamAdvances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, _, l := serve(t, 2)
		reaches := func(r *bufio.Reader, limit time.Duration) {
			t.Helper()
			for line, begun := "", time.Now(); line != "id: 2-5f0c2a91\n"; {
				var err error
				if line, err = r.ReadString('\n'); err != nil || time.Since(begun) > limit {
					t.Fatalf("after %v the stream sent %q, %v; want the ID 2", time.Since(begun), line, err)
				}
			}
		}
		store.put("a", "")
		_, r := l.watch(t, "match=a")
		store.put("other", "")
		time.Sleep(fanout.DefaultProgressInterval / 2) // between two ticks
		reaches(r, 2*keepAlive)
		_, r = l.watch(t, "match=a", "Last-Event-ID: 1-5f0c2a91")
		reaches(r, fanout.DefaultProgressInterval)
	})
}

// TestStreamReportsStaleness: while the node has no leader, a client knows that changes may be
// missing. So does a client that connects during the outage.
func TestStreamReportsStaleness(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, _, l := serve(t, 2)
		_, early := l.watch(t, "match=a")
		wants := func(r *bufio.Reader, want string) {
			t.Helper()
			for begun := time.Now(); time.Since(begun) < 3*time.Second; {
				line, err := r.ReadString('\n')
				if err != nil {
					t.Fatal(err)
				}
				if line == "event: "+want+"\n" {
					return
				}
			}
			t.Errorf("%s arrived late", want)
		}
		store.alone.Store(true)
		wants(early, staleEvent)
		_, late := l.watch(t, "match=a")
		if line, err := late.ReadString('\n'); err != nil || line != "event: "+staleEvent+"\n" {
			t.Errorf("a new stream starts with %q, %v; want the stale event", line, err)
		}
		store.alone.Store(false)
		wants(early, freshEvent)
		wants(late, freshEvent)
	})
}

// seen is what a client has received on a stream.
type seen struct {
	had  map[uint64]bool // revisions of changes
	lost int             // number of revisions reported as lost
	last uint64
}

// until reads the stream up to the change with this revision.
func (s *seen) until(t *testing.T, r *bufio.Reader, revision uint64) {
	t.Helper()
	for name := ""; s.last < revision; {
		text, err := r.ReadString('\n')
		if err != nil {
			t.Fatalf("after revision %d: %v", s.last, err)
		}
		text = strings.TrimSuffix(text, "\n")
		if text == "" {
			name = ""
		}
		if of, ok := strings.CutPrefix(text, "event: "); ok {
			name = of
		}
		data, ok := strings.CutPrefix(text, "data: ")
		if !ok {
			continue
		}
		var d struct{ Revision, From, To uint64 }
		if err := json.Unmarshal([]byte(data), &d); err != nil {
			t.Fatalf("%s: %v", data, err)
		}
		if name == lostEvent {
			s.lost += int(d.To - d.From + 1)
			s.last = d.To
			continue
		}
		if name != "" || d.Revision <= s.last {
			t.Fatalf("after revision %d the stream sent %s %s, want a later change", s.last, name, data)
		}
		s.had[d.Revision], s.last = true, d.Revision
	}
}

// TestSlowStreamReportsItsLosses: a client that pauses learns exactly which changes it has lost.
// One that does not read for longer is disconnected. A healthy client next to them loses nothing
// and is not delayed.
func TestSlowStreamReportsItsLosses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, h, l := serve(t, 10)
		_, slow := l.watch(t, "match=a.>")
		stuck, _ := l.watch(t, "match=a.>")
		_, healthy := l.watch(t, "match=a.>")
		const changes = 5 * streamBuffer
		all := seen{had: map[uint64]bool{}}
		for i := range changes {
			begun := time.Now()
			store.put("a.b", fmt.Sprint(i))
			all.until(t, healthy, store.revision)
			if took := time.Since(begun); took > 4*longTurn {
				t.Fatalf("change %d was delayed by %v", i, took)
			}
		}
		if all.lost > 0 || len(all.had) != changes {
			t.Errorf("a healthy stream received %d of %d changes and lost %d; want all", len(all.had), changes, all.lost)
		}
		time.Sleep(stallTimeout / 2)
		some := seen{had: map[uint64]bool{}}
		some.until(t, slow, store.revision)
		if some.lost == 0 || some.lost+len(some.had) != changes {
			t.Errorf("a slow stream received %d changes and was notified of %d lost; want some lost, and %d in total", len(some.had), some.lost, changes)
		}
		time.Sleep(stallTimeout/2 + time.Second)
		synctest.Wait()
		if open := h.streams.open.Load(); open != 2 {
			t.Errorf("%d streams are open; want 2, without the one that does not read", open)
		}
		stuck.SetReadDeadline(time.Now().Add(time.Second))
		if _, err := io.Copy(io.Discard, stuck); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Error("a client that does not read was not disconnected")
		}
	})
}

// TestSlowStreamsKeepFewBytes: clients that do not read lose large values before 1,024 of them are
// pending, and are notified. All streams share the limit.
func TestSlowStreamsKeepFewBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, h, l := serve(t, 10)
		const limit = 32 << 20
		h.MaxBacklog = limit
		_, slow := l.watch(t, "match=a")
		l.watch(t, "match=b")
		value := make([]byte, 1<<20)
		for range streamBuffer {
			store.revision++
			store.ring.Push(&fanout.Event{Op: fanout.Put, Key: string('a' + rune(store.revision%2)), Value: value, Revision: store.revision})
			store.ring.Flush()
			synctest.Wait()
		}
		if held := store.registry.Stats().Pending * uint64(len(value)); held < limit/2 || held > limit+2*fanout.MinBufferBytes {
			t.Errorf("%d MiB are pending for two slow streams; want close to the limit of %d", held>>20, limit>>20)
		}
		s := seen{had: map[uint64]bool{}}
		s.until(t, slow, 3) // revision 2 was in flight
		if s.lost == 0 {
			t.Errorf("a slow stream reached revision %d without being notified of its loss", s.last)
		}
	})
}

// TestStreamLimit: a watch above the limit is rejected with advice, and the others continue.
func TestStreamLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, h, l := serve(t, 1)
		first, r := l.watch(t, "match=a")
		ask := func() string {
			conn, server := net.Pipe()
			defer conn.Close()
			l.conns <- server
			go io.WriteString(conn, "GET /v1/watch?match=a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
			conn.SetReadDeadline(time.Now().Add(time.Second))
			said, _ := io.ReadAll(conn) // an accepted watch does not end, so ReadAll fails at the deadline
			return string(said)
		}
		if said := ask(); !strings.HasPrefix(said, "HTTP/1.1 503 ") || !strings.Contains(said, "has reached its limit of 1 HTTP watches; use another node") {
			t.Errorf("a watch above the limit: %s; want 503 with the limit", said)
		}
		for _, h.FewFiles = range []bool{false, true} {
			if said := ask(); strings.Contains(said, "open-file limit") != h.FewFiles || strings.Contains(said, "add nodes") == h.FewFiles {
				t.Errorf("with FewFiles = %v: %s; want only the advice that helps", h.FewFiles, said)
			}
		}
		store.put("a", "x")
		s := seen{had: map[uint64]bool{}}
		s.until(t, r, 1)
		first.Close()
		synctest.Wait()
		if said := ask(); !strings.HasPrefix(said, "HTTP/1.1 200 ") {
			t.Errorf("a watch after a slot was freed: %s; want 200", said)
		}
	})
}

// TestWatchResumes: a client that reconnects receives the changes since its last ID, and no current
// values, even if it first requested them. Each change has an ID to resume from.
func TestWatchResumes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, _, l := serve(t, 1)
		store.put("a", "old")
		store.put("a", "new")
		_, r := l.watch(t, "match=a&initial", "Last-Event-ID: 1-5f0c2a91")
		for _, want := range []string{"id: 1-5f0c2a91", "", `data: {"op":"put","key":"a","value":"new","revision":2}`, "id: 2-5f0c2a91", ""} {
			if line, err := r.ReadString('\n'); err != nil || line != want+"\n" {
				t.Fatalf("the stream sent %q, %v; want %q", line, err, want)
			}
		}
	})
}

// TestPosition: an event ID from a cluster that was replaced is not used as a revision of the new
// cluster.
func TestPosition(t *testing.T) {
	const cluster = "5f0c2a91-1234"
	for _, c := range []struct {
		id      string
		after   uint64
		foreign bool
		wrong   bool
	}{
		{"", 0, false, false},
		{"7", 7, false, false},
		{"0", 0, true, false}, // the position is unknown, so the stream starts with a reset
		{"7-5f0c2a91", 7, false, false},
		{"7-another-", 0, true, false},
		{"7-5f0c2a91-1234", 0, true, false},
		{"7-", 0, true, false},
		{"seven", 0, false, true},
		{"-5f0c2a91", 0, false, true},
		{"18446744073709551615", 0, false, true},
	} {
		after, foreign, err := positionOf(c.id, cluster)
		if after != c.after || foreign != c.foreign || (err != nil) != c.wrong {
			t.Errorf("%q: %d, %v, %v; want %+v", c.id, after, foreign, err, c)
		}
	}
}

const acceptEvents = "Accept: text/event-stream"

// readEvents returns the events of a stream, up to the first one that contains last. Each has its
// lines joined by spaces.
func readEvents(t *testing.T, r *bufio.Reader, last string) (events []string) {
	t.Helper()
	for event := ""; len(events) == 0 || !strings.Contains(events[len(events)-1], last); {
		line, err := r.ReadString('\n')
		if err != nil {
			t.Fatalf("after %q: %v", events, err)
		}
		event += line
		if line == "\n" {
			events, event = append(events, strings.Join(strings.Fields(event), " ")), ""
		}
	}
	return events
}

// TestEventSourceInterruptedInInitialValues checks that an EventSource has the ID 0 while it
// receives the current values, and that reconnecting with that ID starts with a reset. Other
// clients get no ID before the values are complete.
func TestEventSourceInterruptedInInitialValues(t *testing.T) {
	const (
		value  = `data: {"op":"put","key":"a","value":"1","revision":1}`
		reset  = "event: reset data: {}"
		synced = `event: synced data: {"revision":1} id: 1-5f0c2a91`
		none   = "id: 0 event: position data:"
	)
	for name, c := range map[string]struct{ headers, want []string }{
		"first connection": {[]string{acceptEvents}, []string{none, value, synced}},
		"interrupted":      {[]string{acceptEvents, "Last-Event-ID: 0"}, []string{"id: 0 " + reset, none, value, synced}},
		"another cluster":  {[]string{acceptEvents, "Last-Event-ID: 1-aaaaaaaa"}, []string{"id: 0 " + reset, none, value, synced}},
		"other client":     {[]string{"Last-Event-ID: 1-aaaaaaaa"}, []string{reset, value, synced}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store, _, l := serve(t, 1)
				store.put("a", "1")
				synctest.Wait()
				_, r := l.watch(t, "match=a&initial", c.headers...)
				if got := readEvents(t, r, syncedEvent); !slices.Equal(got, c.want) {
					t.Errorf("the stream is %q; want %q", got, c.want)
				}
			})
		})
	}
}

// TestEventSourceGetsDataWithEachID: Firefox, Safari and many libraries ignore an ID without data,
// and would then resume from an older one, or not at all.
func TestEventSourceGetsDataWithEachID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, _, l := serve(t, 2)
		store.put("a", "1")
		synctest.Wait()
		for query, id := range map[string]string{"match=a": "id: 1-5f0c2a91", "match=a&initial": "id: 0"} {
			_, r := l.watch(t, query, acceptEvents)
			want := []string{id + " event: position data:"}
			if got := readEvents(t, r, positionEvent); !slices.Equal(got, want) {
				t.Errorf("the stream of %s starts with %q; want %q", query, got, want)
			}
		}
	})
}

// TestOtherClientsGetALoneID: a script that reacts to each data line from curl gets no position event.
func TestOtherClientsGetALoneID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, _, l := serve(t, 2)
		for _, header := range []string{"Accept: */*", "User-Agent: Mozilla/5.0"} {
			_, r := l.watch(t, "match=a", header)
			const want = "id: 1-5f0c2a91\n\n"
			if got, err := r.Peek(len(want)); string(got) != want {
				t.Errorf("with %s, the stream starts with %q, %v; want %q", header, got, err, want)
			}
		}
	})
}

// recordingStore passes on the watchers that it creates.
type recordingStore struct {
	fake
	watchers chan *fanout.Watcher
}

func (s recordingStore) Watch(ctx context.Context, pattern string, o ...fanout.WatchOption) (*fanout.Watcher, error) {
	w, err := s.fake.Watch(ctx, pattern, o...)
	s.watchers <- w
	return w, err
}

// TestStreamEndsWithinBatch checks that a stream that ends within a batch, as at a shutdown, does
// not send the batch's ID. The client would show part of the batch, and resume after it.
func TestStreamEndsWithinBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, h, l := serve(t, 1)
		watchers := make(chan *fanout.Watcher, 1)
		h.node = serving{recordingStore{store, watchers}}
		_, r := l.watch(t, "match=>")
		readEvents(t, r, "id: 1-")
		store.ring.Push(&fanout.Event{Op: fanout.Put, Key: "a", Value: make([]byte, sendBytes), Revision: 2, BatchSize: 2})
		store.ring.Push(&fanout.Event{Op: fanout.Put, Key: "b", Revision: 2, Batch: 1, BatchSize: 2})
		store.ring.Flush()
		synctest.Wait() // the stream is blocked in the first change
		(<-watchers).Stop()
		rest, err := io.ReadAll(r)
		if text := string(rest); err != nil || !strings.Contains(text, `"key":"a"`) || strings.Contains(text, `"key":"b"`) {
			t.Fatalf("the stream did not end within the batch: %d bytes, %v", len(rest), err)
		} else if strings.Contains(text, "id: 2-") {
			t.Error("the stream contains the ID of the incomplete batch")
		}
	})
}
