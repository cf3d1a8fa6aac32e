package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// fanoutSystem is a row of the tables. The clients of its store only put.
type fanoutSystem struct {
	*store
	subscribe, subscribed string // a subscriber's request, and a part of the reply
	needs                 string // a file of its Debian package, unless this module builds the server
}

// address returns where a server accepts the system's subscribers.
func (f fanoutSystem) address(m *member) netip.AddrPort {
	url := m.url
	if f.store == fanoutHTTP {
		url = httpURL(m)
	}
	return netip.MustParseAddrPort(url[strings.LastIndexAny(url, "/@")+1:])
}

const (
	fanoutKey        = "app.k"
	natsSubscription = "CONNECT {\"verbose\":false,\"headers\":true}\r\nSUB %s 1\r\nPING\r\n"
	tlsSubscription  = `CONNECT {"verbose":false,"headers":true,"user":"` + operator + `","pass":"` + password + "\"}\r\nSUB watch." + fanoutKey + " 1\r\nPING\r\n"
	httpSubscription = "GET /v1/watch?match=" + fanoutKey + " HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n"
)

var (
	fanoutHTTP  = &store{name: httpWatch.name, servers: watchcastNodes, dial: dialWatchcast}
	fanoutTLS   = &store{name: "Watchcast (plain clients, TLS)", servers: secureNodes, dial: watchcastPlain.dial}
	fanoutThree = &store{
		name:    "Watchcast (plain clients, three nodes)",
		servers: func(dir string, _ int) ([]*member, error) { return watchcastNodes(dir, 3) },
		dial:    watchcastPlain.dial,
		leader:  watchcastLeader,
	}
	fanoutSystems = []fanoutSystem{
		{watchcast, fmt.Sprintf(natsSubscription, "_watch_bundles.app.*"), "PONG", ""},
		{watchcastPlain, fmt.Sprintf(natsSubscription, "watch."+fanoutKey), "PONG", ""},
		{fanoutTLS, tlsSubscription, "PONG", ""},
		{fanoutThree, fmt.Sprintf(natsSubscription, "watch."+fanoutKey), "PONG", ""},
		{fanoutHTTP, httpSubscription, "200 OK", ""},
		{confirmedNATS, fmt.Sprintf(natsSubscription, "watch."+fanoutKey), "PONG", ""},
		{redis, "SUBSCRIBE " + fanoutKey + "\r\n", ":1\r\n", redisServer},
		{nchan, httpSubscription, "200 OK", nchanModule},
	}
	fanoutRates    = []int{1, 50, 500} // changes per second
	fanoutMeasures = []*measure{
		fanoutTo(1000, map[string][]ratio{"50-cpu": {{fanoutHTTP, atMost(1), nchan}}}),
		fanoutTo(3500, map[string][]ratio{"500-rate": {{watchcastPlain, atLeast(1.5), confirmedNATS}}}),
	}
)

// fanoutTo compares Watchcast with servers that only fan out. The goals are by figure.
func fanoutTo(subscribers int, goals map[string][]ratio) *measure {
	t := trial{run: fanOut, columns: []column{{"idle-memory", "kB", "kB per subscriber", nil}}}
	for _, rate := range fanoutRates {
		for _, c := range [][2]string{{"rate", "changes/s"}, {"cpu", "µs"}, {"p50", "ms"}, {"p99", "ms"}, {"put", "ms"}} {
			figure := fmt.Sprint(rate, "-", c[0])
			t.columns = append(t.columns, column{figure, c[1], fmt.Sprintf("%d/s: %s, %s", rate, c[0], c[1]), goals[figure]})
		}
	}
	c := comparison{name: fmt.Sprint("fanout-", subscribers), title: fmt.Sprint(subscribers, " subscribers"), nodes: 1, trials: []trial{t}}
	for _, s := range fanoutSystems {
		c.stores = append(c.stores, s.store)
	}
	m := c.measure()
	m.group, m.full = "fanout", size{samples: 3, watchers: subscribers, duration: 2 * time.Second}
	m.run = func(ctx context.Context, e env, size size) ([]finding, error) {
		available := c
		available.stores = nil
		for _, s := range fanoutSystems {
			if _, err := os.Stat(s.needs); s.needs == "" || err == nil {
				available.stores = append(available.stores, s.store)
			} else if e.includes(s.store) {
				fmt.Fprintf(e.stderr, "bench: %s: skipping %s, because %s is not installed\n", c.name, s.name, s.needs)
			}
		}
		return available.run(ctx, e, size)
	}
	return m
}

// fanoutRun is a system's servers with their subscribers.
type fanoutRun struct {
	sockets
	servers        []*member
	changes, other client
	sent, window   int64 // changes so far, and how many may be in flight
	fail           context.CancelCauseFunc
}

func fanOut(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	leader := members[0]
	if len(members) > 1 {
		var err error
		if leader, err = s.findLeader(ctx, members); err != nil {
			return nil, err
		}
	}
	writers, err := s.clients(ctx, []*member{leader}, 2)
	if err != nil {
		return nil, err
	}
	defer hangUp(writers)
	poll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, err
	}
	defer unix.Close(poll)
	r := &fanoutRun{servers: members, changes: writers[0], other: writers[1], window: 500}
	switch s {
	case fanoutThree: // a follower that falls further behind drops its route
		r.window = 250
	case nchan: // it writes each delivery separately, so a backlog gains nothing, and would take long to drain
		r.window = int64(30_000 / size.watchers)
	}
	system := fanoutSystems[slices.IndexFunc(fanoutSystems, func(f fanoutSystem) bool { return f.store == s })]
	_, empty, emptyErr := r.usage()
	defer r.close()
	for i := range size.watchers {
		if err := r.subscribe(poll, system.address(members[i%len(members)]), system); err != nil {
			return nil, err
		}
	}
	for _, m := range members {
		if m != leader { // its put follows its subscriptions to the leader
			if err := s.writable(ctx, m); err != nil {
				return nil, err
			}
		}
	}
	var reader sync.WaitGroup
	defer reader.Wait()
	ctx, r.fail = context.WithCancelCause(ctx)
	defer r.fail(nil)
	reader.Go(func() { r.fail(r.receive(ctx, poll)) })

	r.phase(ctx, 1, size.duration*5/4) // a warm-up, which outlasts the first ping of a NATS server
	_, connected, err := r.usage()
	values := []float64{(connected - empty) / 1000 / float64(size.watchers)}
	for _, rate := range fanoutRates {
		values = append(values, r.phase(ctx, max(1, int(size.duration.Seconds()*float64(rate))), size.duration)...)
	}
	return values, cmp.Or(context.Cause(ctx), emptyErr, err)
}

// usage returns the CPU time and the memory in bytes of all servers.
func (r *fanoutRun) usage() (cpu time.Duration, memory float64, err error) {
	for _, m := range r.servers {
		c, bytes, failed := m.usage()
		cpu, memory, err = cpu+c, memory+bytes, cmp.Or(err, failed)
	}
	return cpu, memory, err
}

// phase offers changes at even intervals, and skips those that are due while the window is full.
// The other client's puts follow a schedule too, so that a stall counts for every put that it
// delays. It returns the columns of one rate, or ends ctx.
func (r *fanoutRun) phase(ctx context.Context, offered int, d time.Duration) []float64 {
	var puts sync.WaitGroup
	put := func(c client, key string) (ms float64) {
		began := time.Now()
		if err := c.put(ctx, key, stampedValue()); err != nil {
			r.fail(err)
		}
		return time.Since(began).Seconds() * 1000
	}
	behind := func() int64 { return r.sent - r.deliveries.Load()/int64(len(r.all)) }
	cpuBefore, _, errBefore := r.usage()
	began, sentBefore, gap := time.Now(), r.sent, d/time.Duration(offered)
	putGap := max(gap, 20*time.Millisecond)
	putTimes := make([]float64, d/putGap)
	for i := range putTimes {
		offset := rand.N(putGap)
		if putGap > 100*time.Millisecond { // a random time would nearly always miss the fan-out
			offset = 3 * time.Millisecond
		}
		puts.Go(func() {
			time.Sleep(time.Until(began.Add(time.Duration(i)*putGap + offset)))
			putTimes[i] = put(r.other, "other")
		})
	}
	for i := range offered {
		time.Sleep(time.Until(began.Add(time.Duration(i) * gap)))
		if behind() < r.window {
			r.sent++
			puts.Go(func() { put(r.changes, fanoutKey) })
		}
	}
	puts.Wait()
	for ctx.Err() == nil && (behind() > 0 || time.Since(began) < d) {
		time.Sleep(time.Millisecond)
	}
	took, sent, latencies := time.Since(began), int(r.sent-sentBefore), r.takeLatencies()
	cpu, _, err := r.usage()
	if behind() < 0 {
		err = fmt.Errorf("%d changes arrived twice", -behind())
	}
	if err := cmp.Or(context.Cause(ctx), errBefore, err); err != nil {
		r.fail(err)
		return nil
	}
	perDelivery := (cpu - cpuBefore).Seconds() * 1e6 / float64(sent*len(r.all))
	return []float64{rate(sent, took), perDelivery, quantile(latencies, 0.5), quantile(latencies, 0.99), median(putTimes)}
}

// A value starts with a mark and the time of its put, so that one scanner serves every protocol.
const (
	stampMark  = "^at:"
	stampBytes = len(stampMark) + 16
)

var stampOrigin = time.Now()

func stampedValue() []byte {
	return fmt.Appendf(nil, "%s%016d%0*d", stampMark, time.Since(stampOrigin), peerValueBytes-stampBytes, 0)
}
