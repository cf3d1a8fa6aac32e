package test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
)

// killsVariable sets how many leaders TestKilledLeaders kills. The default is a few.
const killsVariable = "WATCHCAST_TEST_KILLS"

// change is a write of a key at a revision.
type change struct {
	key      string
	revision uint64
}

// ledger records the acknowledged writes.
type ledger struct {
	mu      sync.Mutex
	changes map[change]string   // values; "" for a deletion
	unknown map[string][]string // by key: the values of writes that may or may not have been applied
}

func (l *ledger) add(revision uint64, values map[string]string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, value := range values {
		l.changes[change{key, revision}] = value
	}
}

func (l *ledger) addUnknown(values map[string]string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, value := range values {
		l.unknown[key] = append(l.unknown[key], value)
	}
}

// checkStore checks that the store has the last acknowledged write of every key. Only a write with
// an unknown outcome may have replaced it. The writers must have stopped.
func (l *ledger) checkStore(t *testing.T, store map[string]nats.Change) {
	t.Helper()
	last := make(map[string]uint64)
	for c := range l.changes {
		last[c.key] = max(last[c.key], c.revision)
	}
	lost := 0
	for key, revision := range last {
		want := l.changes[change{key, revision}]
		got, exists := store[key]
		kept := string(got.Value) == want && (!exists || got.Revision == revision)
		replaced := slices.Contains(l.unknown[key], string(got.Value)) && (!exists || got.Revision > revision)
		if kept || replaced {
			continue
		}
		lost++
		if lost <= 5 {
			t.Errorf("the acknowledged write %s=%q at revision %d is lost: the store has %q at revision %d", key, want, revision, got.Value, got.Revision)
		}
	}
}

// load writes until stop is closed: puts, deletes, keys that are created again, and batches. Each
// writer has its own keys. Some are written only once, so that no later write can hide their loss.
func load(t *testing.T, client *nats.Client, writer int, l *ledger, stop <-chan struct{}) {
	const keys = 200
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	key := func() string { return fmt.Sprintf("w%d.%d", writer, rand.N(keys)) }
	for n := 0; ; n++ {
		select {
		case <-stop:
			return
		default:
		}
		values := map[string]string{}
		var revision uint64
		var err error
		switch rand.N(5) {
		case 0:
			k := key()
			values[k] = ""
			revision, err = client.Delete(ctx, k)
		case 1:
			k := fmt.Sprintf("once.w%d.%d", writer, n)
			values[k] = strconv.Itoa(n)
			revision, err = client.Put(ctx, k, []byte(values[k]))
		case 2:
			k := key()
			values[k] = strconv.Itoa(n)
			revision, err = client.Put(ctx, k, []byte(values[k]))
		default:
			var operations []nats.Operation
			for range 16 {
				k := key()
				if _, ok := values[k]; !ok {
					values[k] = strconv.Itoa(n)
					operations = append(operations, nats.Operation{Key: k, Value: []byte(values[k])})
				}
			}
			revision, err = client.Batch(ctx, operations)
		}
		switch {
		case err == nil:
			l.add(revision, values)
		case errors.Is(err, nats.ErrNotFound):
		case errors.Is(err, &nats.Error{Code: nats.CodeUnknown}), errors.Is(err, &nats.Error{Code: nats.CodeUnavailable}):
			l.addUnknown(values)
		default:
			t.Errorf("writer %d: %v", writer, err)
			return
		}
	}
}

// TestKilledLeaders shows that no acknowledged write is lost when the leader is killed. It sends
// SIGKILL to one leader after another during writes, and then compares the acknowledged writes with
// the store.
//
// It also checks delivery: plain subscribers on surviving NATS servers miss nothing and get no
// false reports of losses, and self-healing watches through any server end up equal to the store.
func TestKilledLeaders(t *testing.T) {
	t.Parallel()
	kills := 2
	if text := os.Getenv(killsVariable); text != "" {
		var err error
		if kills, err = strconv.Atoi(text); err != nil {
			t.Fatalf("%s = %q, want a number", killsVariable, text)
		}
	}
	c := clitest.StartCluster(t, 3, nil)
	var urls []string
	for _, addr := range c.NATS {
		urls = append(urls, "nats://"+addr)
	}
	all := strings.Join(urls, ",")
	newClient := func() *nats.Client {
		client, err := nats.NewClient(nats.ClientOptions{Conn: c.Dial(), Timeout: wait.Timeout})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(client.Close)
		return client
	}
	l := &ledger{changes: make(map[change]string), unknown: make(map[string][]string)}
	healed := []*healingWatcher{startHealingWatcher(t, "h1", all), startHealingWatcher(t, "h2", urls[1]+","+all), startHealingWatcher(t, "h3", urls[2]+","+all)}
	hello := newClient()
	if _, err := hello.Put(wait.Bounded(t), "first", []byte("x")); err != nil { // for awaitAllEvents
		t.Fatal(err)
	}
	followers := make([]*rawWatcher, len(c.Nodes))
	for i := range c.Nodes {
		followers[i] = startRawWatcher(t, fmt.Sprintf("n%d", i+1), urls[i], hello)
	}
	stop := make(chan struct{})
	var writers sync.WaitGroup
	for i := range 16 {
		client := newClient()
		writers.Go(func() { load(t, client, i, l, stop) })
	}
	var received tally
	var gaps []time.Duration
	for range kills {
		before := c.Leader()
		killed := time.Now()
		c.Nodes[before].Kill()
		survivor := followers[(before+1)%len(followers)]
		// This write comes after the kill, so its event is the first one of the next leader.
		first, err := hello.Put(wait.Bounded(t), "after", []byte(strconv.Itoa(before)))
		if err != nil {
			t.Fatalf("no leader after a kill: %v", err)
		}
		gaps = append(gaps, survivor.until(first).Sub(killed))
		received.add(followers[before].end(l))
		c.Restart(before)
		followers[before] = startRawWatcher(t, fmt.Sprintf("n%d", before+1), urls[before], hello)
		if t.Failed() {
			break
		}
	}
	close(stop)
	writers.Wait()
	last, err := hello.Put(wait.Bounded(t), "last", []byte("x"))
	if err != nil {
		t.Fatal(err)
	}
	l.add(last, map[string]string{"last": "x"})
	for _, p := range followers {
		p.until(last)
		received.add(p.end(l))
	}
	store, want := make(map[string]nats.Change), make(map[string]string)
	list, err := hello.List(wait.Bounded(t), ">")
	if err != nil {
		t.Fatal(err)
	}
	for e, err := range list.All() {
		if err != nil {
			t.Fatal(err)
		}
		store[e.Key], want[e.Key] = e, string(e.Value)
	}
	l.checkStore(t, store)
	for _, h := range healed {
		wait.Eventually(t, fmt.Sprintf("%s has the %d keys of the store", h.name, len(want)), func() bool {
			h.mu.Lock()
			defer h.mu.Unlock()
			return maps.Equal(h.values, want)
		})
		h.watch.Stop()
		wait.Receive(t, "the stopped watch ends", h.over)
	}
	t.Logf("%d leaders killed, %d changes acknowledged, %+v at plain subscribers; from kill to next event %v", len(gaps), len(l.changes), received, gaps)
}
