package storage_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

const backlog = 20 // over twice the share of a lone sender

// publishBacklog publishes large puts of the key "flood" to a node whose disk hangs. It returns how
// many of them wait for their turn.
func publishBacklog(t *testing.T, s sender, n *node.Node) (waiting int) {
	for range backlog {
		if err := s.conn.Publish("kv.put.flood", megabyte); err != nil {
			t.Fatal(err)
		}
	}
	wait.Eventually(t, "the node has all publishes", func() bool {
		var weight int64
		waiting, weight = clustertest.Inside(n).Writes()
		return waiting+int(weight)/len(megabyte) == backlog
	})
	return waiting
}

// writers returns a put through each interface. The put must be called from a new goroutine. None is
// repeated: a retry that crosses the reply takes a revision, although it changes nothing.
func writers(t *testing.T, publisher sender, n *node.Node) map[string]func(key string) error {
	over := func(s sender) func(string) error {
		return func(key string) error {
			reply, err := s.conn.Request("kv.put."+key, []byte("acknowledged"), wait.Timeout)
			if err != nil {
				return err
			}
			return protocol.AnswerError(reply)
		}
	}
	return map[string]func(string) error{
		"the publisher's connection": over(publisher),
		"another connection":         over(newSender(t, n)),
		"HTTP": func(key string) error {
			if got := clustertest.Do(t, http.MethodPut, n.HTTPURL()+"/v1/kv/"+key, "acknowledged"); got.Code != http.StatusOK {
				return fmt.Errorf("%d %s", got.Code, got.Body)
			}
			return nil
		},
		"a batch in the process": func(key string) error {
			_, err := n.Batch(wait.Bounded(t), []node.Op{node.OpPut("also", nil), node.OpPut(key, []byte("acknowledged"))})
			return err
		},
	}
}

func TestWritePassesAnotherSendersBacklog(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	s := newSender(t, n)
	for name, put := range writers(t, s, n) {
		before, resume := clustertest.Put(t, n, "k", ""), hangDisk(t, n)
		waiting, done := publishBacklog(t, s, n), make(chan error)
		_, weight := clustertest.Inside(n).Writes()
		go func() { done <- put("k") }()
		wait.Eventually(t, "the put from "+name+" is in flight", func() bool { _, now := clustertest.Inside(n).Writes(); return now > weight })
		resume()
		if err := <-done; err != nil {
			t.Fatalf("the put from %s: %v", name, err)
		}
		awaitHeld(t, n, 0, 0)
		clustertest.WantValue(t, n, "k", "acknowledged", before+backlog-uint64(waiting)+1)
		clustertest.WantValue(t, n, "flood", string(megabyte), before+backlog+1)
	}
}

// A finished job's publishes must not overwrite a later put.
func TestPutStaysBehindPublishesOfItsKey(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	s := newSender(t, n)
	for name, put := range writers(t, s, n) {
		before, resume := clustertest.Put(t, n, "k", ""), hangDisk(t, n)
		waiting, done := publishBacklog(t, s, n), make(chan error)
		go func() { done <- put("flood") }()
		wait.Eventually(t, "the put from "+name+" waits", func() bool { now, _ := clustertest.Inside(n).Writes(); return now > waiting })
		resume()
		if err := <-done; err != nil {
			t.Fatalf("the put from %s: %v", name, err)
		}
		awaitHeld(t, n, 0, 0)
		clustertest.WantValue(t, n, "flood", "acknowledged", before+backlog+1)
	}
}

// The client's node stops reading from it while the leader is behind, and reads the rest afterward. What
// the client receives makes no difference.
func TestFloodWaitsInItsOwnSocket(t *testing.T) {
	t.Parallel()
	var log clustertest.Log
	nodes := clustertest.StartCluster(t, 3, func(c *node.Config) {
		clustertest.Tuning(c).Memory = 512 << 20 // a quarter of the queue is 16 MiB
		c.Logger = slog.New(slog.NewTextHandler(&log, nil))
	})
	leader, followers := clustertest.Split(t, nodes)
	for i, n := range []*node.Node{leader, followers[0]} {
		before := clustertest.Put(t, leader, "k", "")
		resume := []func(){hangDisk(t, followers[0]), hangDisk(t, followers[1])}
		s, value, published := newSender(t, n), []byte(strings.Repeat("v", 10_000)), 0
		if _, err := s.conn.Subscribe("echo", func(*natsgo.Msg) {}); err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		var publishing sync.WaitGroup
		publishing.Go(func() {
			for pace := time.Tick(time.Millisecond); ctx.Err() == nil; published++ {
				if published%2 == 0 {
					<-pace
				}
				if err := errors.Join(s.conn.Publish("kv.put.flood", value), s.conn.Publish("echo", nil)); err != nil {
					t.Error(err)
					return
				}
			}
		})
		wait.Eventually(t, n.ID()+" slows down the client", func() bool { return len(log.Lines("slowing down a client")) > i })
		if _, err := clientOf(t, n).Revision(wait.Bounded(t)); err != nil {
			t.Errorf("another client of %s: %v", n.ID(), err)
		}
		stop()
		resume[0]()
		resume[1]()
		publishing.Wait()
		if revision, err := s.send("kv.put.flood", nil, nil)(); err != nil || revision != before+uint64(published)+1 {
			t.Errorf("a put after %d publishes got revision %d, %v; want %d", published, revision, err, before+uint64(published)+1)
		}
	}
}

// Together they send several times what the node's queues hold.
func TestManyPublishersLoseNoWrite(t *testing.T) {
	t.Parallel()
	const publishers, each = 20, 3000
	n := startInMemory(t, func(c *node.Config) {
		clustertest.Tuning(c).Memory = 32 << 20 // 16,384 unsorted requests
		c.MaxDataBytes, c.MaxLogBytes = 64<<20, 64<<20
	})
	before := clustertest.Put(t, n, "k", "")
	var publishing sync.WaitGroup
	for i := range publishers {
		s, key := newSender(t, n), fmt.Sprint("bulk.", i)
		if _, err := s.conn.Subscribe("watch."+key, func(*natsgo.Msg) {}); err != nil {
			t.Fatal(err)
		}
		publishing.Go(func() {
			var err error
			for range each {
				err = errors.Join(err, s.conn.Publish("kv.put."+key, []byte("v")))
			}
			_, last := s.conn.Request("kv.put."+key, nil, 5*wait.Timeout) // it waits until the whole flood is committed
			if err := errors.Join(err, last); err != nil {
				t.Error(err)
			}
		})
	}
	publishing.Wait()
	if got := clustertest.Put(t, n, "k", "") - before - 1; got != publishers*(each+1) {
		t.Errorf("%d writes were applied, want %d", got, publishers*(each+1))
	}
}
