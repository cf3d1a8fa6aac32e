package main

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"
)

const (
	fleetPrefix = "app."
	fleetKeys   = 64 // changes rotate through this many keys

	// timerTolerance is how late a timer may fire before the delay counts as the store's latency.
	timerTolerance = 2 * time.Millisecond

	// audienceMark ends the audience's values. It is not valid UTF-8, so HTTP watches always
	// receive them as base64.
	audienceMark = 0xff
)

// audience is a fleet of watchers that record latencies. A value begins with the number of its
// phase, and the time at which it was due, or 0 if it is not measured.
type audience struct {
	origin   time.Time
	writers  []client
	watchers []listener
	phase    uint64 // the current phase
}

// listener is the state of one watcher.
type listener struct {
	mu    sync.Mutex
	phase uint64 // the highest phase received
	ms    []float64
}

// fleetLatencies returns the median and the 99th percentile of the latency in milliseconds, for
// each rate in changes per second. The fleet first idles for the duration, to exclude the effects
// of its start. Each rate then runs for half the duration as a warm-up, and for the duration.
func (s *store) fleetLatencies(ctx context.Context, members []*member, size size, valueBytes int, rates ...int) (ms []float64, err error) {
	a, all, err := s.startAudience(ctx, members, size.watchers)
	defer hangUp(all)
	if err != nil {
		return nil, err
	}
	if _, err := await(ctx, time.After(size.duration)); err != nil {
		return nil, err
	}
	for _, rate := range rates {
		latencies, err := a.measureAt(ctx, rate, size.duration, valueBytes)
		if err != nil {
			return nil, fmt.Errorf("%d changes/s: %w", rate, err)
		}
		ms = append(ms, quantile(latencies, 0.5), quantile(latencies, 0.99))
	}
	return ms, nil
}

// startAudience returns once every watcher has received a change. The caller closes the clients,
// also after an error.
func (s *store) startAudience(ctx context.Context, members []*member, watchers int) (*audience, []client, error) {
	all, err := s.clients(ctx, members, len(members)+watchers)
	if err != nil {
		return nil, nil, err
	}
	a := &audience{origin: time.Now(), writers: all[:len(members)], watchers: make([]listener, watchers)}
	if err := inParallel(watchers, dialsAtOnce, func(i int) error {
		return all[len(members)+i].watch(ctx, fleetPrefix, func(value []byte) { a.receive(&a.watchers[i], value) })
	}); err != nil {
		return nil, all, err
	}
	return a, all, a.catchUp(ctx)
}

func (a *audience) receive(l *listener, value []byte) {
	if len(value) == 0 || value[len(value)-1] != audienceMark {
		return // an initial value, sent again after a reconnect
	}
	now := time.Since(a.origin)
	phase, due := binary.LittleEndian.Uint64(value), time.Duration(binary.LittleEndian.Uint64(value[8:]))
	l.mu.Lock()
	defer l.mu.Unlock()
	l.phase = max(l.phase, phase)
	if due > 0 {
		l.ms = append(l.ms, (now-due).Seconds()*1000)
	}
}

func (a *audience) value(size int, due time.Duration) []byte {
	v := make([]byte, size)
	binary.LittleEndian.PutUint64(v, a.phase)
	binary.LittleEndian.PutUint64(v[8:], uint64(due))
	v[size-1] = audienceMark
	return v
}

// behind returns the number of watchers that have not received a change of the current phase.
func (a *audience) behind() (n int) {
	for i := range a.watchers {
		l := &a.watchers[i]
		l.mu.Lock()
		if l.phase < a.phase {
			n++
		}
		l.mu.Unlock()
	}
	return n
}

// catchUp starts a new phase, and waits until every watcher has received a change of it. It resends
// that change, because a server may not know all watchers yet.
func (a *audience) catchUp(ctx context.Context) error {
	a.phase++
	poll := time.NewTicker(memberPoll)
	defer poll.Stop()
	for polls := 0; a.behind() > 0; polls++ {
		if polls%25 == 0 {
			if err := a.writers[0].put(ctx, fleetPrefix+"phase", a.value(peerValueBytes, 0)); err != nil {
				return err
			}
		}
		if _, err := await(ctx, poll.C); err != nil {
			return fmt.Errorf("a change did not reach all watchers: %w", err)
		}
	}
	return nil
}

// measureAt is [audience.measure] for d at a rate per second, after a warm-up of half that time.
func (a *audience) measureAt(ctx context.Context, rate int, d time.Duration, valueBytes int) (ms []float64, err error) {
	changes := max(2, int(d.Seconds()*float64(rate)))
	return a.measure(ctx, d/time.Duration(changes), changes/2, changes, valueBytes)
}

// measure makes changes at fixed times, whether or not earlier ones were acknowledged, and returns
// the time from when each was due until each watcher received it. The warm-up changes come first
// and are not measured.
func (a *audience) measure(ctx context.Context, period time.Duration, warmUp, changes, valueBytes int) (ms []float64, err error) {
	for i := range a.watchers {
		l := &a.watchers[i]
		l.mu.Lock()
		l.ms = make([]float64, 0, changes)
		l.mu.Unlock()
	}
	errs := make([]error, warmUp+changes)
	var puts sync.WaitGroup
	begin := time.Since(a.origin)
	for i := 0; i < len(errs) && ctx.Err() == nil; i++ {
		due := begin + time.Duration(i)*period
		time.Sleep(due - time.Since(a.origin))
		if now := time.Since(a.origin); i < warmUp {
			due = 0
		} else if now-due < timerTolerance {
			due = now
		}
		puts.Go(func() {
			errs[i] = a.writers[i%len(a.writers)].put(ctx, fmt.Sprint(fleetPrefix, i%fleetKeys), a.value(valueBytes, due))
		})
	}
	puts.Wait()
	if err := cmp.Or(cmp.Or(errs...), a.catchUp(ctx)); err != nil {
		return nil, err
	}
	for i := range a.watchers {
		l := &a.watchers[i]
		l.mu.Lock()
		ms = append(ms, l.ms...)
		l.mu.Unlock()
	}
	if len(ms) == 0 {
		return nil, errors.New("no change arrived")
	}
	return ms, nil
}
