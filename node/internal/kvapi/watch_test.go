package kvapi

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// TestIdleStreamIsNotSilent: an idle stream sends something at least every 30 s, because proxies close
// silent connections.
func TestIdleStreamIsNotSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, _, l := serve(t, 1)
		conn, r := l.watch(t, "match=a")
		for begun := time.Now(); time.Since(begun) < 10*time.Minute; {
			if err := conn.SetReadDeadline(time.Now().Add(20 * time.Second)); err != nil {
				t.Fatal(err)
			}
			line, err := r.ReadString('\n')
			if err != nil {
				t.Fatalf("after %v: %v", time.Since(begun), err)
			}
			if line != "\n" && !strings.HasPrefix(line, ":") && !strings.HasPrefix(line, "id: ") {
				t.Errorf("an idle stream says %q", line)
			}
		}
	})
}

// TestStreamSaysThatItMayBeStale: while the node has no leader, a client knows that changes may be missing. So does one
// that comes only then.
func TestStreamSaysThatItMayBeStale(t *testing.T) {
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
			t.Errorf("%s comes late", want)
		}
		store.alone.Store(true)
		wants(early, staleEvent)
		_, late := l.watch(t, "match=a")
		if line, err := late.ReadString('\n'); err != nil || line != "event: "+staleEvent+"\n" {
			t.Errorf("a new stream begins with %q, %v", line, err)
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
			t.Fatalf("after revision %d comes %s %s", s.last, name, data)
		}
		s.had[d.Revision], s.last = true, d.Revision
	}
}

// TestSlowStreamIsTold: a client that pauses learns exactly which changes it has lost. One that does
// not read for longer is disconnected. A healthy client beside them loses nothing and is not delayed.
func TestSlowStreamIsTold(t *testing.T) {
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
				t.Fatalf("change %d came after %v", i, took)
			}
		}
		if all.lost > 0 || len(all.had) != changes {
			t.Errorf("a healthy stream has %d changes of %d, and lost %d", len(all.had), changes, all.lost)
		}
		time.Sleep(stallTime / 2)
		some := seen{had: map[uint64]bool{}}
		some.until(t, slow, store.revision)
		if some.lost == 0 || some.lost+len(some.had) != changes {
			t.Errorf("a slow stream has %d changes and was told that it lost %d; there were %d", len(some.had), some.lost, changes)
		}
		time.Sleep(stallTime/2 + time.Second)
		synctest.Wait()
		if open := h.streams.open.Load(); open != 2 {
			t.Errorf("%d streams are open; want 2, without that which reads nothing", open)
		}
		stuck.SetReadDeadline(time.Now().Add(time.Second))
		if _, err := io.Copy(io.Discard, stuck); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Error("a client that reads nothing keeps its connection")
		}
	})
}

// TestSlowStreamsKeepFewBytes: clients that do not read lose large values before 1,024 of them wait,
// and are told so. All streams share the limit.
func TestSlowStreamsKeepFewBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, _, l := serve(t, 10)
		_, slow := l.watch(t, "match=a")
		l.watch(t, "match=b")
		value := make([]byte, 1<<20)
		for range streamBuffer {
			store.revision++
			store.ring.Push(&fanout.Event{Op: fanout.Put, Key: string('a' + rune(store.revision%2)), Value: value, Revision: store.revision})
			store.ring.Flush()
			synctest.Wait()
		}
		if held := store.registry.Stats().Pending * uint64(len(value)); held < streamBytes/2 || held > streamBytes+2*fanout.MinBufferBytes {
			t.Errorf("%d MiB wait for two slow streams; the limit is %d", held>>20, streamBytes>>20)
		}
		s := seen{had: map[uint64]bool{}}
		s.until(t, slow, 3) // revision 2 was on its way
		if s.lost == 0 {
			t.Errorf("after its first change a slow stream has revision %d, and was not told what it lost", s.last)
		}
	})
}

// TestStreamLimit: a watch above the limit is refused with advice, and the others continue.
func TestStreamLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, _, l := serve(t, 1)
		first, r := l.watch(t, "match=a")
		ask := func() string {
			conn, server := net.Pipe()
			defer conn.Close()
			l.conns <- server
			go io.WriteString(conn, "GET /v1/watch?match=a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
			conn.SetReadDeadline(time.Now().Add(time.Second))
			said, _ := io.ReadAll(conn) // an accepted watch does not end: then ReadAll fails at the deadline
			return string(said)
		}
		if said := ask(); !strings.HasPrefix(said, "HTTP/1.1 503 ") || !strings.Contains(said, "has reached its limit of 1 HTTP watches; use another node") {
			t.Errorf("one too many: %s", said)
		}
		store.put("a", "x")
		s := seen{had: map[uint64]bool{}}
		s.until(t, r, 1)
		first.Close()
		synctest.Wait()
		if said := ask(); !strings.HasPrefix(said, "HTTP/1.1 200 ") {
			t.Errorf("when there is room again: %s", said)
		}
	})
}

// TestWatchGoesOn: a client that comes back gets what has changed since, and no present values, also if it has asked for
// them at first. Each change has an id, to continue from.
func TestWatchGoesOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, _, l := serve(t, 1)
		store.put("a", "old")
		store.put("a", "new")
		_, r := l.watch(t, "match=a&initial", "Last-Event-ID: 1-5f0c2a91")
		for _, want := range []string{"id: 1-5f0c2a91", "", `data: {"op":"put","key":"a","value":"new","revision":2}`, "id: 2-5f0c2a91", ""} {
			if line, err := r.ReadString('\n'); err != nil || line != want+"\n" {
				t.Fatalf("the stream says %q, %v; want %q", line, err, want)
			}
		}
	})
}

// TestPosition: an event id from a cluster that was replaced is not used as a revision of the new cluster.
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
		{"0", 0, true, false}, // nothing is known since then, so the stream says that it begins anew
		{(&stream{cluster: cluster}).id(7), 7, false, false},
		{(&stream{cluster: "another-one"}).id(7), 0, true, false},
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
