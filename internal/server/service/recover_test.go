package service_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/keyhistory"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/kvtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// buggyStore panics at one place, and its reads succeed at all others.
type buggyStore struct {
	*kvtest.Backend
	at string
}

func (s buggyStore) reach(place string) {
	if s.at == place {
		panic("secret")
	}
}

func (s buggyStore) Applied() uint64                     { s.reach("Applied"); return 5 }
func (s buggyStore) Revision() (uint64, error)           { s.reach("Revision"); return 5, nil }
func (s buggyStore) Linearize(context.Context) error     { s.reach("Linearize"); return nil }
func (s buggyStore) Await(context.Context, uint64) error { s.reach("Await"); return nil }

func (s buggyStore) Get(string) (protocol.Entry, error) {
	s.reach("Get")
	return protocol.Entry{}, nil
}

func (s buggyStore) History(string) ([]keyhistory.Version, error) {
	s.reach("History")
	return nil, nil
}

func (s buggyStore) Timeline(_ service.TimelineRequest, turn func(func()) error) (protocol.Timeline, error) {
	return protocol.Timeline{}, turn(func() { s.reach("Timeline") })
}

func (s buggyStore) Replay(fanout.Filter, uint64, uint64, func() error, func(*fanout.Event) error) error {
	s.reach("Replay")
	return nil
}

func (s buggyStore) Since(filter fanout.Filter, _ uint64) (service.Listing, error) {
	return s.List(filter)
}

// List returns a search that pauses until it is a long scan.
func (s buggyStore) List(fanout.Filter) (service.Listing, error) {
	s.reach("List")
	pauses := 0
	return service.Listing{Revision: 5, Next: func() (protocol.Change, bool) {
		s.reach("Next")
		if pauses++; pauses == 50 {
			s.reach("a long scan")
		}
		return protocol.Change{}, pauses < 50
	}}, nil
}

// TestPanicFailsOnlyItsRead: the client gets 500, the log gets the stack once, and the read keeps no
// turn or slot. A leaked lock would keep the services from stopping.
func TestPanicFailsOnlyItsRead(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	client := natstest.Dial(t, broker.ClientURL())
	for _, c := range []struct{ at, request string }{
		{"Get", "get.k"},
		{"Get", "stale.get.k"},
		{"Get", "stale.get.k Kv-Min-Rev:9"},
		{"Linearize", "get.k"},
		{"Linearize", "list"},
		{"Linearize", "stale.list Kv-Min-Rev:current"},
		{"Applied", "stale.get.k"},
		{"Applied", "stale.list"},
		{"Applied", "stale.since Kv-Since:1"},
		{"Await", "stale.get.k Kv-Min-Rev:9"},
		{"Await", "stale.list Kv-Min-Rev:9"},
		{"Revision", "since"},
		{"Revision", "stale.since"},
		{"History", "get.k Kv-History:true"},
		{"History", "stale.get.k Kv-History:true"},
		{"Timeline", "since Kv-Timeline:limit=1"},
		{"Replay", "since Kv-Since:1 Kv-Replay:true"},
		{"List", "list"},
		{"Next", "list"},
		{"Next", "since Kv-Since:1"},
		{"Next", "stale.list Kv-Min-Rev:9"},
		{"a long scan", "list"},
		{"a long scan", "stale.list Kv-Min-Rev:9"},
		{"Next", "since Kv-Follow:1s"},
		{"Replay", "stale.since Kv-Follow:1s Kv-Position:1"},
		{"Linearize", "since Kv-Follow:1s"},
	} {
		t.Run(c.at+" in "+c.request, func(t *testing.T) {
			store, log := buggyStore{kvtest.NewBackend(), c.at}, new(natstest.LogBuffer)
			o := service.Options{
				Conn: natstest.Dial(t, "", protocol.InProcess(broker)), Version: "1.2.3",
				Pace: service.NewPace(), Logger: slog.New(slog.NewTextHandler(log, nil)),
			}
			leader, err := service.Start(store, o)
			if err != nil {
				t.Fatal(err)
			}
			defer leader.Stop()
			replica, err := service.StartReplica(store, o)
			if err != nil {
				t.Fatal(err)
			}
			defer replica.Stop()

			fields := strings.Fields(c.request)
			request := nats.NewMsg("kv." + fields[0])
			for _, header := range fields[1:] {
				name, value, _ := strings.Cut(header, ":")
				request.Header.Set(name, value)
			}
			if len(fields) > 1 || !strings.HasSuffix(fields[0], "since") {
				request.Data = []byte(">")
			}
			for range 3 {
				reply, err := client.RequestMsgWithContext(wait.Bounded(t), request)
				if err != nil {
					t.Fatal(err)
				}
				if reply.Header.Get(micro.ErrorCodeHeader) != "500" || strings.Contains(reply.Header.Get(micro.ErrorHeader), "secret") {
					t.Fatalf("got %v, want 500 without the panic's value", reply.Header)
				}
			}
			if stacks := strings.Count(log.String(), "buggyStore.reach"); stacks != 1 {
				t.Errorf("the log has the stack %d times, want once:\n%s", stacks, log)
			}
			wait.Eventually(t, "all turns and slots are free", func() bool {
				return o.Pace.Readers()+o.Pace.Small().Readers()+leader.Reserved()+replica.Reserved() == 0
			})
		})
	}
}
