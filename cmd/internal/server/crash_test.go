package server

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/protocol"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

// witness records all messages that nodes publish.
type witness struct {
	t        *testing.T
	messages chan *natsgo.Msg
	events   map[uint64]int // how often each revision was published
	resets   []nats.Range
	beacons  int
}

func newWitness(t *testing.T, conn *natsgo.Conn) *witness {
	t.Helper()
	w := &witness{t: t, messages: make(chan *natsgo.Msg, 1<<18), events: make(map[uint64]int)}
	for _, subject := range []string{"watch.>", "_watch.>"} {
		if _, err := conn.ChanSubscribe(subject, w.messages); err != nil {
			t.Fatal(err)
		}
	}
	if err := conn.Flush(); err != nil {
		t.Fatal(err)
	}
	return w
}

func (w *witness) record(m *natsgo.Msg) {
	w.t.Helper()
	var s nats.Subjects
	if err := s.Check(); err != nil {
		w.t.Fatal(err)
	}
	switch m.Subject {
	case s.Beacon():
		w.beacons++
	case s.Ack(): // acknowledgement of the node's own broker
	case s.Reset():
		r, err := protocol.DecodeReset(m)
		if err != nil {
			w.t.Fatal(err)
		}
		w.resets = append(w.resets, r.Range)
	default:
		e, err := s.DecodeEvent(m)
		if err != nil {
			w.t.Fatal(err)
		}
		w.events[e.Revision]++
	}
}

// drain records the messages that have arrived.
func (w *witness) drain() {
	for len(w.messages) > 0 {
		w.record(<-w.messages)
	}
}

// until records messages until a revision has been published.
func (w *witness) until(revision uint64) {
	w.t.Helper()
	ctx := bounded(w.t)
	for w.events[revision] == 0 {
		select {
		case m := <-w.messages:
			w.record(m)
		case <-ctx.Done():
			w.t.Fatalf("revision %d was not published within %v", revision, limit)
		}
	}
}

func (w *witness) lost(revision uint64) bool {
	for _, r := range w.resets {
		if r.From <= revision && revision <= r.To {
			return true
		}
	}
	return false
}

// announcedRevision returns the revision in the node's record of published events, or 0 if there is
// none.
func announcedRevision(t *testing.T, dir string) uint64 {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(dir, "announced"))
	if os.IsNotExist(err) {
		return 0
	}
	if err != nil {
		t.Fatal(err)
	}
	var record struct{ Revision uint64 }
	if err := json.Unmarshal(data, &record); err != nil {
		t.Fatalf("record %q: %v", data, err)
	}
	return record.Revision
}

func valueOf(key string, size int) []byte {
	return []byte(strings.Repeat(key+" ", size/(len(key)+1)))
}

// write puts keys with values of this size until the node is gone, and returns the revisions of the
// acknowledged writes. It calls enough after many writes.
func write(conn *natsgo.Conn, writer, many, size int, enough func()) map[string]uint64 {
	acknowledged := make(map[string]uint64)
	for i := 0; ; i++ {
		key := fmt.Sprintf("crash.%d.%d", writer, i)
		reply, err := conn.Request("kv.put."+key, valueOf(key, size), limit)
		if err != nil {
			return acknowledged
		}
		revision, err := strconv.ParseUint(reply.Header.Get(protocol.HeaderRev), 10, 64)
		if err != nil {
			return acknowledged
		}
		acknowledged[key] = revision
		if len(acknowledged) == many {
			enough()
		}
	}
}

// TestCrash kills a node during writes, and starts it again. No acknowledged write is lost. Each was
// published before or after the crash, or is in a range that was announced as lost. Nothing is
// published again that the record had as published.
func TestCrash(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for name, c := range map[string]struct {
		size  int // bytes of a value
		flags []string
	}{
		"log only":         {30, nil},
		"beside snapshots": {4000, []string{"--max-log-bytes", "1048576"}},
	} {
		cases.Run(t, name, func(t *testing.T) {
			testCrash(t, c.size, c.flags)
		})
	}
}

func testCrash(t *testing.T, size int, flags []string) {
	const writers = 8
	many := 50 + rand.IntN(100)                   // writes of each writer before the kill
	dir, addr := t.TempDir(), freeport.Address(t) // the restarted node uses the same address
	first := startProcess(t, nil, with(nodeArgs(dir, flags...), "--nats", addr)...)
	url := first.url()
	before := newWitness(t, dial(t, url))

	first.ready()
	recordable := putSome(t, dial(t, url), "recorded", 100)["recorded.99"]
	if !poll(limit, func() bool { return announcedRevision(t, dir) >= recordable }) {
		t.Fatalf("no record of revision %d", recordable)
	}

	written := make([]map[string]uint64, writers)
	enough := make(chan struct{})
	var once sync.Once
	var wg sync.WaitGroup
	for i := range writers {
		// Without reconnects, a lost connection ends its writer.
		conn := natstest.Connect(t, url, natsgo.NoReconnect())
		wg.Go(func() { written[i] = write(conn, i, many, size, func() { once.Do(func() { close(enough) }) }) })
	}
	select {
	case <-enough:
	case <-bounded(t).Done():
		t.Fatal("the writers make no progress")
	}
	first.kill()
	wg.Wait()
	before.drain()
	recorded := announcedRevision(t, dir)

	// The node restarts at the same address. The witness has to connect before anything is published. If it is too
	// late, the node is killed again. As the record is still the same then, everything is published again.
	var second *process
	var conn *natsgo.Conn
	var after *witness
	for try := 0; second == nil; try++ {
		second = startProcess(t, nil, "--data", dir, "--nats", addr, "--http", "off")
		conn = connectSoon(t, url)
		after = newWitness(t, conn)
		if strings.Contains(second.stdout.String(), "ready") {
			second.kill()
			if try == 20 || announcedRevision(t, dir) != recorded {
				t.Fatal("the node was ready before the witness")
			}
			second = nil
		}
	}
	second.ready()
	reply, err := conn.Request("kv.put.marker", nil, limit)
	if err != nil {
		t.Fatal(err)
	}
	marker, err := strconv.ParseUint(reply.Header.Get(protocol.HeaderRev), 10, 64)
	if err != nil {
		t.Fatalf("put after the crash: %v", reply.Header)
	}
	after.until(marker)

	count := 0
	for _, acknowledged := range written {
		for key, revision := range acknowledged {
			count++
			got, err := conn.Request("kv.get."+key, nil, limit)
			if err != nil {
				t.Fatal(err)
			}
			if string(got.Data) != string(valueOf(key, size)) || got.Header.Get(protocol.HeaderRev) != fmt.Sprint(revision) {
				t.Fatalf("acknowledged write of %s at %d is lost: %q %v", key, revision, got.Data, got.Header)
			}
			if before.events[revision]+after.events[revision] == 0 && !after.lost(revision) {
				t.Errorf("acknowledged write of %s at %d was neither published nor announced as lost", key, revision)
			}
		}
	}
	for revision := range after.events {
		if revision <= recorded {
			t.Errorf("revision %d was published again, but the record had %d", revision, recorded)
		}
	}
	t.Logf("%d acknowledged, record at %d, %d published before and %d after the crash, resets %v",
		count, recorded, len(before.events), len(after.events), after.resets)
	if len(after.resets) > 0 {
		t.Errorf("resets %v; want none, because there is a record, and the ring holds everything after it", after.resets)
	}
}

// TestCrashWithoutRecord: a node whose record of published events is missing or unreadable announces
// everything as lost.
func TestCrashWithoutRecord(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for name, spoil := range map[string]func(path string) error{
		"gone":       os.Remove,
		"unreadable": func(path string) error { return os.WriteFile(path, []byte{0, 0, 0, 0}, 0o600) },
		"of another cluster": func(path string) error {
			return os.WriteFile(path, []byte(`{"cluster":"another","term":99,"revision":3}`), 0o600)
		},
	} {
		cases.Run(t, name, func(t *testing.T) {
			dir := t.TempDir()
			first := startProcess(t, nil, nodeArgs(dir)...)
			reply, err := dial(t, first.url()).Request("kv.put.k", []byte("v"), limit)
			if err != nil {
				t.Fatal(err)
			}
			last, err := strconv.ParseUint(reply.Header.Get(protocol.HeaderRev), 10, 64)
			if err != nil {
				t.Fatal(reply.Header)
			}
			first.signal(os.Interrupt)
			if code := first.exit(); code != cli.OK {
				t.Fatalf("exit code %d", code)
			}
			if err := spoil(filepath.Join(dir, "announced")); err != nil {
				t.Fatal(err)
			}

			second := startProcess(t, nil, nodeArgs(dir)...)
			conn := dial(t, second.url())
			w := newWitness(t, conn)
			second.ready()
			if reply, err = conn.Request("kv.put.k", []byte("w"), limit); err != nil {
				t.Fatal(err)
			}
			next, err := strconv.ParseUint(reply.Header.Get(protocol.HeaderRev), 10, 64)
			if err != nil {
				t.Fatal(reply.Header)
			}
			w.until(next)
			// The reset may have been published before this connection was made. The beacon
			// repeats it.
			beaconed := resetOfBeacon(t, conn)
			if !w.lost(last) && (beaconed == nil || beaconed.From != 1 || beaconed.To != last) {
				t.Errorf("resets %v, in the beacon %v; want 1 to %d", w.resets, beaconed, last)
			}

			// The new record is valid: another restart announces no loss.
			second.signal(os.Interrupt)
			if code := second.exit(); code != cli.OK {
				t.Fatalf("exit code %d", code)
			}
			third := startProcess(t, nil, nodeArgs(dir)...)
			conn = dial(t, third.url())
			third.ready()
			if again := resetOfBeacon(t, conn); again != nil {
				t.Errorf("reset %v again", again)
			}
		})
	}
}

// TestLogEndsBelowRecord: a log that has lost its end is reported as damaged, because the record has a
// later revision.
func TestLogEndsBelowRecord(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	first := startProcess(t, nil, nodeArgs(dir)...)
	if _, err := dial(t, first.url()).Request("kv.put.k", []byte("v"), limit); err != nil {
		t.Fatal(err)
	}
	first.signal(os.Interrupt)
	if code := first.exit(); code != cli.OK {
		t.Fatalf("exit code %d", code)
	}
	path := filepath.Join(dir, "announced")
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var record map[string]any
	if err := json.Unmarshal(data, &record); err != nil {
		t.Fatal(err)
	}
	record["revision"] = uint64(1 << 40)
	if data, err = json.Marshal(record); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	second := startProcess(t, nil, nodeArgs(dir)...)
	if code := second.exit(); code != cli.Failed {
		t.Errorf("exit code %d, want %d", code, cli.Failed)
	}
	if said := second.stderr.String(); strings.Count(said, "\n") != 1 || !strings.Contains(said, "changes up to 1099511627776 were published; delete") {
		t.Errorf("said %q", said)
	}
}

// resetOfBeacon returns the last reset from the next beacon.
func resetOfBeacon(t *testing.T, conn *natsgo.Conn) *nats.Range {
	t.Helper()
	sub, err := conn.SubscribeSync("_watch.beacon")
	if err != nil {
		t.Fatal(err)
	}
	m, err := sub.NextMsgWithContext(bounded(t))
	if err != nil {
		t.Fatal(err)
	}
	b, err := protocol.DecodeBeacon(m)
	if err != nil {
		t.Fatal(err)
	}
	return b.Reset
}
