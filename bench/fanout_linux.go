package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// fanoutSystem is a row of the tables. The clients of its store only put.
type fanoutSystem struct {
	*store
	subscribe, subscribed string // a subscriber's request, and a part of the reply
	needs                 string // a file of its Debian package, unless this module builds the server
}

const (
	fanoutKey        = "app.k"
	natsSubscription = "CONNECT {\"verbose\":false,\"headers\":true}\r\nSUB %s 1\r\nPING\r\n"
	httpSubscription = "GET /v1/watch?match=" + fanoutKey + " HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n"
)

var (
	fanoutHTTP    = &store{name: httpWatch.name, servers: watchcastNodes, dial: dialWatchcast}
	fanoutSystems = []fanoutSystem{
		{watchcast, fmt.Sprintf(natsSubscription, "_watch_bundles.app.*"), "PONG", ""},
		{watchcastPlain, fmt.Sprintf(natsSubscription, "watch."+fanoutKey), "PONG", ""},
		{fanoutHTTP, httpSubscription, "200 OK", ""},
		{confirmedNATS, fmt.Sprintf(natsSubscription, "watch."+fanoutKey), "PONG", ""},
		{redis, "SUBSCRIBE " + fanoutKey + "\r\n", ":1\r\n", redisServer},
		{nchan, httpSubscription, "200 OK", nchanModule},
	}
	fanoutRates    = []int{1, 50, 500} // changes per second
	fanoutMeasures = []*measure{
		fanoutTo(1000, map[string][]ratio{"50-cpu": {{fanoutHTTP, atMost(1), nchan}}}),
		fanoutTo(3500, map[string][]ratio{"500-rate": {{watchcastPlain, atLeast(0.8), confirmedNATS}}}),
	}
)

// fanoutTo compares one node with servers that only fan out. The goals are by figure.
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

// fanoutRun is a server with its subscribers.
type fanoutRun struct {
	sockets
	server         *member
	changes, other client
	sent, window   int64 // changes so far, and how many may be in flight
	fail           context.CancelCauseFunc
}

func fanOut(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	writers, err := s.clients(ctx, members, 2)
	if err != nil {
		return nil, err
	}
	defer hangUp(writers)
	poll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, err
	}
	defer unix.Close(poll)
	r, url := &fanoutRun{server: members[0], changes: writers[0], other: writers[1], window: 500}, members[0].url
	switch s {
	case fanoutHTTP:
		url = httpURL(r.server)
	case nchan: // it writes each delivery separately, so a backlog gains nothing, and would take long to drain
		r.window = int64(30_000 / size.watchers)
	}
	_, address, _ := strings.Cut(url, "://")
	system := fanoutSystems[slices.IndexFunc(fanoutSystems, func(f fanoutSystem) bool { return f.store == s })]
	_, empty, emptyErr := r.server.usage()
	defer r.close()
	for range size.watchers {
		if err := r.subscribe(poll, netip.MustParseAddrPort(address), system); err != nil {
			return nil, err
		}
	}
	var reader sync.WaitGroup
	defer reader.Wait()
	ctx, r.fail = context.WithCancelCause(ctx)
	defer r.fail(nil)
	reader.Go(func() { r.fail(r.receive(ctx, poll)) })

	r.phase(ctx, 1, size.duration*5/4) // a warm-up, which outlasts the first ping of a NATS server
	_, connected, err := r.server.usage()
	values := []float64{(connected - empty) / 1000 / float64(size.watchers)}
	for _, rate := range fanoutRates {
		values = append(values, r.phase(ctx, max(1, int(size.duration.Seconds()*float64(rate))), size.duration)...)
	}
	return values, cmp.Or(context.Cause(ctx), emptyErr, err)
}

// phase offers changes at even intervals, and skips those that are due while the window is full. The other client's puts follow
// a schedule too, so that a stall counts for every put that it delays. It returns the columns of one rate, or ends ctx.
func (r *fanoutRun) phase(ctx context.Context, offered int, d time.Duration) []float64 {
	var puts sync.WaitGroup
	put := func(c client, key string) (ms float64) {
		began := time.Now()
		if err := c.put(ctx, key, stampedValue()); err != nil {
			r.fail(err)
		}
		return time.Since(began).Seconds() * 1000
	}
	behind := func() int64 { return r.sent - r.deliveries.Load()/int64(len(r.files)) }
	cpuBefore, _, errBefore := r.server.usage()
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
	cpu, _, err := r.server.usage()
	if behind() < 0 {
		err = fmt.Errorf("%d changes arrived twice", -behind())
	}
	if err := cmp.Or(context.Cause(ctx), errBefore, err); err != nil {
		r.fail(err)
		return nil
	}
	perDelivery := (cpu - cpuBefore).Seconds() * 1e6 / float64(sent*len(r.files))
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

// sockets are subscribers outside Go's poller, which one thread reads. Client libraries would take most of the CPU time.
type sockets struct {
	files      []*os.File
	deliveries atomic.Int64
	mu         sync.Mutex
	latencies  []float64 // a sample, in milliseconds
}

// subscribe adds a socket to the epoll instance, once the server has confirmed its subscription.
func (s *sockets) subscribe(poll int, to netip.AddrPort, system fanoutSystem) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	file := os.NewFile(uintptr(fd), "subscriber")
	s.files = append(s.files, file)
	err = cmp.Or(unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: 60}),
		unix.Connect(fd, &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())}))
	if err == nil {
		_, err = file.WriteString(system.subscribe)
	}
	for reply, buf, n := []byte{}, make([]byte, 1024), 0; err == nil && !bytes.Contains(reply, []byte(system.subscribed)); {
		n, err = file.Read(buf)
		reply = append(reply, buf[:n]...)
	}
	return cmp.Or(err, unix.EpollCtl(poll, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(len(s.files) - 1)}))
}

// receive reads the sockets until ctx ends.
func (s *sockets) receive(ctx context.Context, poll int) error {
	events, buf := make([]unix.EpollEvent, 512), make([]byte, 256<<10)
	tails := make([][]byte, len(s.files)) // each may hold the start of a stamp
	for ctx.Err() == nil {
		ready, _ := unix.EpollWait(poll, events, 100) // fails only if it is interrupted
		for _, e := range events[:max(ready, 0)] {
			kept := copy(buf, tails[e.Fd])
			n, err := s.files[e.Fd].Read(buf[kept:])
			if err != nil {
				return fmt.Errorf("a subscriber was disconnected: %w", err)
			}
			text := buf[:kept+n]
			if bytes.Contains(text, []byte("PING\r\n")) {
				s.files[e.Fd].WriteString("PONG\r\n") // the next read reports any error
			}
			s.scan(text)
			tails[e.Fd] = append(tails[e.Fd][:0], text[max(0, len(text)-stampBytes+1):]...)
		}
		if ready < len(events) { // otherwise the server would pay for waking this thread at every write
			unix.Nanosleep(&unix.Timespec{Nsec: 300_000}, nil)
		}
	}
	return nil
}

func (s *sockets) scan(text []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := bytes.Index(text, []byte(stampMark)); i >= 0 && i+stampBytes <= len(text); i = bytes.Index(text, []byte(stampMark)) {
		if s.deliveries.Add(1)%13 == 1 || len(s.latencies) == 0 {
			sent, _ := strconv.ParseInt(string(text[i+len(stampMark):i+stampBytes]), 10, 64)
			s.latencies = append(s.latencies, float64(int64(time.Since(stampOrigin))-sent)/1e6)
		}
		text = text[i+stampBytes:]
	}
}

func (s *sockets) takeLatencies() (ms []float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ms, s.latencies = s.latencies, nil
	return ms
}

func (s *sockets) close() {
	for _, file := range s.files {
		file.Close()
	}
}
