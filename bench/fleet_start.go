package main

import (
	"bufio"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"runtime/debug"
	"slices"
	"time"
)

// loader is a [client] that can start a watch with the existing keys.
type loader interface {
	// load watches the keys with a prefix until the client is closed. It returns their number when it has read them.
	load(ctx context.Context, prefix string) (keys int, err error)
}

// serviceRecord returns the value of the nth key: JSON as a service registry might have it, which compresses to about
// half of its size.
func serviceRecord(n int) []byte {
	r := rand.New(rand.NewPCG(uint64(n), 0))
	record := fmt.Appendf(nil, `{"host":"10.%d.%d.%d","port":%d,"zone":"eu-west-%d","version":"2.%d.%d","weight":%d,"id":"%016x"}`,
		r.IntN(256), r.IntN(256), r.IntN(256), r.IntN(1<<16), r.IntN(3), r.IntN(20), r.IntN(10), r.IntN(100), r.Uint64())
	return fmt.Appendf(nil, "%-*s", peerValueBytes, record)
}

// fill puts the keys that a fleet reads.
func (s *store) fill(ctx context.Context, members []*member, keys int) error {
	c, err := s.dial(ctx, members[0].url)
	if err != nil {
		return err
	}
	defer c.close()
	return inParallel(keys, writers, func(i int) error { return c.put(ctx, fmt.Sprint(fleetPrefix, "k", i), serviceRecord(i)) })
}

// startFleet starts watchers at once on connections that are already open, and returns how long it takes until all have
// read the keys. It also returns the longest put of another key meanwhile.
func (s *store) startFleet(ctx context.Context, members []*member, watchers, keys int) (took, longestPut time.Duration, err error) {
	fleet, err := s.clients(ctx, members, watchers)
	if err != nil {
		return 0, 0, err
	}
	defer hangUp(fleet)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	debug.FreeOSMemory() // a process that starts has no warm heap
	stopWriter, err := s.startWriter(members[0].url)
	if err != nil {
		return 0, 0, err
	}
	began := time.Now()
	err = inParallel(watchers, watchers, func(i int) error {
		got, err := fleet[i].(loader).load(ctx, fleetPrefix)
		if err == nil && got != keys {
			err = fmt.Errorf("a watcher has read %d of %d keys", got, keys)
		}
		return err
	})
	took = time.Since(began)
	longestPut, stopped := stopWriter()
	if err == nil {
		err = stopped
	}
	return took, longestPut, err
}

// startWriter starts [serveWriter]. It is a separate process, so that its puts do not wait for the watchers' goroutines.
func (s *store) startWriter(url string) (stop func() (longest time.Duration, err error), err error) {
	writer, said := serverCommand("writer", s.name, url), &tail{}
	writer.Stderr = said
	if _, err := writer.StdinPipe(); err != nil { // see serve
		return nil, err
	}
	stdout, err := writer.StdoutPipe()
	if err == nil {
		err = writer.Start()
	}
	if err != nil {
		return nil, err
	}
	lines := bufio.NewScanner(stdout)
	lines.Scan() // if the writer has failed, stop reports that
	return func() (time.Duration, error) {
		writer.Process.Signal(os.Interrupt)
		lines.Scan()
		if err := writer.Wait(); err != nil {
			return 0, fmt.Errorf("the writer has failed (%w); its last output is %q", err, said)
		}
		return time.ParseDuration(lines.Text())
	}, nil
}

// serveWriter puts a key every 10 ms until it is interrupted. Its arguments are the name of a store and a URL. It prints
// a line when it is ready, and finally the duration of the longest put.
func serveWriter(args []string) int {
	interrupted, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	ctx, cancel := context.WithTimeout(context.Background(), peerPatience)
	defer cancel()
	c, err := startStores[slices.IndexFunc(startStores, func(s *store) bool { return s.name == args[0] })].dial(ctx, args[1])
	if err != nil {
		return fail(os.Stderr, err)
	}
	defer c.close()
	put := func() error { return putUntilDone(ctx, c, "other", make([]byte, peerValueBytes), putPatience) }
	if err := put(); err != nil {
		return fail(os.Stderr, err)
	}
	fmt.Println("ready")
	var longest time.Duration
	for {
		began := time.Now()
		if err := put(); err != nil {
			return fail(os.Stderr, err)
		}
		longest = max(longest, time.Since(began))
		if _, err := await(interrupted, time.After(10*time.Millisecond)); err != nil {
			fmt.Println(longest)
			return exitOK
		}
	}
}
