package linear

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
)

// api is one of a node's two APIs. do returns false if the request definitely changed nothing and
// read nothing.
type api interface {
	do(ctx context.Context, in input) (output, bool)
}

// context returns the context for a request. It ignores the end of parent: a request that has
// started is finished even if the load ends.
func (in input) context(parent context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(parent), cmp.Or(in.timeout, limit))
	if in.cancelAfter > 0 {
		time.AfterFunc(in.cancelAfter, cancel)
	}
	return ctx, cancel
}

// abandonedAt returns the unknown outcome of a write that has carried the deadline of ctx.
func abandonedAt(ctx context.Context) output {
	deadline, _ := ctx.Deadline()
	return output{result: unknown, deadline: deadline}
}

// load is a group of clients that send requests until their context ends.
type load struct {
	t       *testing.T
	history *history
	spent   atomic.Uint64 // request budget used so far, across all keys; see key
	done    atomic.Uint64 // requests that got a response
	bursts  atomic.Uint64 // calls of burst
}

const (
	activeKeys  = 3
	keyBudget   = 600 // requests before the active keys are replaced
	unknownCost = 100 // cost of a request with an unknown outcome, which slows the search

	retry = 10 * time.Millisecond // pause after a rejected request
)

// key returns one of a few keys that all clients use for a while.
func (l *load) key(rng *rand.Rand) string {
	return fmt.Sprintf("k%d.%d", l.spent.Load()/keyBudget, rng.IntN(activeKeys))
}

// client sends one request at a time until ctx ends.
func (l *load) client(ctx context.Context, id int, seed uint64, a api) {
	rng := rand.New(rand.NewPCG(seed, uint64(id)))
	last := make(map[string]uint64) // last revision of each key that this client knows
	for n := 0; ctx.Err() == nil; n++ {
		in := input{key: l.key(rng)}
		revision, known := last[in.key]
		switch p := rng.IntN(100); {
		case p < 40:
			in.operation, in.anyNode = get, p < 20
		case p < 55:
			in.operation = put
		case p < 80 && known:
			in.operation = put
			in.condition, in.ifRevision = true, revision
		case p < 90:
			in.operation = put
			in.condition = true
		case p < 95 || !known:
			in.operation = remove
		default:
			in.operation = remove
			in.condition, in.ifRevision = true, revision
		}
		if in.operation == put {
			in.value = fmt.Sprintf("c%d.%d", id, n)
		}
		out, ok := l.request(ctx, id, a, in)
		switch {
		case !ok:
			select { // this client finds no leader
			case <-time.After(retry):
			case <-ctx.Done():
			}
		case out.result == done && in.operation != remove:
			last[in.key] = out.revision
		case out.result != conflict:
			delete(last, in.key)
		}
	}
}

const (
	readPeriod = 10 * time.Millisecond
	readsAhead = 8 // reads in flight at a time; with more, the search may not finish
)

// reader sends reads at a steady rate, without waiting for responses, until ctx ends. Requests are
// therefore in flight to a node when it is paused, and some are sent after another node has taken
// over. The paused node must not serve those from its old state.
func (l *load) reader(ctx context.Context, id int, seed uint64, a api) {
	rng := rand.New(rand.NewPCG(seed, uint64(id)))
	tick := time.NewTicker(readPeriod)
	defer tick.Stop()
	var wg sync.WaitGroup
	defer wg.Wait()
	ahead := make(chan struct{}, readsAhead)
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		select {
		case ahead <- struct{}{}:
		default:
			continue
		}
		in := input{operation: get, key: l.key(rng), anyNode: rng.IntN(2) == 0}
		wg.Go(func() {
			l.request(ctx, id, a, in)
			<-ahead
		})
	}
}

const burstWriters = 32

// burst runs many writers, with IDs from firstID, until stop is called. Each has its own key, which
// keeps the search short.
func (l *load) burst(ctx context.Context, firstID int, a api) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	number := l.bursts.Add(1)
	for i := range burstWriters {
		wg.Go(func() { l.writer(ctx, firstID+i, fmt.Sprintf("b%d.%d", number, i), a) })
	}
	return func() {
		cancel()
		wg.Wait()
	}
}

// writer puts one key until ctx ends. Each put is conditional on the previous one, so a node that
// skips an entry rejects all later puts, instead of hiding the loss under them.
func (l *load) writer(ctx context.Context, id int, key string, a api) {
	var revision uint64
	for n := 0; ctx.Err() == nil; n++ {
		out, ok := l.request(ctx, id, a, input{operation: put, key: key, value: strconv.Itoa(n), condition: true, ifRevision: revision})
		// After a failure, wait for a read, because each further put with an unknown outcome would
		// slow the search.
		for failed := !ok || out.result != done; failed && timing.Sleep(ctx, retry); failed = !ok {
			out, ok = l.request(ctx, id, a, input{operation: get, key: key})
		}
		revision = out.revision
	}
}

// request makes one request, and records it.
func (l *load) request(ctx context.Context, id int, a api, in input) (output, bool) {
	call := l.history.now()
	out, ok := a.do(ctx, in)
	if !ok && in.operation != get {
		l.history.addRejected(call, in, out)
	}
	if !ok || out.result == unknown && in.operation == get {
		return output{}, false
	}
	l.history.add(id, call, in, out)
	if out.result == unknown {
		l.spent.Add(unknownCost)
	} else {
		l.spent.Add(1)
		l.done.Add(1)
	}
	return out, true
}

// readAll reads every key at the end, when no fault is left. All acknowledged writes must still be
// there.
func (l *load) readAll(id int, a api) {
	l.t.Helper()
	for _, key := range l.history.keys() {
		wait.Eventually(l.t, key+" is readable after the last fault", func() bool {
			_, ok := l.request(l.t.Context(), id, a, input{operation: get, key: key})
			return ok
		})
	}
}

// goClient sends requests to in-process nodes. It usually uses the node that responded last, and
// sometimes another one, which may believe that it is the leader.
type goClient struct {
	t     *testing.T
	nodes func() []*node.Node // the running nodes
	rng   *rand.Rand
	limit time.Duration // limit for one request

	mu   sync.Mutex
	last *node.Node
}

func (c *goClient) pick() *node.Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.last != nil && c.rng.IntN(10) > 0 {
		return c.last
	}
	nodes := c.nodes()
	return nodes[c.rng.IntN(len(nodes))]
}

func (c *goClient) keep(n *node.Node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last = n
}

func (c *goClient) do(ctx context.Context, in input) (output, bool) {
	ctx, cancel := in.context(ctx, c.limit)
	defer cancel()
	n := c.pick()
	out, err := c.ask(ctx, n, in)
	switch {
	case err == nil:
		c.keep(n)
		return out, true
	case errors.Is(err, fsm.ErrNotFound):
		return output{result: absent}, true
	case errors.Is(err, fsm.ErrConflict):
		return output{result: conflict}, true
	case errors.Is(err, node.ErrUnknownOutcome):
		return abandonedAt(ctx), true
	case errors.Is(err, node.ErrNotLeader), errors.Is(err, node.ErrNoLeader), errors.Is(err, node.ErrClosed), errors.Is(err, node.ErrBusy),
		errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled): // also for a write that has not started
		c.keep(nil)
		return output{why: n.ID() + ": " + err.Error()}, false
	}
	c.t.Errorf("%s at %s: %v, which is none of the documented outcomes", in, n.ID(), err)
	return output{}, false
}

func (c *goClient) ask(ctx context.Context, n *node.Node, in input) (out output, err error) {
	var opts []node.WriteOption
	if in.condition {
		opts = append(opts, node.IfRevision(in.ifRevision))
	}
	switch in.operation {
	case put:
		out.revision, err = n.Put(ctx, in.key, []byte(in.value), opts...)
	case remove:
		out.revision, err = n.Delete(ctx, in.key, opts...)
	case get:
		var e fsm.Entry
		e, err = n.Get(ctx, in.key)
		out.revision, out.value = e.Revision, string(e.Value)
	}
	return out, err
}

// natsClient sends requests over NATS through one of the NATS servers, and through another one if
// that fails. Its writes carry neither a request ID nor a deadline.
type natsClient struct {
	t     *testing.T
	conn  *natsgo.Conn
	limit time.Duration // limit for one request
}

// newNATSClient connects to the first of these NATS servers, and to the others when that fails.
func newNATSClient(t *testing.T, limit time.Duration, urls ...string) *natsClient {
	t.Helper()
	conn, err := natsgo.Connect(strings.Join(urls, ","),
		natsgo.DontRandomize(),
		natsgo.MaxReconnects(-1),
		natsgo.ReconnectWait(50*time.Millisecond),
		natsgo.PingInterval(time.Second),
		natsgo.MaxPingsOutstanding(2),
	)
	if err != nil {
		t.Fatalf("connect to %s: %v", urls, err)
	}
	t.Cleanup(conn.Close)
	return &natsClient{t, conn, limit}
}

func (c *natsClient) do(ctx context.Context, in input) (output, bool) {
	ctx, cancel := in.context(ctx, c.limit)
	defer cancel()
	m := natsgo.NewMsg([]string{"kv.put.", "kv.delete.", "kv.get."}[in.operation] + in.key)
	m.Data = []byte(in.value)
	if in.anyNode {
		m.Subject = "kv.stale.get." + in.key
		m.Header.Set(protocol.HeaderMinRev, protocol.Current)
	}
	if in.condition {
		m.Header.Set(protocol.HeaderIfRev, strconv.FormatUint(in.ifRevision, 10))
	}
	reply, err := c.conn.RequestMsgWithContext(ctx, m)
	switch {
	case errors.Is(err, natsgo.ErrNoResponders):
		return output{why: "no responders"}, false
	case err != nil:
		return output{result: unknown}, true
	}
	switch code := reply.Header.Get("Nats-Service-Error-Code"); code {
	case "":
	case "404":
		return output{result: absent}, true
	case "409":
		return output{result: conflict}, true
	case "504":
		return output{result: unknown}, true
	case "503":
		// This reply is from a former leader. Its successor may have received the same request and
		// applied it.
		return output{result: unknown}, true
	case "429":
		return output{why: code}, false
	default:
		c.t.Errorf("%s: unexpected error %s %s", in, code, reply.Header.Get("Nats-Service-Error"))
		return output{result: unknown}, true
	}
	revision, err := strconv.ParseUint(reply.Header.Get(protocol.HeaderRev), 10, 64)
	if err != nil {
		c.t.Errorf("%s: the reply has the invalid revision %q", in, reply.Header.Get(protocol.HeaderRev))
	}
	return output{value: string(reply.Data), revision: revision}, true
}
