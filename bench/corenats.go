package main

import (
	"context"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// coreNATS is a NATS server that carries the same messages as Watchcast publishes, and stores
// nothing.
var coreNATS = &store{
	name: "core NATS",
	servers: func(dir string, n int) ([]*member, error) {
		return natsServers(dir, n, func(string) string { return "" })
	},
	dial: func(_ context.Context, url string) (client, error) { return dialSubscriber(url) },
}

// bareNATS is coreNATS without the headers of an event: the least that any watch over NATS can
// cost.
var bareNATS = &store{
	name:    "bare NATS",
	servers: coreNATS.servers,
	dial: func(_ context.Context, url string) (client, error) {
		s, err := dialSubscriber(url)
		return bareClient{s}, err
	},
}

type bareClient struct{ *subscriber }

func (c bareClient) put(_ context.Context, key string, value []byte) error {
	return c.Publish(c.subjects.Event(key), value)
}

// subscriber is a plain NATS client that uses the subjects of Watchcast.
type subscriber struct {
	*natsgo.Conn
	subjects protocol.Subjects
	revision uint64 // of the last put
}

func dialSubscriber(url string) (*subscriber, error) {
	s := &subscriber{}
	err := s.subjects.Check()
	if err == nil {
		s.Conn, err = natsgo.Connect(url, trusting(url))
	}
	return s, err
}

// put publishes the event of a put. There is no reply.
func (s *subscriber) put(_ context.Context, key string, value []byte) error {
	s.revision++
	return s.PublishMsg(s.subjects.EncodeEvent(&fanout.Event{
		Op: fanout.Put, Key: key, Value: value, Revision: s.revision, PrevRevision: s.revision - 1, Time: time.Now(),
	}))
}

func (s *subscriber) watch(_ context.Context, prefix string, received func([]byte)) error {
	if _, err := s.Subscribe(s.subjects.Events(prefix+">"), func(m *natsgo.Msg) { received(m.Data) }); err != nil {
		return err
	}
	return s.FlushTimeout(trialTimeout)
}

// load only subscribes, because NATS stores no keys.
func (s *subscriber) load(ctx context.Context, want int, received func([]byte)) (keys int, err error) {
	return want, s.watch(ctx, fleetPrefix, received)
}

func (s *subscriber) close() { s.Close() }
