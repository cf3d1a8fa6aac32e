package watch_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
)

const (
	accounts       = 16
	openingBalance = 1000
)

// bank moves money between accounts in batches, so the balances have the same sum at every
// revision. Auditors check that sum in the states that mirrors show.
type bank struct {
	t       *testing.T
	client  *nats.Client
	stop    context.CancelFunc // ends the transfers
	teller  sync.WaitGroup
	mirrors map[string][]*fanout.Mirror // by node ID
	audits  atomic.Int64                // number of states that were checked
}

func account(i int) string { return fmt.Sprint("bank.", i) }

// openBank creates the accounts, and transfers money until close or the end of the test.
func openBank(t *testing.T, seed uint64, client *nats.Client) *bank {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	b := &bank{t: t, client: client, stop: stop, mirrors: make(map[string][]*fanout.Mirror)}
	t.Cleanup(b.close)
	var deposits []nats.Operation
	for i := range accounts {
		deposits = append(deposits, nats.Operation{Key: account(i), Value: fmt.Append(nil, openingBalance)})
	}
	if _, err := client.Batch(ctx, deposits); err != nil {
		t.Fatal(err)
	}
	rng := rand.New(rand.NewPCG(seed, accounts))
	b.teller.Go(func() {
		pace := time.NewTicker(20 * time.Millisecond) // leaves CPU time for the nodes
		defer pace.Stop()
		for ; ctx.Err() == nil; <-pace.C {
			pair := rng.Perm(accounts)
			b.transfer(ctx, account(pair[0]), account(pair[1]), 1+rng.IntN(100))
		}
	})
	return b
}

// transfer moves an amount, unless a fault prevents it. The batch is conditional, so the sum also
// holds if an earlier transfer with an unknown outcome takes effect late.
func (b *bank) transfer(ctx context.Context, from, to string, amount int) {
	var batch []nats.Operation
	for i, key := range []string{from, to} {
		e, err := b.client.Get(ctx, key)
		if err != nil {
			return
		}
		value := fmt.Append(nil, b.balance(e.Value)+(2*i-1)*amount)
		batch = append(batch, nats.Operation{Key: key, Value: value, IfRevision: &e.Revision})
	}
	b.client.Batch(ctx, batch)
}

func (b *bank) balance(value []byte) int {
	n, err := strconv.Atoi(string(value))
	if err != nil {
		b.t.Error(err)
	}
	return n
}

// audit mirrors the accounts from a source at a node, and checks the sum after every change until
// the test ends.
func (b *bank) audit(nodeID string, source fanout.Source) {
	b.t.Helper()
	m, err := source.Mirror(wait.Bounded(b.t), "bank.*")
	if err != nil {
		b.t.Fatal(err)
	}
	b.mirrors[nodeID] = append(b.mirrors[nodeID], m)
	var auditor sync.WaitGroup
	auditor.Go(func() {
		for range m.Changes(b.t.Context()) {
			state, sum := m.State(), 0
			for e := range state.All() {
				sum += b.balance(e.Value)
			}
			b.audits.Add(1)
			if state.Len() > 0 && sum != accounts*openingBalance { // a follower may not have the deposits yet
				b.t.Errorf("the mirror of a %T at %s shows the sum %d at revision %d; want %d", source, nodeID, sum, state.Revision(), accounts*openingBalance)
				return
			}
		}
	})
	b.t.Cleanup(func() { m.Close(); auditor.Wait() })
}

// close ends the transfers.
func (b *bank) close() {
	b.stop()
	b.teller.Wait()
}

// balanced waits until the mirrors at a node show the accounts among the store's keys.
func (b *bank) balanced(nodeID string, keys map[string]string) {
	b.t.Helper()
	want := maps.Clone(keys)
	maps.DeleteFunc(want, func(key, _ string) bool { return !strings.HasPrefix(key, "bank.") })
	for _, m := range b.mirrors[nodeID] {
		wait.Eventually(b.t, "a mirror at "+nodeID+" shows the final balances", func() bool {
			got := make(map[string]string)
			for e := range m.State().All() {
				got[e.Key] = string(e.Value)
			}
			return maps.Equal(got, want)
		})
	}
}
