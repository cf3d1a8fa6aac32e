package service_test

import (
	"bytes"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/server/scan"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/kvtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// startBoth starts a service and a replica that share a backend and a pace, as in a node.
func startBoth(t *testing.T) (*kvtest.KV, *service.Pace) {
	t.Helper()
	b, pace := kvtest.NewReplicaBackend(), service.NewPace()
	k := kvtest.StartWith(t, b.Backend, service.Options{Pace: pace, AckTime: time.Hour})
	replica, err := service.StartReplica(b, service.Options{Conn: natstest.Dial(t, k.Broker.ClientURL()), Version: "1.0.0", Pace: pace, AckTime: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(replica.Stop)
	return k, pace
}

func listsOpened(b *kvtest.Backend) int {
	b.Mu.Lock()
	defer b.Mu.Unlock()
	return b.Listed
}

// TestSmallListDoesNotWait: small lists are served while large ones hold every slot and wait for a
// turn.
func TestSmallListDoesNotWait(t *testing.T) {
	t.Parallel()
	k, pace := startBoth(t)
	k.Request("kv.put.jobs.lock.a", "v", nil)
	k.Request("kv.put.value", string(make([]byte, scan.SmallBytes+1)), nil)
	k.Backend.Fill(100, 100)
	k.Backend.Scanning.Store(true)
	defer pace.Occupy()()
	for range service.MaxListings {
		k.Ask("kv.list", "k.>", nil)
		k.Ask("kv.stale.list", "k.>", nil)
	}
	wait.Eventually(t, "the large lists wait for turns", func() bool { return pace.Readers() == 2*service.MaxListings })
	for _, c := range []struct {
		subject string
		header  nats.Header
	}{
		{"kv.list", nil},
		{"kv.list", nats.Header{protocol.HeaderEncoding: {string(protocol.Binary)}}},
		{"kv.since", nats.Header{protocol.HeaderSince: {"0"}}},
		{"kv.stale.list", nil},
		{"kv.stale.list", nats.Header{protocol.HeaderWait: {"1ms"}}},
	} {
		for _, small := range []string{"jobs.lock.*", "jobs.>", "*.lock.a", "jobs.lock.a"} {
			reply := k.Ask(c.subject, small, c.header)
			if err := reply.All(); err != nil || !slices.Equal(reply.Keys(), []string{"jobs.lock.a=v@1"}) {
				t.Errorf("%s %s with %v = %q, %v; want the one key", c.subject, small, c.header, reply.Keys(), err)
			}
		}
		for _, large := range []string{"k.>", "value", kvtest.Scan} {
			if err := k.Ask(c.subject, large, c.header).All(); err == nil || err.Code != protocol.CodeBusy {
				t.Errorf("%s %s with %v = %v, want 429", c.subject, large, c.header, err)
			}
		}
	}
}

// TestSmallListsLeaveRoomForGets: lists that wait for their trials are bounded, and hold up neither
// gets nor further lists.
func TestSmallListsLeaveRoomForGets(t *testing.T) {
	t.Parallel()
	k, _ := startBoth(t)
	release := sync.OnceFunc(k.Service.SmallPace().Occupy())
	defer release()
	var waiting []*kvtest.ListReader
	for range service.MaxTrials {
		waiting = append(waiting, k.Ask("kv.list", "k", nil))
	}
	if err := k.Ask("kv.list", "k", nil).All(); err != nil {
		t.Errorf("a list beyond the limit on trials: %v", err)
	}
	if got := k.Request("kv.get.k", "", nil); got.Value != "v" {
		t.Errorf("get = %+v, want the value v", got)
	}
	release()
	for _, reply := range waiting {
		if err := reply.All(); err != nil {
			t.Fatal(err)
		}
	}
	wait.Eventually(t, "all trials and slots are free", func() bool { return k.Service.Trials()+k.Service.OpenListings() == 0 })
}

// TestSmallListNeedsProofOfLeadership also checks that the failed request frees its trial.
func TestSmallListNeedsProofOfLeadership(t *testing.T) {
	t.Parallel()
	b := kvtest.NewBackend()
	b.Proof = make(chan error, 1)
	b.Proof <- &protocol.Error{Code: protocol.CodeUnavailable, Description: "deposed"}
	k := kvtest.Start(t, b)
	if err := k.Ask("kv.list", "", nil).All(); err == nil || err.Code != protocol.CodeUnavailable {
		t.Errorf("list = %v, want 503", err)
	}
	if trials, slots := k.Service.Trials(), k.Service.OpenListings(); trials != 0 || slots != 0 {
		t.Errorf("%d trials and %d slots are taken, want none", trials, slots)
	}
}

// TestConcurrentListsKeepTheirEntries: replies reuse buffers, but never one that another reply or
// the cache still needs.
func TestConcurrentListsKeepTheirEntries(t *testing.T) {
	t.Parallel()
	k, _ := startBoth(t)
	sizes := []int{1, 7, 8, 9, 61, 62, 700} // around a small reply and a chunk, and more than a window
	valueOf := func(size int) []byte { return bytes.Repeat([]byte{byte(size)}, 1000) }
	for _, size := range sizes {
		for i := range size {
			k.Backend.Write(protocol.Operation{Key: fmt.Sprintf("%d.%d", size, i), Value: valueOf(size)}, "")
		}
	}
	replies := make(map[*kvtest.ListReader]int)
	for range 4 {
		for _, size := range sizes {
			for _, subject := range []string{"kv.list", "kv.stale.list"} {
				replies[k.Ask(subject, fmt.Sprint(size, ".>"), nats.Header{protocol.HeaderEncoding: {string(protocol.Binary)}})] = size
			}
		}
	}
	for reply, size := range replies {
		if err := reply.All(); err != nil || len(reply.Changes) != size {
			t.Fatalf("a list of %d keys returned %d, %v", size, len(reply.Changes), err)
		}
		for _, c := range reply.Changes {
			if !bytes.Equal(c.Value, valueOf(size)) {
				t.Fatalf("in a list of %d keys, %s has another list's value", size, c.Key)
			}
		}
	}
}

// TestCachedListNeedsNoTrial: in a fleet that starts, only the first requests find out that their
// list is large.
func TestCachedListNeedsNoTrial(t *testing.T) {
	t.Parallel()
	k, _ := startBoth(t)
	k.Backend.Fill(100, 1000)
	wait.Unpaused(t, time.Second, func() error { // the cache expires
		var read [2]int64
		for i := range read {
			if err := k.Ask("kv.stale.list", "", nil).All(); err != nil {
				t.Fatal(err)
			}
			read[i] = k.Backend.Sent.Load()
		}
		if read[1] != read[0] {
			return fmt.Errorf("the second list has read %d entries from the state, want none", read[1]-read[0])
		}
		return nil
	})
}
