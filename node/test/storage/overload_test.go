package storage_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

var megabyte = bytes.Repeat([]byte("v"), 1_000_000)

// roomForTwo leaves a node memory for two values of a megabyte that wait for their turn, and as many HTTP bodies.
func roomForTwo(c *node.Config) {
	clustertest.Tuning(c).Memory = 16 << 20
	c.MaxDataBytes, c.MaxLogBytes = 64<<20, 64<<20
	clustertest.WithHTTP(c)
}

// hangDisk blocks the writes to a node's log until resume is called.
func hangDisk(t *testing.T, n *node.Node) (resume func()) {
	disk := clustertest.Inside(n).Consensus.Store.Writing()
	disk.Lock()
	resume = sync.OnceFunc(disk.Unlock)
	t.Cleanup(resume)
	return resume
}

// sender sends NATS requests without waiting for their replies.
type sender struct {
	t     *testing.T
	conn  *natsgo.Conn
	inbox string
}

func newSender(t *testing.T, n *node.Node) sender {
	return sender{t, clustertest.Connect(t, n.NATSURL()), natsgo.NewInbox()}
}

// send returns a function that waits for the reply.
func (s sender) send(subject string, value []byte, header natsgo.Header) (reply func() (uint64, error)) {
	s.t.Helper()
	replies, err := s.conn.SubscribeSync(s.inbox + "." + nuid.Next())
	if err == nil {
		err = s.conn.PublishMsg(&natsgo.Msg{Subject: subject, Reply: replies.Subject, Header: header, Data: value})
	}
	if err != nil {
		s.t.Fatal(err)
	}
	return func() (uint64, error) {
		s.t.Helper()
		m, err := replies.NextMsg(wait.Timeout)
		if err != nil {
			s.t.Fatalf("no reply to %s: %v", subject, err)
		}
		if err := protocol.AnswerError(m); err != nil {
			return 0, err
		}
		return clustertest.RevisionOf(m)
	}
}

func withID(id string) natsgo.Header { return natsgo.Header{protocol.HeaderRequestID: {id}} }

// awaitHeld waits until a node has these numbers of writes waiting for their turn, and of megabytes
// in flight, and holds no HTTP body.
func awaitHeld(t *testing.T, n *node.Node, waiting, inFlight int) {
	t.Helper()
	parts := clustertest.Inside(n)
	wait.Eventually(t, fmt.Sprintf("%s has %d writes waiting and %d MB in flight", n.ID(), waiting, inFlight), func() bool {
		queued, weight := parts.Writes()
		return queued == waiting && int(weight)/len(megabyte) == inFlight && (weight > 0) == (inFlight > 0) && parts.Bodies.Used() == 0
	})
}

// TestLargeWritesAreBoundedByMemory: behind a hung disk, a sender's excess gets 429 over NATS without
// waiting for the disk. The writes of others are still accepted.
func TestLargeWritesAreBoundedByMemory(t *testing.T) {
	t.Parallel()
	c := clustertest.Single(t)
	roomForTwo(&c)
	n := clustertest.StartReady(t, c)
	if _, err := n.Put(wait.Bounded(t), "held", nil, node.TTL(time.Hour)); err != nil {
		t.Fatal(err)
	}
	s, other, resume := newSender(t, n), newSender(t, n), hangDisk(t, n)
	var accepted []func() (uint64, error)
	for i := range 10 {
		accepted = append(accepted, s.send(fmt.Sprint("kv.put.", i), megabyte, nil))
	}
	awaitHeld(t, n, 1, 9)
	_, err := s.send("kv.put.c", megabyte, nil)()
	clustertest.WantCode(t, "one more large put", err, nats.CodeBusy)
	_, err = s.send("kv.batch", fmt.Appendf(nil, `[{"op":"put","key":"c","value":"%s"}]`, megabyte), nil)()
	clustertest.WantCode(t, "a large batch", err, nats.CodeBusy)

	accepted = append(accepted, other.send("kv.put.other", megabyte, nil), s.send("kv.renew.held", nil, natsgo.Header{protocol.HeaderTTL: {"1h"}}))
	awaitHeld(t, n, 1, 10)
	resume()
	for i, reply := range accepted {
		if _, err := reply(); err != nil {
			t.Errorf("write %d: %v; want it accepted", i, err)
		}
	}
	awaitHeld(t, n, 0, 0)
}

// TestRetrySharesItsAttempt: retries over NATS and HTTP get the first attempt's revision, and take
// neither log entries nor memory. A different write with the same ID is still rejected.
func TestRetrySharesItsAttempt(t *testing.T) {
	t.Parallel()
	c := clustertest.Single(t)
	roomForTwo(&c)
	n := clustertest.StartReady(t, c)
	before := clustertest.Put(t, n, "k", "")
	s, resume := newSender(t, n), hangDisk(t, n)
	var replies []func() (uint64, error)
	for range 5 {
		replies = append(replies, s.send("kv.put.k", megabyte, withID("one")))
	}
	other := s.send("kv.put.k", bytes.ToUpper(megabyte), withID("one"))
	awaitHeld(t, n, 0, 2)
	timed, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := n.Put(timed, "k", megabyte, node.RequestID("one")); errors.Is(err, node.ErrBusy) {
		t.Errorf("an in-process retry, as HTTP sends it: %v; want it to wait for the first attempt", err)
	}
	resume()
	for i, reply := range replies {
		if revision, err := reply(); err != nil || revision != before+1 {
			t.Errorf("attempt %d got revision %d, %v; want %d", i, revision, err, before+1)
		}
	}
	_, err := other()
	clustertest.WantCode(t, "another value with the same ID", err, nats.CodeBadRequest)
	if entries := clustertest.LastEntry(t, n).Index - before; entries != 2 {
		t.Errorf("the log has grown by %d entries; want one for each of the 2 different writes", entries)
	}
}

// TestMemoryCountersReturnToZero: nothing stays counted after rejections, timeouts and a lost
// leadership.
func TestMemoryCountersReturnToZero(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, roomForTwo, clustertest.ShortElectionTimeout, clustertest.QuickClose, clustertest.KeepDeadLeader,
		func(c *node.Config) { c.MaxDataBytes = 4 << 20 })
	leader, others := clustertest.Split(t, nodes)
	for i, want := range []int{200, 200, 200, 507} {
		if got := clustertest.Do(t, "PUT", others[0].HTTPURL()+fmt.Sprint("/v1/kv/k", i), string(megabyte)); got.Code != want {
			t.Fatalf("put %d: %d %s; want %d", i, got.Code, got.Body, want)
		}
	}
	if got := clustertest.Do(t, "PUT", leader.HTTPURL()+"/v1/kv/k0", string(megabyte), "If-None-Match", "*"); got.Code != 412 {
		t.Errorf("a conflict: %d %s; want 412", got.Code, got.Body)
	}
	if got := clustertest.Do(t, "POST", leader.HTTPURL()+"/v1/batch", string(megabyte)); got.Code != 400 {
		t.Errorf("a malformed batch: %d %s; want 400", got.Code, got.Body)
	}
	for _, n := range nodes {
		awaitHeld(t, n, 0, 0)
	}

	resume := []func(){hangDisk(t, others[0]), hangDisk(t, others[1])}
	reply := newSender(t, leader).send("kv.put.k0", megabyte, withID("one"))
	awaitHeld(t, leader, 0, 1)
	var abandoned sync.WaitGroup
	ctx, giveUp := context.WithCancel(t.Context())
	for range 4 { // two get as far as the queue, and two wait to be read
		abandoned.Go(func() { putOver(ctx, http.DefaultClient, leader.HTTPURL()+"/v1/kv/k1") })
	}
	parts := clustertest.Inside(leader)
	wait.Eventually(t, "two bodies are read", func() bool { return parts.Bodies.Used() == int64(2*len(megabyte)) })
	giveUp()
	abandoned.Wait()
	clustertest.Impersonate(t, others[0]).Depose(leader, clustertest.LastEntry(t, leader).Index)
	if revision, err := reply(); err == nil {
		t.Errorf("a put without a quorum got revision %d; want an error", revision)
	}
	for _, f := range resume {
		f()
	}
	for _, n := range nodes {
		awaitHeld(t, n, 0, 0)
	}
}

func putOver(ctx context.Context, client *http.Client, url string) error {
	request, err := http.NewRequestWithContext(ctx, "PUT", url, bytes.NewReader(megabyte))
	if err != nil {
		return err
	}
	r, err := client.Do(request)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if text, _ := io.ReadAll(r.Body); r.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", r.Status, text)
	}
	return nil
}

// TestUploadsOverHTTP2DoNotWait: a body that waited would fill the window of its connection, and
// block the other requests.
func TestUploadsOverHTTP2DoNotWait(t *testing.T) {
	t.Parallel()
	c := clustertest.SingleInMemory(t)
	roomForTwo(&c)
	files := clustertest.NewAuthority(t).Issue()
	c.HTTPTLS = node.HTTPTLS{Cert: files.Cert, Key: files.Key}
	n := clustertest.StartReady(t, c)
	client := &http.Client{Transport: &http.Transport{ForceAttemptHTTP2: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	defer client.CloseIdleConnections()
	bodies := clustertest.Inside(n).Bodies
	bodies.Overdraw(bodies.Limit())
	if err := putOver(wait.Bounded(t), client, n.HTTPURL()+"/v1/kv/k"); err != nil {
		t.Errorf("with the share used up: %v; want the put accepted", err)
	}
	bodies.Overdraw(bodies.Limit())
	if err := putOver(wait.Bounded(t), client, n.HTTPURL()+"/v1/kv/k"); err == nil || !strings.HasPrefix(err.Error(), "429") {
		t.Errorf("with twice the share used up: %v; want 429", err)
	}
}

// TestStartAppliesAChunkAtATime: Raft passes 256 entries to the state machine at a time, whatever
// their size.
func TestStartAppliesAChunkAtATime(t *testing.T) {
	t.Parallel()
	c := clustertest.SingleWithHTTP(t)
	n := clustertest.StartReady(t, c)
	var last uint64
	for range 40 {
		last = clustertest.Put(t, n, "k", string(megabyte))
	}
	clustertest.Stop(t, n)
	n = clustertest.Restart(t, n)
	clustertest.WaitReady(t, n)
	clustertest.WantValue(t, n, "k", string(megabyte), last)
	if chunks := clustertest.Metric(t, n, `watchcast_apply_seconds_count\S*`); chunks < 10 {
		t.Errorf("40 MB of entries were applied in %v steps; want at least 10 chunks of 4 MiB", chunks)
	}
}

// TestFullStoreNamesItsLargestPrefixes: many rejected writes cause one scan.
func TestFullStoreNamesItsLargestPrefixes(t *testing.T) {
	t.Parallel()
	var log clustertest.Log
	n := startInMemory(t, roomFor(100), func(c *node.Config) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
	for key, size := range map[string]int{"app.cache.a": 30_000, "app.cache.b": 30_000, "app.config": 10, "blob": 20_000, "my jobs.1": 10_000, "tiny.k": 1} {
		clustertest.Put(t, n, key, strings.Repeat("v", size))
	}
	for range 20 {
		if _, err := n.Put(wait.Bounded(t), "more", megabyte); !errors.Is(err, fsm.ErrQuotaExceeded) {
			t.Fatalf("a put above the quota: %v; want %v", err, fsm.ErrQuotaExceeded)
		}
	}
	wait.Eventually(t, "the leader warns", func() bool { return len(log.Lines("the store is full")) > 0 })
	clustertest.Stop(t, n)
	const want = `largest="app.cache.> (60422 bytes), * (20204 bytes), my%20jobs.> (10209 bytes)"`
	if lines := log.Lines("the store is full"); len(lines) != 1 || !strings.Contains(lines[0], want) {
		t.Errorf("the log has %q; want one line with %s", lines, want)
	}
}
