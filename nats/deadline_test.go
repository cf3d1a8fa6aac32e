package nats

import (
	"errors"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// TestForgottenWriteIsDatedAgain: the first attempt is lost, and the leader has dropped the requests
// from before some time. Only a recent reading shows whether the write is that old.
func TestForgottenWriteIsDatedAgain(t *testing.T) {
	t.Parallel()
	for dropped, want := range map[time.Duration]error{30 * time.Minute: nil, 2 * time.Hour: ErrUnknownOutcome} {
		ctx := natstest.Context(t)
		c, leader := forUser(t, []string{">"}, []string{">"})
		c.clock.Observe("old 1000")
		lost := false
		if _, err := leader.Subscribe("kv.put.k", func(m *natsgo.Msg) {
			reply := natsgo.Header{protocol.HeaderClock: {protocol.Reading{Era: "new", Time: time.Hour}.String()}}
			switch window, _ := protocol.ParseWindow(m.Header.Values(protocol.HeaderWindow)); {
			case !lost:
				lost = true
				return
			case window.First.Time > dropped:
				reply.Set(protocol.HeaderRev, "7")
			default:
				reply.Set(micro.ErrorCodeHeader, "428")
				reply.Set(micro.ErrorHeader, "forgotten")
				reply.Set(protocol.HeaderForgotten, "true")
			}
			m.RespondMsg(&natsgo.Msg{Header: reply})
		}); err != nil {
			t.Fatal(err)
		}
		natstest.Flush(t, ctx, leader)
		if _, err := c.Put(ctx, "k", nil); !errors.Is(err, want) || ctx.Err() != nil {
			t.Errorf("with the requests of %v dropped, Put() = %v, want %v before the timeout", dropped, err, want)
		}
	}
}
