package publisher

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

func TestBacklogAge(t *testing.T) {
	var b backlog
	for second, step := range []struct {
		published, newest uint64
		want              time.Duration
	}{
		{10, 10, 0},
		{10, 20, 0}, // these may have just arrived
		{20, 30, 0},
		{25, 40, time.Second},
		{29, 40, 2 * time.Second},
		{30, 50, 2 * time.Second},
		{50, 50, 0},
	} {
		if got := b.age(time.Unix(int64(second), 0), step.published, step.newest); got != step.want {
			t.Errorf("after %d s, the oldest event has waited %v; want %v", second, got, step.want)
		}
	}
}

// TestBeaconShowsDelaysAtTheLeader: a client can measure neither of them.
func TestBeaconShowsDelaysAtTheLeader(t *testing.T) {
	t.Parallel()
	for name, delay := range map[string]func(*bridge){
		"in the ring": func(b *bridge) {
			b.push(1)
			b.publisher.backlog = backlog{{1, time.Now().Add(-time.Minute)}}
		},
		"on the connection": func(b *bridge) { b.publisher.lastPing.Store(int64(time.Minute)) },
	} {
		b, client := interested(t, Options{})
		beacons, err := client.SubscribeSync(b.publisher.o.Subjects.Beacon())
		if err != nil {
			t.Fatal(err)
		}
		natstest.Flush(t, b.ctx, client)
		delay(b)
		if err := b.publisher.publishBeacon(false); err != nil {
			t.Fatal(err)
		}
		m, err := beacons.NextMsgWithContext(b.ctx)
		if err != nil {
			t.Fatal(err)
		}
		if beacon, err := protocol.DecodeBeacon(m); err != nil || beacon.Behind < 60_000 {
			t.Errorf("with a delay %s, the beacon is %+v, %v; want it to be a minute behind", name, beacon, err)
		}
	}
}
