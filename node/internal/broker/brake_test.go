package broker

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// The leader stays behind, as it does during a flood that no node can slow down.
func TestBrakeHoldsAClientUntilItHasReplies(t *testing.T) {
	t.Parallel()
	b := startWithRoutes(t, "")
	requests, err := b.Service.SubscribeSync("kv.put.k")
	if err == nil {
		err = b.Service.Flush()
	}
	if err != nil {
		t.Fatal(err)
	}
	client, err := natsgo.Connect(b.URL(), natsgo.Timeout(wait.Timeout))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	replies, err := client.SubscribeSync(client.NewInbox())
	if err != nil {
		t.Fatal(err)
	}

	// The client is held once many questions in a row find no new request, although it has sent more.
	const heldFor = 20
	var sent atomic.Int64
	var arrived, unchanged int
	flooded, held := make(chan struct{}, 1), make(chan struct{}, 1)
	ctx, stop := context.WithCancel(t.Context())
	var reporting sync.WaitGroup
	defer reporting.Wait()
	defer stop()
	reporting.Go(func() {
		b.ReportFloods(ctx, flooded, func() bool {
			pending, _, _ := requests.Pending()
			dropped, _ := requests.Dropped()
			now := pending + dropped
			if now != arrived || int64(now) >= sent.Load() {
				arrived, unchanged = now, 0
			}
			unchanged++
			if unchanged == heldFor {
				timing.Wake(held)
			}
			return true
		})
	})
	send := func() {
		for range 2 * minFlood {
			if err := client.PublishRequest("kv.put.k", replies.Subject, nil); err != nil {
				t.Fatal(err)
			}
			sent.Add(1)
		}
	}
	wait.Eventually(t, "the node stops reading from the client", func() bool {
		send()
		timing.Wake(flooded)
		return len(held) > 0
	})

	// Each round would have to wait for the leader, if replies did not count.
	answered := int64(0)
	for range 100 {
		for send(); answered < sent.Load(); answered++ {
			m, err := requests.NextMsg(wait.Timeout)
			if err == nil {
				err = m.Respond(nil)
			}
			if err != nil {
				t.Fatalf("request %d of %d: %v", answered+1, sent.Load(), err)
			}
			if _, err := replies.NextMsg(wait.Timeout); err != nil {
				t.Fatal(err)
			}
		}
	}
}
