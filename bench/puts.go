package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/node"
)

const (
	writers       = 64
	keysPerWriter = 100
	valueBytes    = 100
)

// putRate returns the number of puts a second that 64 goroutines achieve in about the given
// time. Each goroutine waits for its own puts. The argument of put is the number of one of 6,400
// keys.
func putRate(d time.Duration, put func(key int) error) (float64, error) {
	var wg sync.WaitGroup
	var stop atomic.Bool
	var puts atomic.Int64
	errs := make([]error, writers)
	begun := time.Now()
	for w := range writers {
		wg.Go(func() {
			n := 0
			for ; !stop.Load(); n++ {
				if errs[w] = put(w*keysPerWriter + n%keysPerWriter); errs[w] != nil {
					break
				}
			}
			puts.Add(int64(n))
		})
	}
	timer := time.AfterFunc(d, func() { stop.Store(true) })
	defer timer.Stop()
	wg.Wait()
	return rate(int(puts.Load()), time.Since(begun)), cmp.Or(errs...)
}

// startNode starts a cluster of one node, with its data below dir, its broker on a free port and
// without HTTP, and waits until it leads. Stop removes the data.
func startNode(ctx context.Context, dir string) (n *node.Node, stop func(), err error) {
	data, err := os.MkdirTemp(dir, "watchcast-bench-")
	if err != nil {
		return nil, nil, err
	}
	stop = func() { os.RemoveAll(data) }
	n, err = node.Start(ctx, node.Config{DataDir: data, NATS: "127.0.0.1:0", HTTP: node.Off})
	if err == nil {
		remove := stop
		stop = func() { n.Close(); remove() } // Close fails if events could not be published, which does not matter here
		err = n.WaitReady(ctx)
	}
	if err != nil {
		stop()
		return nil, nil, fmt.Errorf("start a node: %w", err)
	}
	return n, stop, nil
}

// putter returns a function that puts keys through the node's Go API.
func putter(n *node.Node) func(key int) error {
	names := keys(writers * keysPerWriter)
	value := make([]byte, valueBytes)
	return func(key int) error {
		_, err := n.Put(context.Background(), names[key], value)
		return err
	}
}
