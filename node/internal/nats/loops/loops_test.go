package loops

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// scene is a table and its monitor, with a clock that the test moves.
type scene struct {
	*Table
	monitor  monitor
	now      time.Time
	rejected []string // reply subjects
}

func newScene(memory int64) *scene {
	s := &scene{Table: New(protocol.Subjects{}, memory), now: time.Now()}
	s.attached, s.isOpen = true, func(id uint64) bool { return id != 0 }
	s.monitor = monitor{last: View{Routes: map[string]uint64{"n2": 1, "n3": 1}, Leaders: []string{"n2"}, Term: 1}, closed: make(map[string]time.Time)}
	return s
}

func (s *scene) PublishMsg(m *nats.Msg) error {
	s.rejected = append(s.rejected, m.Subject)
	return nil
}

func (*scene) FlushTimeout(time.Duration) error { return nil }

// send adds a request, which is stale if its reply subject says so.
func (s *scene) send(client int, pattern string, position int, reply string) {
	m := message{subject: "kv.since", reply: reply, wait: 5 * time.Second, position: fmt.Append(nil, position), payload: []byte(pattern)}
	if strings.HasPrefix(reply, "stale") {
		m.subject, m.stale = "kv.stale.since", true
	}
	s.add(uint64(client), &m, s.now)
	s.now = s.now.Add(time.Microsecond)
}

func (s *scene) change(edit func(*View)) {
	next := s.monitor.last
	edit(&next)
	for _, lost := range s.monitor.observe(next, s.now) {
		s.release(lost)
	}
}

func (s *scene) replaceRoute(node string) {
	s.change(func(v *View) {
		v.Routes = map[string]uint64{"n2": v.Routes["n2"], "n3": v.Routes["n3"]}
		v.Routes[node]++
	})
}

// after lets time pass, and returns the reply subjects that are rejected.
func (s *scene) after(d time.Duration) []string {
	s.now, s.rejected = s.now.Add(d), nil
	s.rejectDue(s, s.now)
	return s.rejected
}

func (s *scene) want(t *testing.T, d time.Duration, want ...string) {
	t.Helper()
	if got := s.after(d); !slices.Equal(got, want) {
		t.Fatalf("after %v, %q were rejected, want %q", d, got, want)
	}
}

func TestRequestsForALostLeaderWaitForTheNext(t *testing.T) {
	s := newScene(1 << 30)
	s.send(1, "k", 1, "fresh")
	s.send(1, "k", 1, "stale")
	s.replaceRoute("n2")
	s.want(t, pollPeriod, "stale")
	began := s.now
	s.send(2, "k", 1, "served by the next leader")
	s.change(func(v *View) { v.Term, v.Began, v.Leaders = 2, began, []string{"n3"} })
	s.want(t, pollPeriod, "fresh")
	s.want(t, 2*electionWait)

	s.replaceRoute("n3")
	s.want(t, electionWait+pollPeriod, "served by the next leader")
	s.send(1, "k", 1, "without a quorum")
	s.change(func(v *View) { v.Leaderless = true })
	s.want(t, pollPeriod, "without a quorum")
}

// TestFleetIsReleasedGradually: busy loops also have requests that were served, which must not delay
// those that wait.
func TestFleetIsReleasedGradually(t *testing.T) {
	const fleet = 2000
	s := newScene(1 << 30)
	for client := range fleet {
		for position := range 10 {
			s.send(client, "k", position, fmt.Sprint("stale.", position))
		}
	}
	s.replaceRoute("n3")
	first := s.after(pollPeriod)
	if len(first) == 0 || len(first) > fleet/3 || slices.ContainsFunc(first, func(reply string) bool { return reply != "stale.9" }) {
		t.Errorf("%d requests were rejected first, want a part of the last ones", len(first))
	}
	if all := len(first) + len(s.after(releaseTime)); all != fleet*keptRequests {
		t.Errorf("%d requests were rejected, want %d", all, fleet*keptRequests)
	}
}

func TestFlappingRouteReleasesOnlyOverdueRequests(t *testing.T) {
	s := newScene(1 << 30)
	s.replaceRoute("n3")
	s.send(1, "idle", 1, "stale.idle")
	s.send(1, "busy", 1, "stale.served")
	s.send(1, "busy", 2, "stale.busy")
	s.replaceRoute("n3")
	s.want(t, time.Second, "stale.busy")
	for range 3 {
		s.replaceRoute("n3")
		s.want(t, time.Second) // it is not overdue yet
	}
	s.want(t, time.Second, "stale.idle", "stale.served")
}

// TestIdenticalLoopsAreAllKept: one loop's request is stuck at a frozen node while its twins continue.
func TestIdenticalLoopsAreAllKept(t *testing.T) {
	s := newScene(1 << 30)
	for position := range 10 {
		for twin := position; twin < 100; twin++ {
			s.send(1, "k", position, fmt.Sprint("stale.", twin, ".", position))
		}
	}
	s.replaceRoute("n3")
	if !slices.Contains(s.after(releaseTime), "stale.0.0") {
		t.Error("the first loop's request was not rejected")
	}
}

func TestTableIsBounded(t *testing.T) {
	s := newScene(64 << 20)
	for i := range 10_000 {
		s.send(1, fmt.Sprint("k", i), 1, "stale.flood")
		s.send(1, "k0", 1, "stale.flood")
	}
	for i := range 100 {
		s.send(1, fmt.Sprint("k", i), 2, strings.Repeat("x", service.MaxReplyBytes))
	}
	s.send(2, "k", 1, "stale.other")
	if s.bytes > s.limit/connectionShare+2*loopBytes {
		t.Errorf("one connection takes %d of %d bytes", s.bytes, s.limit)
	}
	s.replaceRoute("n3")
	if !slices.Contains(s.after(releaseTime), "stale.other") {
		t.Error("one connection has displaced another's request")
	}
	for client := range 10_000 {
		s.send(client, "k", 1, "stale.fleet")
	}
	if _, complete := s.List(s.now); complete || s.bytes > s.limit {
		t.Errorf("the table takes %d of %d bytes, and its listing is complete: %v", s.bytes, s.limit, complete)
	}
	s.now = s.now.Add(listedTime + time.Second)
	s.sweep(s.now)
	if _, complete := s.List(s.now); !complete || s.bytes != 0 || len(s.connections) != 0 {
		t.Errorf("after all loops have ended, %d connections take %d bytes, and the listing is complete: %v", len(s.connections), s.bytes, complete)
	}
}

func TestQuietLoopStaysListedWhileConnected(t *testing.T) {
	s := newScene(1 << 30)
	s.send(0, "closed", 1, "a")
	s.send(1, "open", 1, "b")
	s.now = s.now.Add(listedTime - time.Second)
	s.sweep(s.now)
	if loops, complete := s.List(s.now); len(loops) != 1 || loops[0].Payload != "open" || !complete {
		t.Errorf("List = %+v, %v; want the loop of the open connection", loops, complete)
	}
}

// TestStopRepliesOnlyWhereTheServiceWould: a reply on a subject of the store would be a write, or an
// event. The requests arrive before and after the stop.
func TestStopRepliesOnlyWhereTheServiceWould(t *testing.T) {
	s, err := server.NewServer(&server.Options{DontListen: true, NoSigs: true, NoLog: true})
	if err != nil {
		t.Fatal(err)
	}
	table := New(protocol.Subjects{}, 1<<30)
	Attach(table, s)
	s.Start()
	t.Cleanup(s.Shutdown)
	connect := func() *nats.Conn {
		conn, err := nats.Connect("", nats.InProcessServer(s), nats.Timeout(wait.Timeout))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(conn.Close)
		return conn
	}
	node, client, observer, seen := connect(), connect(), connect(), make(chan *nats.Msg, 100)
	flush := func(conn *nats.Conn) {
		if err := conn.FlushWithContext(wait.Bounded(t)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := observer.ChanSubscribe(">", seen); err != nil {
		t.Fatal(err)
	}
	flush(observer)
	send := func(inbox string) {
		for _, reply := range []string{"", "kv.delete.k", "watch.k", "$SYS.x", strings.Repeat("x", service.MaxReplyBytes+1), inbox} {
			client.PublishMsg(&nats.Msg{Subject: "kv.stale.since.app", Reply: reply, Header: nats.Header{"kv-follow": {"1m"}}})
		}
		client.PublishMsg(&nats.Msg{Subject: "kv.since", Reply: "_INBOX.replay", Data: []byte("\r\nKv-Follow: 5s\r\n\r\n")})
		flush(client)
	}
	send("_INBOX.before")
	table.Stop(node)
	send("_INBOX.after")
	flush(node)
	flush(observer)
	var got []string
	for len(seen) > 0 {
		if m := <-seen; m.Header.Get(micro.ErrorCodeHeader) == "503" {
			got = append(got, m.Subject)
		}
	}
	if want := []string{"_INBOX.before", "_INBOX.after"}; !slices.Equal(got, want) {
		t.Errorf("the node replied on %.40q, want %q", got, want)
	}
}
