package keys_test

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// detour carries the requests of a client, so that a test can hold back single ones.
type detour struct {
	t      *testing.T
	client *nats.Client
	conn   *natsgo.Conn
	held   chan *natsgo.Msg

	mu     sync.Mutex
	hold   string        // requests whose subject starts with this go to held; "" for none
	passed []*natsgo.Msg // the others
}

// newDetour returns a detour whose client has not sent anything.
func newDetour(t *testing.T, n *node.Node, timeout time.Duration) *detour {
	t.Helper()
	d := &detour{t: t, conn: clustertest.Connect(t, n.NATSURL()), held: make(chan *natsgo.Msg, 1000)}
	_, err := d.conn.Subscribe("detour.>", func(m *natsgo.Msg) {
		m = &natsgo.Msg{Subject: "kv" + strings.TrimPrefix(m.Subject, "detour"), Reply: m.Reply, Header: m.Header, Data: m.Data}
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.hold != "" && strings.HasPrefix(m.Subject, d.hold) {
			d.held <- m
			return
		}
		d.passed = append(d.passed, m)
		d.conn.PublishMsg(m)
	})
	if err := errors.Join(err, d.conn.Flush()); err != nil {
		t.Fatal(err)
	}
	d.client = clustertest.NewClient(t, n.NATSURL(), func(o *nats.ClientOptions) { o.Subjects.KV, o.Timeout = "detour", timeout })
	return d
}

func (d *detour) holdBack(subject string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.hold = subject
}

// put stores a value, which also gives the client a reading of the clock.
func (d *detour) put(key, value string, opts ...nats.WriteOption) uint64 {
	d.t.Helper()
	revision, err := d.client.Put(wait.Bounded(d.t), key, []byte(value), opts...)
	if err != nil {
		d.t.Fatal(err)
	}
	return revision
}

// deliver sends a held request to the leader, and returns the error in the reply, which its client
// does not receive.
func (d *detour) deliver(m *natsgo.Msg) error {
	d.t.Helper()
	reply, err := d.conn.RequestMsgWithContext(wait.Bounded(d.t), &natsgo.Msg{Subject: m.Subject, Header: m.Header, Data: m.Data})
	if err != nil {
		d.t.Fatal(err)
	}
	return protocol.AnswerError(reply)
}

// cancel starts a write, cancels it when an attempt is held, and returns that attempt. Its retries are
// lost.
func (d *detour) cancel(subject string, write func(context.Context) error) *natsgo.Msg {
	d.t.Helper()
	d.holdBack(subject)
	ctx, cancel := context.WithCancel(wait.Bounded(d.t))
	defer cancel()
	result := make(chan error, 1)
	go func() { result <- write(ctx) }()
	attempt := wait.Receive(d.t, "an attempt is held", d.held)
	cancel()
	if err := wait.Receive(d.t, "the write returns", result); !errors.Is(err, nats.ErrUnknownOutcome) {
		d.t.Fatalf("the canceled write = %v, want ErrUnknownOutcome", err)
	}
	if _, err := d.client.Get(wait.Bounded(d.t), "k"); err != nil { // any retries arrive before it
		d.t.Fatal(err)
	}
	for len(d.held) > 0 {
		<-d.held
	}
	return attempt
}

func wantLate(t *testing.T, err error) {
	t.Helper()
	clustertest.WantCode(t, "the delayed attempt", err, protocol.CodeLate)
}

// forgetRequests makes the cluster forget every request ID so far.
func forgetRequests(t *testing.T, leader *node.Node) {
	t.Helper()
	clustertest.Advance(t, leader, time.Hour)
	if _, err := leader.Put(wait.Bounded(t), "other", nil, node.RequestID("later")); err != nil {
		t.Fatal(err)
	}
}

// abandonable are the calls that change the key k.
var abandonable = map[string]struct {
	subject string
	write   func(context.Context, *nats.Client) error
}{
	"put": {"kv.put.k", func(ctx context.Context, c *nats.Client) error {
		_, err := c.Put(ctx, "k", []byte("abandoned"))
		return err
	}},
	"delete": {"kv.delete.k", func(ctx context.Context, c *nats.Client) error {
		_, err := c.Delete(ctx, "k")
		return err
	}},
	"renewal": {"kv.renew.k", func(ctx context.Context, c *nats.Client) error { return c.Renew(ctx, "k", time.Hour) }},
	"batch": {"kv.batch", func(ctx context.Context, c *nats.Client) error {
		_, err := c.Batch(ctx, []nats.Operation{{Key: "j"}, {Key: "k", Value: []byte("abandoned")}})
		return err
	}},
}

func TestTimedOutWriteCannotFollowALaterOne(t *testing.T) {
	t.Parallel()
	for name, c := range abandonable {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
			d := newDetour(t, n, wait.Timeout)
			d.put("k", "first")
			d.holdBack(c.subject)
			wait.Eventually(t, "a write times out on its way", func() bool { // on a busy host, it may time out unsent
				ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
				defer cancel()
				return errors.Is(c.write(ctx, d.client), nats.ErrUnknownOutcome)
			})
			revision := clustertest.Put(t, n, "k", "acknowledged")
			wantLate(t, d.deliver(wait.Receive(t, "an attempt is held", d.held)))
			clustertest.WantValue(t, n, "k", "acknowledged", revision)
		})
	}
}

// TestCanceledWriteCannotFollowTheNextOne: the canceled write is never answered, so the client's next
// one waits for its deadline.
func TestCanceledWriteCannotFollowTheNextOne(t *testing.T) {
	t.Parallel()
	for name, c := range abandonable {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
			d := newDetour(t, n, time.Second)
			d.put("k", "first")
			attempt := d.cancel(c.subject, func(ctx context.Context) error { return c.write(ctx, d.client) })
			d.holdBack("")
			revision := d.put("k", "acknowledged")
			wantLate(t, d.deliver(attempt))
			clustertest.WantValue(t, n, "k", "acknowledged", revision)
		})
	}
}

// TestCanceledWriteHoldsUpLittle: the canceled write's deadline is beyond the test's, so each write
// here would fail if it waited for that.
func TestCanceledWriteHoldsUpLittle(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	d, ctx := newDetour(t, n, 4*time.Minute), wait.Bounded(t)
	revision := d.put("k", "first", nats.TTL(time.Hour))
	abandon := func(subject string, write func(context.Context) error) *natsgo.Msg {
		t.Helper()
		defer d.holdBack("")
		return d.cancel(subject, func(bounded context.Context) error {
			unbounded, cancel := context.WithCancel(t.Context())
			defer context.AfterFunc(bounded, cancel)()
			return write(unbounded)
		})
	}
	put := func(id string) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := d.client.Put(ctx, "k", []byte("canceled"), nats.RequestID(id))
			return err
		}
	}

	abandon("kv.renew.k", func(ctx context.Context) error { return d.client.Renew(ctx, "k", time.Hour, nats.IfRevision(revision)) })
	d.put("k", "a new revision ends the conditional renewal")

	abandon("kv.put.k", put("retried"))
	d.put("k", "canceled", nats.RequestID("retried"))
	d.put("k", "the retry has settled it")

	attempt := abandon("kv.put.k", put("answered"))
	d.put("other", "is not held up")
	soon, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
	defer cancel()
	if _, err := d.client.Delete(soon, "k"); !errors.Is(err, nats.ErrNotSent) {
		t.Fatalf("a delete while the put may still arrive = %v, want ErrNotSent", err)
	}
	if err := d.conn.PublishMsg(attempt); err != nil {
		t.Fatal(err)
	}
	revision = d.put("k", "after the reply")
	clustertest.WantValue(t, n, "k", "after the reply", revision)
}

// TestLateRetryDoesNotRepeatAnUpdate: the reply to an increment is lost, and the retry gets through
// only when its request ID is forgotten.
func TestLateRetryDoesNotRepeatAnUpdate(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	d := newDetour(t, n, wait.Timeout)
	d.holdBack("kv.put.count")
	result := make(chan error, 1)
	go func() {
		_, err := d.client.Update(wait.Bounded(t), "count", func(old []byte) ([]byte, error) { return append(old, 'I'), nil })
		result <- err
	}()
	if err := d.deliver(wait.Receive(t, "an attempt is held", d.held)); err != nil {
		t.Fatal(err)
	}
	forgetRequests(t, n)
	d.holdBack("")
	if err := wait.Receive(t, "Update returns", result); !errors.Is(err, nats.ErrUnknownOutcome) || !strings.Contains(err.Error(), "read the key") || strings.Contains(err.Error(), "request ID") {
		t.Errorf("Update() = %v, want ErrUnknownOutcome with the advice to read the key", err)
	}
	clustertest.WantEntry(t, n, "count", "I")
}

// TestOutdatedReadingCostsOnlyARetry: no attempt is in doubt, so the client starts over.
func TestOutdatedReadingCostsOnlyARetry(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	backup, _ := clustertest.BackupOf(t, n)
	d := newDetour(t, n, wait.Timeout)
	d.put("k", "first")
	clustertest.Advance(t, n, time.Minute)
	if _, err := n.Put(wait.Bounded(t), "other", nil, node.RequestID("forgotten")); err != nil {
		t.Fatal(err)
	}
	forgetRequests(t, n)
	d.put("k", "after a long pause")
	clustertest.RestoreInto(t, n, backup)
	clustertest.WantValue(t, n, "k", "after a restore", d.put("k", "after a restore"))
}

// TestFailoverLeavesNoOutcomeUnknown: a write is unanswered when the leader changes, whether or not
// it has taken effect.
func TestFailoverLeavesNoOutcomeUnknown(t *testing.T) {
	t.Parallel()
	for name, applied := range map[string]bool{"request lost": false, "reply lost": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3))
			d := newDetour(t, others[0], wait.Timeout)
			d.put("other", "")
			d.holdBack("kv.put.k")
			result := make(chan error, 1)
			go func() {
				_, err := d.client.Put(wait.Bounded(t), "k", []byte("once"), nats.IfRevision(0))
				result <- err
			}()
			if attempt := wait.Receive(t, "an attempt is held", d.held); applied {
				if err := d.deliver(attempt); err != nil {
					t.Fatal(err)
				}
			}
			clustertest.Kill(t, leader, others[0])
			d.holdBack("")
			if err := wait.Receive(t, "Put returns", result); err != nil {
				t.Errorf("Put() = %v, want success", err)
			}
		})
	}
}

// TestOldReadingLeavesNoOutcomeUnknown: a client that rarely writes loses an attempt. Its reading is
// from before a failover, and the new leader has since dropped other requests.
func TestOldReadingLeavesNoOutcomeUnknown(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3))
	d, ctx := newDetour(t, others[0], wait.Timeout), wait.Bounded(t)
	d.put("other", "")
	if err := leader.Transfer(ctx, others[0].ID()); err != nil {
		t.Fatal(err)
	}
	leader = clustertest.AwaitLeader(t, others[:1])
	if _, err := leader.Put(ctx, "other", nil, node.RequestID("forgotten")); err != nil {
		t.Fatal(err)
	}
	forgetRequests(t, leader)

	d.holdBack("kv.put.k")
	result := make(chan error, 1)
	go func() {
		_, err := d.client.Put(ctx, "k", nil)
		result <- err
	}()
	nextEra := func() string {
		era, _, _ := strings.Cut(wait.Receive(t, "an attempt is held", d.held).Header.Get(protocol.HeaderWindow), " ")
		return era
	}
	old := nextEra()
	if _, err := d.client.Get(ctx, "other"); err != nil { // its reply has the time that forgetRequests has skipped
		t.Fatal(err)
	}
	for nextEra() == old {
	}
	d.holdBack("")
	if err := wait.Receive(t, "Put returns", result); err != nil {
		t.Errorf("Put() = %v, want success", err)
	}
}

// TestClockCostsLittle: only a first write without an earlier read is rejected, a large value never
// is, and the service counts no error for that.
func TestClockCostsLittle(t *testing.T) {
	t.Parallel()
	n, ctx := clustertest.StartReady(t, clustertest.SingleInMemory(t)), wait.Bounded(t)
	uploadsWithoutDeadline := func(d *detour) (count int) {
		d.mu.Lock()
		defer d.mu.Unlock()
		for _, m := range d.passed {
			if len(m.Data) > 0 && m.Header.Get(protocol.HeaderWindow) == "ask" {
				count++
			}
		}
		return count
	}
	d, large := newDetour(t, n, wait.Timeout), strings.Repeat("v", 100<<10)
	d.put("k", "v")
	if uploadsWithoutDeadline(d) == 0 {
		t.Error("a new client has not asked for the clock")
	}
	for name, write := range map[string]func(*detour){
		"a large put": func(d *detour) { d.put("k", large) },
		"a large batch": func(d *detour) {
			if _, err := d.client.Batch(ctx, []nats.Operation{{Key: "k", Value: []byte(large)}}); err != nil {
				t.Fatal(err)
			}
		},
		"a put after a get": func(d *detour) {
			if _, err := d.client.Get(ctx, "k"); err != nil {
				t.Fatal(err)
			}
			d.put("k", "v")
		},
	} {
		d.conn.Close() // only one detour may carry the requests
		d = newDetour(t, n, wait.Timeout)
		write(d)
		if count := uploadsWithoutDeadline(d); count > 0 {
			t.Errorf("%s was sent %d times without a deadline", name, count)
		}
	}

	var stats micro.Stats
	if err := json.Unmarshal(clustertest.Request(t, d.conn, "$SRV.STATS.watchcast", nil).Data, &stats); err != nil {
		t.Fatal(err)
	}
	for _, e := range stats.Endpoints {
		if e.NumErrors > 0 {
			t.Errorf("the endpoint %s counts %d errors, the last of them %s", e.Name, e.NumErrors, e.LastError)
		}
	}
}
