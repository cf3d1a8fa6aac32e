package service

import (
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// scripted is a service whose store hands each write to the test.
type scripted struct {
	Store
	t       *testing.T
	service *Service
	conn    *nats.Conn
	log     natstest.LogBuffer

	proposals chan proposal
	dropped   atomic.Int64
	publishes atomic.Int32 // a Backlog
}

type proposal struct {
	Write
	started func(Pending, error)
}

func startScripted(t *testing.T, memory int64) *scripted {
	broker, _ := natstest.StartBroker(t)
	s := &scripted{t: t, conn: natstest.Dial(t, broker.ClientURL()), proposals: make(chan proposal)}
	var err error
	s.service, err = Start(s, Options{
		Conn:   natstest.Dial(t, "", protocol.InProcess(broker), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})),
		Memory: memory, DroppedWrites: &s.dropped,
		Version: "1.2.3", Logger: slog.New(slog.NewTextHandler(&s.log, nil)),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.service.Stop)
	return s
}

func (*scripted) CheckWritable() error { return nil }

func (*scripted) Clock() (protocol.Reading, bool) { return protocol.Reading{}, false }

func (s *scripted) Publishes() Backlog { return Backlog(s.publishes.Load()) }

// Propose holds up its subscription until the test has called next.
func (s *scripted) Propose(w Write, started func(Pending, error)) {
	select {
	case s.proposals <- proposal{w, started}:
	case <-s.t.Context().Done():
		started(nil, errStopped)
	}
}

func (s *scripted) next() proposal {
	s.t.Helper()
	return natstest.Receive(s.t, wait.Bounded(s.t), "a write is proposed", s.proposals)
}

func (s *scripted) send(count int, reply string) {
	s.t.Helper()
	for range count {
		if err := s.conn.PublishMsg(&nats.Msg{Subject: "kv.put.a", Reply: reply}); err != nil {
			s.t.Fatal(err)
		}
	}
}

// subscription returns the only one that has had a write.
func (s *scripted) subscription() (sub *nats.Subscription) {
	wait.Eventually(s.t, "a write has arrived", func() bool {
		for known := range s.service.arrivals.overflows.Range {
			sub = known.(*nats.Subscription)
		}
		return sub != nil
	})
	return sub
}

func (s *scripted) awaitUnsorted(want int) {
	s.t.Helper()
	wait.Eventually(s.t, fmt.Sprint(want, " writes are in the subscription"), func() bool {
		pending, _, _ := s.subscription().Pending()
		return pending == want
	})
}

// applied is a write that has got its revision.
type applied uint64

func (a applied) Wait() (uint64, error) { return uint64(a), nil }

func TestSenderIsTheInbox(t *testing.T) {
	t.Parallel()
	s := startScripted(t, 1<<30)
	for reply, want := range map[string]string{"": Publishers, "_INBOX.a.1": "_INBOX.a.", "_INBOX.a.2": "_INBOX.a.", "_INBOX_shop.b.1": "_INBOX_shop.b."} {
		s.send(1, reply)
		p := s.next()
		if p.started(applied(1), nil); p.Sender != want {
			t.Errorf("the reply subject %q gives the sender %q, want %q", reply, p.Sender, want)
		}
	}
}

// Neither a write that waits for its turn nor a delayed one holds up the reply to a later write, and
// Stop waits for both.
func TestRepliesPassWaitingWrites(t *testing.T) {
	t.Parallel()
	s := startScripted(t, 1<<30)
	replies, err := s.conn.SubscribeSync("reply")
	if err != nil {
		t.Fatal(err)
	}
	wantReply := func(revision string) {
		t.Helper()
		if m, err := replies.NextMsg(wait.Timeout); err != nil || m.Header.Get(protocol.HeaderRev) != revision {
			t.Fatalf("got the reply %+v, %v; want revision %s", m, err, revision)
		}
	}
	s.send(3, "reply")
	waiting, result := s.next(), make(chan uint64)
	s.next().started(Delayed(func() (uint64, error) { return <-result, nil }), nil)
	s.next().started(applied(1), nil)
	wantReply("1")

	var stopping sync.WaitGroup
	stopping.Go(s.service.Stop)
	wait.Eventually(t, "the service is stopping", func() bool { return !s.subscription().IsValid() })
	waiting.started(applied(2), nil)
	wantReply("2")
	result <- 3
	wantReply("3")
	stopping.Wait()
}

func TestRejectedPublishesAreCounted(t *testing.T) {
	t.Parallel()
	s := startScripted(t, 1<<30)
	full := &protocol.Error{Code: protocol.CodeBusy, Description: "the queue is full"}
	s.send(1000, "")
	s.send(10, "reply") // their sender learns of it
	for range 1010 {
		s.next().started(nil, full)
	}
	if log := s.log.String(); s.dropped.Load() != 1000 || !strings.Contains(log, full.Description) || strings.Count(log, "\n") > 10 {
		t.Errorf("%d writes count as dropped, and the log is %.500q; want 1000 and a rate-limited warning", s.dropped.Load(), log)
	}
}

// While the store has no room for publishes, they are counted and never reach it. Requests and
// renewals still do.
func TestPublishesAreShedWhileTheirLaneIsFull(t *testing.T) {
	t.Parallel()
	s := startScripted(t, 1<<30)
	s.publishes.Store(int32(FullBacklog))
	s.send(1000, "")
	for _, m := range []*nats.Msg{
		{Subject: "kv.delete.a"},
		{Subject: "kv.batch", Data: []byte(`[{"op":"delete","key":"a"}]`)},
		{Subject: "kv.renew.renewed", Header: nats.Header{protocol.HeaderTTL: {"5s"}}},
		{Subject: "kv.put.awaited", Reply: "reply"},
	} {
		if err := s.conn.PublishMsg(m); err != nil {
			t.Fatal(err)
		}
	}
	for range 2 {
		p := s.next()
		if p.started(applied(1), nil); p.Operation.Key != "renewed" && p.Operation.Key != "awaited" {
			t.Fatalf("the store got %+v", p.Write)
		}
	}
	wait.Eventually(t, "1,002 writes count as dropped", func() bool { return s.dropped.Load() == 1002 })
}

func TestLoadFollowsThePublishes(t *testing.T) {
	t.Parallel()
	s := startScripted(t, 1<<30)
	for backlog, want := range map[Backlog]Load{
		NoBacklog:    {},
		ShortBacklog: {Slow: []string{Publishers}},
		LongBacklog:  {Slow: []string{Publishers}, HoldPublishes: true},
		FullBacklog:  {Slow: []string{Publishers}, HoldPublishes: true},
	} {
		s.publishes.Store(int32(backlog))
		if got := s.service.Load(t.Context()); !reflect.DeepEqual(got, want) {
			t.Errorf("with the backlog %v, the load is %+v, want %+v", backlog, got, want)
		}
	}
}

// The load includes the writes that were unsorted when it was requested.
func TestLoadNamesRejectedSenders(t *testing.T) {
	t.Parallel()
	s := startScripted(t, 1<<30)
	wait.Unpaused(t, rejectedTime, func() error {
		s.send(100, "other.1")
		s.send(1, "flood.1")
		s.send(2, "other.2")
		s.awaitUnsorted(103)
		loaded := make(chan Load)
		go func() { loaded <- s.service.Load(t.Context()) }()
		for range 103 {
			if p := s.next(); p.Sender == "flood." {
				p.started(nil, &protocol.Error{Code: protocol.CodeBusy})
			} else {
				p.started(nil, &protocol.Error{Code: protocol.CodeConflict})
			}
		}
		if got := wait.Receive(t, "Load returns", loaded); !slices.Equal(got.Slow, []string{"flood."}) {
			return fmt.Errorf("the slow senders are %q, want only the one that was rejected", got.Slow)
		}
		return nil
	})
}

func TestRequestQueueFollowsTheMemory(t *testing.T) {
	t.Parallel()
	type limits struct{ requests, mib int }
	for memory, want := range map[int64]limits{128: {65_536, 64}, 256: {131_072, 64}, 400: {204_800, 100}, 4096: {500_000, 128}} {
		s := startScripted(t, memory<<20)
		s.send(1, "")
		if requests, bytes, _ := s.subscription().PendingLimits(); (limits{requests, bytes >> 20}) != want {
			t.Errorf("with %d MiB, the queue holds %d requests and %d MiB, want %+v", memory, requests, bytes>>20, want)
		}
	}
}

func TestOverflowOfTheQueueIsCounted(t *testing.T) {
	t.Parallel()
	s := startScripted(t, 1<<30)
	s.send(1, "")
	sub := s.subscription()
	if err := sub.SetPendingLimits(10, -1); err != nil {
		t.Fatal(err)
	}
	s.send(99, "")
	wait.Eventually(t, "90 writes overflow", func() bool { dropped, _ := sub.Dropped(); return dropped == 90 })
	for range 10 {
		s.next().started(applied(1), nil)
	}
	if got := s.dropped.Load(); got != 90 {
		t.Errorf("%d writes count as dropped, want 90", got)
	}
}
