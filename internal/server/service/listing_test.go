package service_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/keyhistory"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/kvtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

func since(values ...string) nats.Header { return nats.Header{protocol.HeaderSince: values} }

// TestListing checks the entries of replies to list and since requests, and the errors for bad
// requests.
func TestListing(t *testing.T) {
	backend := kvtest.NewBackend()
	k := kvtest.Start(t, backend)
	exotic := string(bytes.Repeat([]byte{0, ' ', 0xff, '\n'}, 250)) // 1,000 bytes
	for _, key := range []string{"a.x", "a.y", "b", exotic} {
		backend.Write(protocol.Operation{Key: key, Value: []byte("v\n")}, "")
	}
	backend.Write(protocol.Operation{Key: "a.x", Value: []byte{}}, "")
	backend.Oldest = 2
	ax, ay, b, odd := "a.x=@5", "a.y=v\n@2", "b=v\n@3", exotic+"=v\n@4"
	for _, c := range []struct {
		subject, pattern string
		header           nats.Header
		want             []string
		code             protocol.Code
		says             string
	}{
		{subject: "kv.list", want: []string{odd, ax, ay, b}},
		{subject: "kv.list", pattern: ">", want: []string{odd, ax, ay, b}},
		{subject: "kv.list", pattern: "a.*", want: []string{ax, ay}},
		{subject: "kv.list", pattern: fanout.SubjectForm(exotic), want: []string{odd}},
		{subject: "kv.list", pattern: "none.>"},
		{subject: "kv.list", pattern: ">\n", want: []string{odd, ax, ay, b}},
		{subject: "kv.list", pattern: "b\na.*\na.x", want: []string{ax, ay, b}},
		{subject: "kv.list", pattern: "a.*\n\nb", code: 400, says: "line 2 of the patterns is empty"},
		{subject: "kv.list", pattern: strings.Repeat("a\n", protocol.MaxPatterns+1), code: 413, says: "1025 patterns; the limit is 1024"},
		{subject: "kv.list.a", pattern: "a.x\nb", code: 400, says: "the subject allows only a and the keys under it"},
		{subject: "kv.since", pattern: "b\na.>", header: since("2"), want: []string{ax, b}},
		{subject: "kv.list.a", want: []string{ax, ay}},
		{subject: "kv.list.a", pattern: "a.*", want: []string{ax, ay}},
		{subject: "kv.list.a", pattern: "a.x", want: []string{ax}},
		{subject: "kv.list.a.x", pattern: "a.x", want: []string{ax}},
		{subject: "kv.list.a", pattern: "a"},
		{subject: "kv.list.a", pattern: ">", code: 400, says: "the subject allows only a and the keys under it"},
		{subject: "kv.list.a", pattern: "b", code: 400, says: "the subject allows only a and"},
		{subject: "kv.list.a", pattern: "*.x", code: 400, says: "the subject allows only a and"},
		{subject: "kv.list.a", pattern: "ab.x", code: 400, says: "the subject allows only a and"},
		{subject: "kv.list.a.x", pattern: "a.*", code: 400, says: "the subject allows only a.x and"},
		{subject: "kv.list.a*", pattern: "a*.x", code: 400, says: `write "a%2A"`},
		{subject: "kv.since.a", pattern: "b", header: since("2"), code: 400, says: "the subject allows only a and"},
		{subject: "kv.since.a", header: since("2"), want: []string{ax}},
		{subject: "kv.list", pattern: "a b", code: 400, says: `write "a%20b"`},
		{subject: "kv.list", pattern: "a.>.b", code: 400, says: "> may only be the last token"},
		{subject: "kv.list", pattern: strings.Repeat("x", 1<<19), code: 400, says: "the limit is"},
		{subject: "kv.list", header: since("1"), code: 400, says: protocol.HeaderSince},
		{subject: "kv.list", header: nats.Header{protocol.HeaderMinRev: {"1"}}, code: 400, says: protocol.HeaderMinRev},
		{subject: "kv.since"},
		{subject: "kv.since", pattern: "none.>"},
		{subject: "kv.since", header: since("2"), want: []string{odd, ax, b}},
		{subject: "kv.since", pattern: "a.*", header: since("2"), want: []string{ax}},
		{subject: "kv.since", header: since("5")},
		{subject: "kv.since", header: since("1"), code: 410, says: "the oldest is 2"},
		{subject: "kv.since", header: since("6"), code: 410, says: "the oldest is 2"},
		{subject: "kv.since", header: since("x"), code: 400, says: protocol.HeaderSince},
		{subject: "kv.since", header: since(""), code: 400, says: protocol.HeaderSince},
		{subject: "kv.since", header: since("2", "2"), code: 400, says: protocol.HeaderSince},
		{subject: "kv.since", header: nats.Header{protocol.HeaderIfRev: {"1"}}, code: 400, says: protocol.HeaderIfRev},
		{subject: "kv.since", pattern: "a b", code: 400, says: `write "a%20b"`},
	} {
		name := fmt.Sprintf("%s %.20q %v", c.subject, c.pattern, c.header)
		reader := k.Ask(c.subject, c.pattern, c.header)
		m, chunk, failure := reader.Next()
		switch {
		case c.code != 0:
			if failure == nil || failure.Code != c.code || !strings.Contains(failure.Description, c.says) {
				t.Errorf("%s: got %v, want a %d that mentions %q", name, failure, c.code, c.says)
			}
			if oldest := m.Header.Get(protocol.HeaderOldest); (oldest == "2") != (c.code == protocol.CodeGone) {
				t.Errorf("%s: header %s is %q, want 2 with CodeGone and only then", name, protocol.HeaderOldest, oldest)
			}
		case failure != nil || !chunk.Last || reader.Revision != 5 || !slices.Equal(reader.Keys(), c.want):
			t.Errorf("%s: %q at %d, last %v, %v; want %q at 5", name, reader.Keys(), reader.Revision, chunk.Last, failure, c.want)
		}
	}
	if log := k.Log.String(); log != "" {
		t.Errorf("want an empty log, got:\n%s", log)
	}
}

// TestListingChunks checks that a long list arrives completely and in order, at the revision at
// which it began, in chunks of the documented size.
func TestListingChunks(t *testing.T) {
	t.Parallel()
	backend := kvtest.NewBackend()
	k := kvtest.Start(t, backend, func(o *server.Options) { o.MaxPayload = 8 << 20 })
	const n = 20_000
	backend.Fill(n, 100)
	long := make([]byte, 3<<20)
	backend.Write(protocol.Operation{Key: "k.000100+", Value: long}, "")
	reader := k.Ask("kv.list", "k.>", nil)
	for last := false; !last; {
		m, c, failure := reader.Next()
		if failure != nil {
			t.Fatal(failure)
		}
		if len(m.Data) > protocol.ChunkBytes && len(m.Data) < len(long) {
			t.Errorf("chunk %d is %d bytes, want at most %d", c.Number, len(m.Data), protocol.ChunkBytes)
		}
		if c.Number == 2 {
			backend.Fill(n, 10) // these changes must not be visible
		}
		last = c.Last
		if !last {
			reader.Ack()
		}
	}
	if reader.Revision != n+1 || len(reader.Changes) != n+1 {
		t.Fatalf("got %d entries at revision %d, want %d for both", len(reader.Changes), reader.Revision, n+1)
	}
	at := 0
	for i := range n {
		if at == 101 {
			at++ // skip the long entry
		}
		if c := reader.Changes[at]; c.Key != fmt.Sprintf("k.%06d", i) || len(c.Value) != 100 || c.Revision != uint64(i+1) {
			t.Fatalf("entry %d is %s with %d bytes at revision %d, want k.%06d with 100 bytes at %d", at, c.Key, len(c.Value), c.Revision, i, i+1)
		}
		at++
	}
	if most := n*200/protocol.ChunkBytes + 3; reader.Chunks > most {
		t.Errorf("the list arrived in %d chunks, want at most %d", reader.Chunks, most)
	}
}

// TestUnacknowledgedChunks checks that a client that acknowledges nothing gets only as many
// chunks as may be unacknowledged, and then an error. Nothing of the list may remain in memory.
func TestUnacknowledgedChunks(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ entries, size, chunks int }{
		{2000, 1000, protocol.MaxOpenChunks},     // limited by the number of chunks
		{20, 300_000, 3},                         // limited by their size
		{3, 2 << 20, 1},                          // a single chunk may exceed the limit
		{100, protocol.MaxOpenBytes/4 - 100, 4},  // four chunks just fit
		{100, protocol.MaxOpenBytes/4 + 1000, 3}, // four chunks just do not fit
	} {
		backend := kvtest.NewBackend()
		k := kvtest.StartWith(t, backend, service.Options{AckTime: 100 * time.Millisecond}, func(o *server.Options) { o.MaxPayload = 4 << 20 })
		backend.Fill(c.entries, c.size)
		chunks, bytes, failure := k.Ask("kv.list", "", nil).UntilFailure()
		if chunks != c.chunks || failure == nil || failure.Code != protocol.CodeUnavailable || !strings.Contains(failure.Description, "chunk 1 was not acknowledged within 100ms") {
			t.Errorf("%+v: got %d chunks with %d bytes and then %v, want %d chunks and then a timeout for chunk 1", c, chunks, bytes, failure, c.chunks)
		}
		wait.Eventually(t, "the list's slot is free", func() bool { return k.Service.OpenListings() == 0 })
	}
}

// TestAcknowledgements checks that an acknowledgement covers its own chunk and all earlier ones,
// but only once, and that one for a chunk that was not sent has no effect.
func TestAcknowledgements(t *testing.T) {
	t.Parallel()
	backend := kvtest.NewBackend()
	k := kvtest.Start(t, backend)
	backend.Fill(5000, 1000)
	reader := k.Ask("kv.list", "", nil)
	subjects := make([]string, 0, protocol.MaxOpenChunks)
	for range protocol.MaxOpenChunks {
		m, _, failure := reader.Next()
		if failure != nil {
			t.Fatal(failure)
		}
		subjects = append(subjects, m.Reply)
	}
	head := strings.TrimSuffix(subjects[0], "1")
	for _, subject := range []string{
		head + "100", head + "18446744073709551616", head + "x", head + "0", head + "-1",
		strings.Replace(head, ".ack.", ".ack.x", 1) + "8",
		head[:len(head)-2] + "x.8",
		subjects[0], subjects[2], // these cover three chunks
		subjects[2], subjects[1],
	} {
		if err := k.Client.Publish(subject, nil); err != nil {
			t.Fatal(err)
		}
	}
	for range 3 {
		if _, _, failure := reader.Next(); failure != nil {
			t.Fatal(failure)
		}
	}
	natstest.Flush(t, k.Ctx, k.Client)
	k.Service.Stop()
	if chunks, _, failure := reader.UntilFailure(); chunks != protocol.MaxOpenChunks+3 || failure == nil {
		t.Errorf("got %d chunks and then %v, want %d and then an error", chunks, failure, protocol.MaxOpenChunks+3)
	}
}

// TestListingsShareALeadershipCheck checks that one proof of leadership is enough for all waiting
// lists and other reads.
func TestListingsShareALeadershipCheck(t *testing.T) {
	t.Parallel()
	backend := kvtest.NewBackend()
	backend.Proof = make(chan error)
	backend.Entered = make(chan struct{}, 10)
	k := kvtest.Start(t, backend)
	first := k.Ask("kv.list", "", nil)
	natstest.Receive(t, k.Ctx, "the first proof begins", backend.Entered)
	later := []*kvtest.ListReader{k.Ask("kv.list", "", nil), k.Ask("kv.since", "", since("0")), k.Ask("kv.since", "", nil)}
	r := k.Inbox(1)
	k.Send(r, 0, "kv.get.a", "")
	wait.Eventually(t, "the other reads wait", func() bool { return k.Service.WaitingReads() == 4 })
	backend.Write(protocol.Operation{Key: "a", Value: []byte("v")}, "")
	backend.Proof <- nil
	if failure := first.All(); failure != nil {
		t.Error(failure)
	}
	natstest.Receive(t, k.Ctx, "the next proof begins", backend.Entered)
	backend.Proof <- nil
	for i, reader := range later {
		if failure := reader.All(); failure != nil || reader.Revision != 1 || len(reader.Changes) != []int{1, 1, 0}[i] {
			t.Errorf("listing %d: got %q at revision %d, %v; want %d entries at revision 1", i, reader.Keys(), reader.Revision, failure, []int{1, 1, 0}[i])
		}
	}
	if _, a := k.Next(r); a.Value != "v" {
		t.Errorf("the reply to the get is %+v, want the value v", a)
	}
	if _, proofs := backend.Count(); proofs != 2 {
		t.Errorf("leadership was checked %d times, want 2", proofs)
	}
}

// TestListingWithoutLeadership checks that a list is rejected if the node cannot prove its
// leadership, and that the request does not keep its place.
func TestListingWithoutLeadership(t *testing.T) {
	t.Parallel()
	backend := kvtest.NewBackend()
	backend.Proof = make(chan error, 1)
	k := kvtest.Start(t, backend)
	for range service.MaxListings + 1 {
		backend.Proof <- &protocol.Error{Code: protocol.CodeUnavailable, Description: "no proof"}
		if failure := k.Ask("kv.list", "", nil).All(); failure == nil || failure.Description != "no proof" {
			t.Fatalf("the list ended with %v, want the error of the leadership check", failure)
		}
	}
	backend.Proof <- nil
	if failure := k.Ask("kv.list", "", nil).All(); failure != nil {
		t.Error(failure)
	}
}

// TestListingIsTooLargeForTheBroker checks the error for an entry that exceeds the NATS server's
// maximum payload.
func TestListingIsTooLargeForTheBroker(t *testing.T) {
	t.Parallel()
	backend := kvtest.NewBackend()
	k := kvtest.Start(t, backend, func(o *server.Options) { o.MaxPayload = 16 << 10 })
	backend.Fill(100, 8000)
	reader := k.Ask("kv.list", "", nil)
	if failure := reader.All(); failure != nil || len(reader.Changes) != 100 {
		t.Errorf("received %d entries and then %v, want 100 and no error", len(reader.Changes), failure)
	}
	backend.Write(protocol.Operation{Key: "large", Value: make([]byte, 16<<10)}, "")
	if failure := k.Ask("kv.list", "", nil).All(); failure == nil || failure.Code != protocol.CodeTooLarge {
		t.Errorf("a list with an oversized value ended with %v, want CodeTooLarge", failure)
	}
}

// TestListingWithoutReply checks that a list request without a reply subject does not read the
// state.
func TestListingWithoutReply(t *testing.T) {
	t.Parallel()
	backend := kvtest.NewBackend()
	k := kvtest.Start(t, backend)
	for range 2 * service.MaxListings {
		if err := k.Client.Publish("kv.list", nil); err != nil {
			t.Fatal(err)
		}
	}
	if failure := k.Ask("kv.list", "", nil).All(); failure != nil {
		t.Error(failure)
	}
	backend.Mu.Lock()
	defer backend.Mu.Unlock()
	if backend.Listed != 1 {
		t.Errorf("the state was read %d times, want once", backend.Listed)
	}
}

func TestReplicaListings(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	b := kvtest.NewReplicaBackend() // contains k=v at revision 1
	b.Backend.Newest = 5
	b.Reach(5)
	kvtest.StartReplica(t, k.Broker, b)
	for _, c := range []struct {
		subject string
		header  nats.Header
		code    protocol.Code
		says    string
	}{
		{subject: "kv.stale.list"},
		{subject: "kv.stale.list", header: nats.Header{protocol.HeaderMinRev: {"5"}}},
		{subject: "kv.stale.list", header: nats.Header{protocol.HeaderMinRev: {"x"}}, code: protocol.CodeBadRequest, says: protocol.HeaderMinRev},
		{subject: "kv.stale.list", header: since("0"), code: protocol.CodeBadRequest, says: protocol.HeaderSince},
		{subject: "kv.stale.since", header: since("0")},
		{subject: "kv.stale.list", header: nats.Header{protocol.HeaderMinRev: {protocol.Current}}},
		{subject: "kv.stale.since", header: since("6"), code: protocol.CodeGone, says: "the oldest is 0"},
		{subject: "kv.stale.list", header: nats.Header{protocol.HeaderMinRev: {"6"}}, code: protocol.CodeUnavailable, says: "has not reached revision 6"},
	} {
		reader := k.Ask(c.subject, "", c.header)
		failure := reader.All()
		switch {
		case c.code != 0:
			if failure == nil || failure.Code != c.code || !strings.Contains(failure.Description, c.says) {
				t.Errorf("%s %v: got %v, want a %d that mentions %q", c.subject, c.header, failure, c.code, c.says)
			}
		case failure != nil || !slices.Equal(reader.Keys(), []string{"k=v@1"}):
			t.Errorf("%s %v: got %q, %v; want k=v@1", c.subject, c.header, reader.Keys(), failure)
		}
	}
	waiting := k.Ask("kv.stale.since", "", nats.Header{protocol.HeaderMinRev: {"7"}})
	natstest.Receive(t, k.Ctx, "the list waits for its revision", b.Waiting)
	b.Reach(7)
	if failure := waiting.All(); failure != nil || waiting.Revision != 7 {
		t.Errorf("the list is at revision %d, %v; want revision 7", waiting.Revision, failure)
	}
}

// TestReplyIncludesClusterID: a client that asks for the cluster gets its ID, in the first chunk.
func TestReplyIncludesClusterID(t *testing.T) {
	t.Parallel()
	k := kvtest.StartWith(t, kvtest.NewBackend(), service.Options{Cluster: func() string { return "c1" }})
	for _, op := range []string{"kv.list", "kv.since"} {
		for _, asked := range []bool{false, true} {
			m := &nats.Msg{Subject: op, Data: []byte(">"), Header: nats.Header{}}
			want := ""
			if asked {
				m.Header[protocol.HeaderCluster] = []string{"?"}
				want = "c1"
			}
			reply, err := k.Client.RequestMsgWithContext(k.Ctx, m)
			if err != nil {
				t.Fatal(err)
			}
			if chunk, err := protocol.DecodeChunk(reply); err != nil || chunk.Cluster != want {
				t.Errorf("%s, cluster ID requested: %v: got %q, %v; want %q", op, asked, chunk.Cluster, err, want)
			}
		}
	}
}

// historian is a backend with an empty history for every key.
type historian struct {
	*kvtest.ReplicaBackend
}

func (historian) History(string) ([]keyhistory.Version, error) { return nil, nil }

// TestBulkReadsOverNATSShareOneLimit: lists, cached or not, and histories wait for a turn, but a
// get does not.
func TestBulkReadsOverNATSShareOneLimit(t *testing.T) {
	t.Parallel()
	k, pace := kvtest.Start(t, kvtest.NewBackend()), service.NewPace()
	b := historian{ReplicaBackend: kvtest.NewReplicaBackend()}
	b.Fill(300, 1000)
	options := service.Options{Conn: natstest.Dial(t, k.Broker.ClientURL()), Version: "1.0.0", Pace: pace}
	replica, err := service.StartReplica(b, options)
	if err != nil {
		t.Fatal(err)
	}
	defer replica.Stop()
	leader, err := service.Start(b, service.Options{Conn: options.Conn, Version: "1.0.0", Pace: pace, Subjects: protocol.Subjects{KV: "leader"}})
	if err != nil {
		t.Fatal(err)
	}
	defer leader.Stop()
	history := nats.Header{protocol.HeaderHistory: {"true"}}
	for _, c := range []struct {
		name, subject string
		header        nats.Header
	}{
		{"a list", "kv.stale.list", nil},
		{"a cached list", "kv.stale.list", nil},
		{"a list at the leader", "leader.list", nil},
		{"a history", "kv.stale.get.k", history},
		{"a history at the leader", "leader.get.k", history},
	} {
		release := pace.Occupy()
		reply := k.Ask(c.subject, "", c.header)
		wait.Eventually(t, c.name+" waits for a turn", func() bool { return pace.Readers() == 1 })
		for _, get := range []string{"kv.stale.get.k", "leader.get.k"} {
			if got := k.Request(get, "", nil); got.Value != "v" {
				t.Errorf("%s while %s waits = %+v, want the value v", get, c.name, got)
			}
		}
		release()
		if c.header == nil {
			if err := reply.All(); err != nil {
				t.Errorf("%s: %v", c.name, err)
			}
		}
		wait.Eventually(t, c.name+" has finished its turns", func() bool { return pace.Readers() == 0 })
	}
}

// TestSilentClientsReleaseTheirSlots checks that lists without acknowledgements make room for
// others, and continue when their clients do.
func TestSilentClientsReleaseTheirSlots(t *testing.T) {
	t.Parallel()
	backend := kvtest.NewBackend()
	k := kvtest.StartWith(t, backend, service.Options{AckTime: 30 * time.Second})
	backend.Fill(2*protocol.MaxOpenChunks, protocol.ChunkBytes)
	var silent []*kvtest.ListReader
	for i := range service.MaxListings {
		reader := k.Ask("kv.list", "", nil)
		if _, _, failure := reader.Next(); failure != nil {
			t.Fatalf("list %d: %v", i, failure)
		}
		silent = append(silent, reader)
	}
	wait.Eventually(t, "another list is served", func() bool { return k.Ask("kv.list", "", nil).All() == nil })
	if failure := silent[0].All(); failure != nil {
		t.Errorf("the oldest list ended with %v, want all of its entries", failure)
	}
}

// TestListingsAreBounded checks the limit for the number of lists that are sent at a time.
func TestListingsAreBounded(t *testing.T) {
	t.Parallel()
	backend := kvtest.NewBackend()
	k := kvtest.StartWith(t, backend, service.Options{AckTime: time.Hour})
	backend.Fill(2000, 1000)
	var open []*kvtest.ListReader
	for i := range service.MaxListings {
		reader := k.Ask([]string{"kv.list", "kv.since"}[i%2], "", map[bool]nats.Header{true: since("0")}[i%2 == 1])
		if _, _, failure := reader.Next(); failure != nil {
			t.Fatalf("listing %d: %v", i, failure)
		}
		open = append(open, reader)
	}
	for _, reader := range []*kvtest.ListReader{k.Ask("kv.list", "", nil), k.Ask("kv.since", "", since("0"))} {
		if failure := reader.All(); failure == nil || failure.Code != protocol.CodeBusy {
			t.Errorf("one list too many: %v, want 429", failure)
		}
	}
	// A request for the revision alone needs no place.
	if failure := k.Ask("kv.since", "", nil).All(); failure != nil {
		t.Error(failure)
	}
	if failure := open[0].All(); failure != nil {
		t.Fatal(failure)
	}
	wait.Eventually(t, "the list's slot is free", func() bool { return k.Service.OpenListings() < service.MaxListings })
	if failure := k.Ask("kv.list", "", nil).All(); failure != nil {
		t.Error(failure)
	}
}

// TestListingEndsWithItsService checks that Stop ends all open lists with an error and waits
// for them.
func TestListingEndsWithItsService(t *testing.T) {
	backend := kvtest.NewBackend()
	k := kvtest.Start(t, backend)
	b := kvtest.NewReplicaBackend()
	b.Backend = backend
	r := kvtest.StartReplica(t, k.Broker, b)
	backend.Fill(2000, 1000)
	var open []*kvtest.ListReader
	for _, subject := range []string{"kv.list", "kv.stale.list"} {
		for range 3 {
			reader := k.Ask(subject, "", nil)
			for range protocol.MaxOpenChunks {
				if _, _, failure := reader.Next(); failure != nil {
					t.Fatal(failure)
				}
			}
			open = append(open, reader)
		}
	}
	waiting := k.Ask("kv.stale.list", "", nats.Header{protocol.HeaderMinRev: {"1000000"}})
	natstest.Receive(t, k.Ctx, "the list waits for its revision", b.Waiting)
	k.Service.Stop()
	r.Stop()
	if natstest.GoroutineIn("service.(*listings)", "service.(*listing)") {
		t.Error("Stop returned before its listings ended")
	}
	for i, reader := range append(open, waiting) {
		if _, _, failure := reader.Next(); failure == nil || failure.Code != protocol.CodeUnavailable || !strings.HasPrefix(failure.Description, "this node ") {
			t.Errorf("listing %d ended with %v, want CodeUnavailable from this node", i, failure)
		}
	}
}

// TestListingAfterStop checks that requests are rejected if the subscription delivers them only
// after Stop was called.
func TestListingAfterStop(t *testing.T) {
	t.Parallel()
	for subject, begin := range map[string]func(*testing.T, *kvtest.KV) stopping{
		"kv.list": func(_ *testing.T, k *kvtest.KV) stopping { return k.Service },
		"kv.stale.list": func(t *testing.T, k *kvtest.KV) stopping {
			return kvtest.StartReplica(t, k.Broker, kvtest.NewReplicaBackend())
		},
	} {
		t.Run(subject, func(t *testing.T) {
			for range 10 { // the handler may get the lock several times before Stop does, and process all requests
				k := kvtest.Start(t, kvtest.NewBackend())
				if tooLate(k, begin(t, k), subject) > 0 {
					return
				}
			}
			t.Error("in all ten attempts, every request was processed before the service stopped")
		})
	}
}

// stopping is a service that can be stopped while its handlers wait.
type stopping interface {
	Hold() (release func())
	Left() bool
	Conn() *nats.Conn
	Stop()
}

// tooLate stops s while requests wait for its handlers, and returns how many of them it rejects.
func tooLate(k *kvtest.KV, s stopping, subject string) (refused int) {
	k.T.Helper()
	release := wait.Release(k.T, s.Hold())
	var asked []*kvtest.ListReader
	for range service.MaxListings {
		asked = append(asked, k.Ask(subject, "", nil))
	}
	natstest.Flush(k.T, k.Ctx, k.Client)
	natstest.Flush(k.T, k.Ctx, s.Conn()) // all requests have arrived
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		s.Stop()
	}()
	wait.Eventually(k.T, "the service is stopping", s.Left)
	release()
	natstest.Receive(k.T, k.Ctx, "Stop returns", stopped)
	for _, reader := range asked {
		switch failure := reader.All(); {
		case failure == nil:
		case failure.Code != protocol.CodeUnavailable:
			k.T.Errorf("%s: %v, want 503", subject, failure)
		default:
			refused++
		}
	}
	return refused
}

// TestResumeList checks that a list can be resumed after any key: from the same state while
// that is kept, and otherwise from the current one.
func TestResumeList(t *testing.T) {
	t.Parallel()
	backend := kvtest.NewBackend()
	k := kvtest.StartWith(t, backend, service.Options{AckTime: 100 * time.Millisecond})
	backend.Fill(2000, 1000)
	first := k.Ask("kv.list", "", nil)
	if _, _, failure := first.Next(); failure != nil {
		t.Fatal(failure)
	}
	k.WaitInterrupted()
	backend.Write(protocol.Operation{Key: "k.001998", Delete: true}, "")
	backend.Write(protocol.Operation{Key: "z é%", Value: []byte("new")}, "")

	rest := func(after, at string) *kvtest.ListReader {
		t.Helper()
		reader := k.Ask("kv.list", "", nats.Header{protocol.HeaderAfter: {after}, protocol.HeaderAt: {at}})
		if failure := reader.All(); failure != nil {
			t.Fatal(failure)
		}
		return reader
	}
	if same := rest("k.001997", fmt.Sprint(first.Revision)); same.Revision != first.Revision || len(same.Changes) != 2 || same.Changes[0].Key != "k.001998" {
		t.Errorf("with the state kept: %d keys at revision %d; want 2 at %d", len(same.Changes), same.Revision, first.Revision)
	}
	k.Restart()
	if now := rest("k.001997", fmt.Sprint(first.Revision)); now.Revision != first.Revision+2 || len(now.Changes) != 2 || now.Changes[0].Key != "k.001999" {
		t.Errorf("with the state dropped: got the keys %q at revision %d, want 2 keys from k.001999 at %d", now.Keys(), now.Revision, first.Revision+2)
	}
	if end := rest("z%20%C3%A9%25", "0"); len(end.Changes) != 0 {
		t.Errorf("after the last key: %q, want none", end.Keys())
	}
	for name, value := range map[string]string{protocol.HeaderAfter: "%zz", protocol.HeaderAt: "7"} {
		if failure := k.Ask("kv.list", "", nats.Header{name: {value}}).All(); failure == nil || failure.Code != protocol.CodeBadRequest {
			t.Errorf("a list with %s set to %s ended with %v, want CodeBadRequest", name, value, failure)
		}
	}
}

// TestClientCanEndAList checks that a client can end a list, which otherwise waits for
// acknowledgements.
func TestClientCanEndAList(t *testing.T) {
	t.Parallel()
	backend := kvtest.NewBackend()
	k := kvtest.StartWith(t, backend, service.Options{AckTime: time.Hour})
	backend.Fill(2000, 1000)
	first, _, failure := k.Ask("kv.list", "", nil).Next()
	if failure != nil {
		t.Fatal(failure)
	}
	if err := k.Client.Publish(first.Reply, []byte("enough")); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the list's slot is free", func() bool { return k.Service.OpenListings() == 0 })
}
