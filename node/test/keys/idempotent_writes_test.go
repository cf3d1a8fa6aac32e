package keys_test

import (
	"errors"
	"strconv"
	"sync"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestRetryAtNextLeaderIsIdempotent: a client loses the leader and the reply to its write, and
// retries. The change is not applied twice, and the reply is the original one, even if that was an
// error.
func TestRetryAtNextLeaderIsIdempotent(t *testing.T) {
	t.Parallel()
	ctx := wait.Bounded(t)
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3))
	made, err := leader.Put(ctx, "a", []byte("1"), node.IfRevision(0), node.RequestID("made"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := leader.Delete(ctx, "b", node.RequestID("refused")); !errors.Is(err, fsm.ErrNotFound) {
		t.Fatal(err)
	}
	byNATS := &natsgo.Msg{Subject: "kv.put.c", Data: []byte("1"), Header: natsgo.Header{protocol.HeaderRequestID: {"by NATS"}}}
	first, err := clustertest.Connect(t, leader.NATSURL()).RequestMsgWithContext(ctx, byNATS)
	if err != nil {
		t.Fatal(err)
	}
	clustertest.Stop(t, leader)

	next := clustertest.AwaitLeader(t, others)
	clustertest.Put(t, next, "b", "")
	revision := next.Revision()
	if again, err := next.Put(ctx, "a", []byte("1"), node.IfRevision(0), node.RequestID("made")); err != nil || again != made {
		t.Errorf("the retry returned revision %d, %v; want %d", again, err, made)
	}
	if _, err := next.Delete(ctx, "b", node.RequestID("refused")); !errors.Is(err, fsm.ErrNotFound) {
		t.Errorf("the retry returned %v; want ErrNotFound, like the first attempt", err)
	}
	if _, err := next.Batch(ctx, []node.Op{node.OpPut("a", nil)}, node.RequestID("made")); !errors.Is(err, fsm.ErrRequestReused) {
		t.Errorf("another request with the same ID = %v, want ErrRequestReused", err)
	}
	byNATS.Reply = ""
	again, err := clustertest.Connect(t, next.NATSURL()).RequestMsgWithContext(ctx, byNATS)
	if err != nil || again.Header.Get(protocol.HeaderRev) != first.Header.Get(protocol.HeaderRev) {
		t.Errorf("the retry over NATS returned %v, %v; want the revision of %v", again, err, first.Header)
	}
	if e, err := next.Get(ctx, "a"); err != nil || e.Revision != made {
		t.Errorf("a is %+v, %v; want revision %d", e, err, made)
	}
	if e, err := next.Get(ctx, "b"); err != nil || e.Revision != revision {
		t.Errorf("b is %+v, %v; want revision %d", e, err, revision)
	}
}

// TestBadRequestID: an invalid request ID is rejected before it uses a log entry.
func TestBadRequestID(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	before := n.Revision()
	long := string(make([]byte, fsm.MaxRequestIDBytes+1))
	if _, err := n.Put(wait.Bounded(t), "k", nil, node.RequestID(long)); !errors.Is(err, fsm.ErrBadRequestID) {
		t.Errorf("a request ID that is too long: %v", err)
	}
	if _, err := n.Batch(wait.Bounded(t), []node.Op{node.OpPut("k", nil, node.RequestID("x"))}); !errors.Is(err, fsm.ErrBadBatch) {
		t.Errorf("a request ID on an operation in a batch = %v, want ErrBadBatch", err)
	}
	if _, err := n.Batch(wait.Bounded(t), []node.Op{node.OpPut("k", nil)}, node.IfRevision(1)); !errors.Is(err, fsm.ErrBadBatch) {
		t.Errorf("IfRevision on a whole batch = %v, want ErrBadBatch", err)
	}
	if n.Revision() != before {
		t.Errorf("revision = %d, want still %d", n.Revision(), before)
	}
}

// TestClientWritesApplyOnce: several writers increment a counter while the leader fails. The client
// retries each request until it gets a reply, and no increment is counted twice.
func TestClientWritesApplyOnce(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	leader, others := clustertest.Split(t, nodes)
	const writers, each = 4, 40
	half := make(chan struct{}, 2*writers)
	var wg sync.WaitGroup
	for i := range writers {
		c := clustertest.NewClient(t, others[i%2].NATSURL())
		wg.Go(func() {
			for j := range each {
				if j == each/2 {
					half <- struct{}{}
				}
				for counted := false; !counted; {
					e, err := c.Get(wait.Bounded(t), "count")
					if err != nil && !errors.Is(err, &nats.Error{Code: nats.CodeNotFound}) {
						t.Errorf("get: %v", err)
						half <- struct{}{}
						return
					}
					n, _ := strconv.Atoi(string(e.Value))
					_, err = c.CompareAndSet(wait.Bounded(t), "count", e.Revision, []byte(strconv.Itoa(n+1)))
					switch {
					case err == nil:
						counted = true
					case !errors.Is(err, &nats.Error{Code: nats.CodeConflict}):
						t.Errorf("compare and set: %v", err)
						half <- struct{}{}
						return
					}
				}
			}
		})
	}
	for range writers {
		wait.Receive(t, "a writer gets halfway", half)
	}
	clustertest.Stop(t, leader)
	wg.Wait()
	if t.Failed() {
		return
	}
	if e, err := clustertest.NewClient(t, others[0].NATSURL()).Get(wait.Bounded(t), "count"); err != nil || string(e.Value) != strconv.Itoa(writers*each) {
		t.Errorf("counted to %s, %v; want %d", e.Value, err, writers*each)
	}
}
