package nats

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/kvtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
)

// BenchmarkPut measures a put through a NATS server on the same host. The backend of the service
// replies without delay.
func BenchmarkPut(b *testing.B) {
	value := []byte("value")
	benchmarkRequest(b, func(ctx context.Context, c *Client) error { return errorOf(c.Put(ctx, "key", value)) })
}

// BenchmarkGet is like [BenchmarkPut].
func BenchmarkGet(b *testing.B) {
	benchmarkRequest(b, func(ctx context.Context, c *Client) error { return errorOf(c.Get(ctx, "key")) })
}

func benchmarkRequest(b *testing.B, request func(context.Context, *Client) error) {
	for _, name := range []string{"deadline", "no deadline"} {
		b.Run(name, func(b *testing.B) {
			k := kvtest.Start(b, kvtest.NewBackend())
			c, err := NewClient(ClientOptions{Conn: natstest.Dial(b, k.Broker.ClientURL(), ClientConn()...)})
			if err != nil {
				b.Fatal(err)
			}
			b.Cleanup(c.Close)
			ctx := k.Ctx
			if name == "no deadline" {
				ctx = context.Background()
			}
			if _, err := c.Put(ctx, "key", []byte("value")); err != nil {
				b.Fatal(err)
			}
			b.ReportAllocs()
			for b.Loop() {
				if err := request(ctx, c); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// BenchmarkWatchEvent measures what a self-healing watch does with an event, without nats.go.
func BenchmarkWatchEvent(b *testing.B) {
	w := plainKind.synced(b, ">")
	events := make([]*fanout.Event, 1000)
	for i := range events {
		events[i] = &fanout.Event{Op: fanout.Put, Key: fmt.Sprintf("app.%d", i), Value: make([]byte, 128), Time: time.Now()}
	}
	revision := w.through
	b.ReportAllocs()
	for b.Loop() {
		e := events[revision%1000]
		revision++
		e.PrevRevision, e.Revision = e.Revision, revision
		w.arrive(*e, "0")
		if _, ok, _ := w.take(); !ok {
			b.Fatal("take() returned nothing, want an update")
		}
	}
}
