package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// fanoutRun is a row's servers with their subscribers.
type fanoutRun struct {
	sockets
	table          *fanoutTable
	servers        []*member
	changes, other client
	sent, window   int64        // changes so far, and how many may be in flight
	due            atomic.Int64 // the deliveries of those changes, and the replies to the subscribers
	fail           context.CancelCauseFunc
}

const (
	drainTimeout = time.Minute
	quietPuts    = 20
	requestGap   = time.Millisecond // between two requests of a busy fleet
	requestKey   = "settings"
)

// fanOut returns the readings of one row, by figure.
func (t *fanoutTable) fanOut(ctx context.Context, row fanoutRow, members []*member, size size) (map[string]float64, error) {
	leader := members[0]
	if len(members) > 1 {
		var err error
		if leader, err = row.findLeader(ctx, members); err != nil {
			return nil, err
		}
	}
	writers, err := row.clients(ctx, []*member{leader}, 2)
	if err != nil {
		return nil, err
	}
	defer hangUp(writers)
	poll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, err
	}
	defer unix.Close(poll)
	r := &fanoutRun{table: t, servers: members, changes: writers[0], other: writers[1], window: 500}
	switch {
	case len(members) > 1: // a follower that falls further behind drops its route
		r.window = 250
	case row.name == nchan.name: // it writes each delivery separately, so a backlog gains nothing, and would take long to drain
		r.window = int64(30_000 / size.watchers)
	}
	var reader sync.WaitGroup
	defer r.close()
	defer reader.Wait()
	ctx, r.fail = context.WithCancelCause(ctx)
	defer r.fail(nil)

	quiet := make([]float64, quietPuts)
	for i := range quiet {
		time.Sleep(size.duration / 500)
		quiet[i] = r.put(ctx, r.other, requestKey, stampedValue(0, peerValueBytes))
	}
	empty := r.usage()
	if err := r.connect(ctx, poll, row, leader, size.watchers); err != nil {
		return nil, err
	}
	reader.Go(func() {
		if t.readerFirst {
			defer raisePriority()()
		}
		r.fail(r.receive(ctx, poll))
	})

	r.phase(ctx, 6, 2*min(size.duration, fanoutPhase)) // a warm-up, which outlasts the first ping of a NATS server
	readings := map[string]float64{"idle-memory": (r.usage().memory - empty.memory) / 1000 / float64(size.watchers), "quiet-put": median(quiet)}
	for _, rate := range t.rates {
		prefix := fmt.Sprint(rate, "-")
		if !size.wants("peak-memory") && !slices.ContainsFunc(size.columns, func(c string) bool { return strings.HasPrefix(c, prefix) }) {
			continue
		}
		for name, v := range r.phase(ctx, max(1, int(size.duration.Seconds()*float64(rate))), size.duration) {
			readings[prefix+name] = v
		}
		readings[prefix+"slowdown"] = readings[prefix+"put"] / median(quiet)
	}
	readings["peak-memory"] = r.usage().peak / 1e6
	return readings, context.Cause(ctx)
}

// raisePriority makes the calling goroutine's thread run before the servers. The thread must outlive
// the goroutine, or the servers that it has started would be killed.
func raisePriority() (restore func()) {
	runtime.LockOSThread()
	raw, err := unix.Getpriority(unix.PRIO_PROCESS, unix.Gettid()) // 20 minus the nice value
	if err == nil {
		err = unix.Setpriority(unix.PRIO_PROCESS, unix.Gettid(), -15)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench: the subscribers may limit the rate, because their priority cannot be raised:", err)
	}
	return func() {
		if err == nil {
			unix.Setpriority(unix.PRIO_PROCESS, unix.Gettid(), 20-raw) // allowed, because raising it was
		}
		runtime.UnlockOSThread()
	}
}

// connect spreads the subscribers over the servers, and returns when the leader knows them all.
func (r *fanoutRun) connect(ctx context.Context, poll int, row fanoutRow, leader *member, subscribers int) error {
	for i := range subscribers {
		request := row.subscribe
		if programs := r.table.programs; programs > 0 && isHTTP(request) {
			request = strings.Replace(request, "?", fmt.Sprintf("?match=program%d.%%3E&", i%programs), 1)
		} else if programs > 0 {
			request = strings.Replace(request, "PING", fmt.Sprintf("SUB watch.program%d.> 2\r\nSUB _INBOX.%d.* 3\r\nPING", i%programs, i), 1)
		}
		to := row.address(r.servers[i%len(r.servers)])
		var err error
		if r.table.stuckEvery == 0 || i%r.table.stuckEvery != 0 {
			err = r.subscribe(poll, to, r.table.secure, request, row.subscribed)
		} else if row.name != noneStuck.name {
			err = r.stick(to, request, row.subscribed)
		}
		if err != nil {
			return err
		}
	}
	for _, m := range r.servers {
		if m != leader { // its put follows its subscriptions to the leader
			if err := row.writable(ctx, m); err != nil {
				return err
			}
		}
	}
	return nil
}

func (r *fanoutRun) usage() serverUsage {
	u, err := usageOf(r.servers)
	if err != nil {
		r.fail(err)
	}
	return u
}

func (r *fanoutRun) put(ctx context.Context, c client, key string, value []byte) (ms float64) {
	began := time.Now()
	if err := c.put(ctx, key, value); err != nil {
		r.fail(err)
	}
	return time.Since(began).Seconds() * 1000
}

// nextChange returns the key of the next change, and the number of its subscribers.
func (r *fanoutRun) nextChange() (key string, subscribers int) {
	r.sent++
	if !r.table.busy || r.sent%2 == 1 {
		return fanoutKey, len(r.all)
	}
	programs := r.table.programs
	program := int(r.sent/2) % programs
	return fmt.Sprintf("program%d.k", program), (len(r.all) + programs - 1 - program) / programs
}

// request makes one subscriber after another get a key, until the end.
func (r *fanoutRun) request(end time.Time) {
	for at, i := time.Now(), rand.N(len(r.all)); at.Before(end); at, i = at.Add(requestGap), (i+1)%len(r.all) {
		time.Sleep(time.Until(at))
		r.due.Add(1)
		fmt.Fprintf(r.all[i].stream(), "PUB kv.get.%s _INBOX.%d.r 0\r\n\r\n", requestKey, i) // the next read reports any error
	}
}

// phase offers changes at even intervals, and skips those that are due while the window is full.
// The other client's puts follow a schedule too, so that a stall counts for every put that it
// delays. It returns the readings of one rate, or ends ctx.
func (r *fanoutRun) phase(ctx context.Context, offered int, d time.Duration) map[string]float64 {
	var calls sync.WaitGroup
	missing := func() int64 { return r.due.Load() - r.deliveries.Load() }
	before := r.usage()
	began, sentBefore, dueBefore, gap := time.Now(), r.sent, r.due.Load(), d/time.Duration(offered)
	putGap := max(gap, 20*time.Millisecond)
	putTimes := make([]float64, d/putGap)
	for i := range putTimes {
		offset := rand.N(putGap)
		if putGap > 100*time.Millisecond { // a random time would nearly always miss the fan-out
			offset = 3 * time.Millisecond
		}
		calls.Go(func() {
			time.Sleep(time.Until(began.Add(time.Duration(i)*putGap + offset)))
			putTimes[i] = r.put(ctx, r.other, "other", stampedValue(0, peerValueBytes))
		})
	}
	if r.table.requests {
		calls.Go(func() { r.request(began.Add(d)) })
	}
	for i := range offered {
		time.Sleep(time.Until(began.Add(time.Duration(i) * gap)))
		if missing() < r.window*int64(len(r.all)) {
			key, subscribers := r.nextChange()
			r.due.Add(int64(subscribers))
			value := stampedValue(r.sent, cmp.Or(r.table.valueBytes, peerValueBytes))
			calls.Go(func() { r.put(ctx, r.changes, key, value) })
		}
	}
	calls.Wait()
	for end := time.Now().Add(drainTimeout); ctx.Err() == nil && (missing() > 0 || time.Since(began) < d); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			r.fail(fmt.Errorf("%d deliveries are still missing after %v", missing(), drainTimeout))
		}
	}
	took, latencies, after := time.Since(began), r.takeLatencies(), r.usage()
	if ctx.Err() != nil {
		return nil
	}
	return map[string]float64{
		"rate": rate(int(r.sent-sentBefore), took),
		"cpu":  (after.cpu - before.cpu).Seconds() * 1e6 / float64(r.due.Load()-dueBefore),
		"p50":  quantile(latencies, 0.5),
		"p99":  quantile(latencies, 0.99),
		"put":  median(putTimes),
	}
}

// idleFleet returns what Go clients cost their servers while no key changes.
func idleFleet(ctx context.Context, row fanoutRow, members []*member, size size) (map[string]float64, error) {
	const keys = 10
	s := *row.store
	s.dial = dialWatchcast
	if err := s.fill(ctx, members, keys); err != nil {
		return nil, err
	}
	empty, emptyErr := usageOf(members)
	clients, err := s.clients(ctx, members, size.watchers)
	if err != nil {
		return nil, err
	}
	defer hangUp(clients)
	if err := inParallel(len(clients), dialsAtOnce, func(i int) error { return clients[i].watch(ctx, fleetPrefix, func([]byte) {}) }); err != nil {
		return nil, err
	}
	await(ctx, time.After(3*size.duration)) // they verify their first read within 12 s
	before, beforeErr := usageOf(members)
	began := time.Now()
	await(ctx, time.After(size.duration))
	took := time.Since(began)
	after, err := usageOf(members)
	return map[string]float64{
		"servers":     100 * (after.cpu - before.cpu).Seconds() / took.Seconds(),
		"idle-memory": (after.memory - empty.memory) / 1000 / float64(size.watchers),
	}, cmp.Or(context.Cause(ctx), emptyErr, beforeErr, err)
}

// A value starts with a mark, the number of its change and the time of its put, so that one scanner
// serves every protocol. Values that are no change have the number 0.
const (
	stampMark  = "^at:"
	stampTime  = len(stampMark) + 6
	stampBytes = stampTime + 16
)

var stampOrigin = time.Now()

func stampedValue(change int64, length int) []byte {
	return fmt.Appendf(nil, "%s%06d%016d%0*d", stampMark, change, time.Since(stampOrigin), length-stampBytes, 0)
}
