//go:build degraded

package e2e

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/hostfault"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/lock"
)

// Each value fills the leader's link for over 3 s. At one client's share of the link, it would take
// that long to cross the routes, and the replies to lock renewals wait behind it. If the clients
// yield, it takes less than half a second.
const (
	fullLinkRate       = 100_000_000 // bits/s
	fullLinkValueBytes = 220_000
	fullLinkValues     = 3 // together they outlast fullLinkTTL
	fullLinkTTL        = 10 * time.Second

	consumersAtLeader   = 60 // of each kind
	consumersAtFollower = 2
)

// TestFullLink fills the leader's link with large values for its consumers. Every consumer at every
// node receives each value, no election takes place, and no lock or held key is lost. The benchmark
// "link" measures how long the values take.
//
// It is not parallel, because the consumers need CPU time to fill the link.
func TestFullLink(t *testing.T) {
	c := startLinkedCluster(t, fullLinkRate)
	leader := c.leader()
	c.set(leader, "start")

	consumers := make(map[placement][]stateFunc)
	for kind, start := range map[string]func(*degradedCluster, int) stateFunc{
		"plain subscriber": plainSubscriber, "HTTP watch": httpWatch, "mirror": goMirror,
	} {
		for at := range c.nodes {
			count := consumersAtFollower
			if at == leader {
				count = consumersAtLeader
			}
			for range count {
				consumers[placement{kind, at}] = append(consumers[placement{kind, at}], start(c, at))
			}
		}
	}
	allHave := func(p placement, value string) bool {
		for _, state := range consumers[p] {
			if got, _ := state(); got != value {
				return false
			}
		}
		return true
	}
	for p := range consumers {
		eventually(t, fmt.Sprintf("each %s at n%d has started", p.kind, p.at+1), func() bool {
			c.set(leader, "ready") // the leader may not know a plain subscriber yet
			return allHave(p, "ready")
		})
	}

	// These checks are deferred, so that they also run if a value is lost.
	for at := range c.nodes {
		defer c.holdLockAndKey(at)()
	}
	term := c.highestTerm()
	defer func() {
		if now := c.highestTerm(); now != term {
			t.Errorf("the term rose from %d to %d", term, now)
		}
	}()

	writer := c.dial(leader)
	for i := range fullLinkValues {
		value := randomText(fullLinkValueBytes)
		if _, err := writer.Put(wait.Bounded(t), watchedKey, []byte(value)); err != nil {
			t.Fatalf("put value %d: %v", i+1, err)
		}
		for p := range consumers {
			eventually(t, fmt.Sprintf("each %s at n%d receives value %d from n%d", p.kind, p.at+1, i+1, leader+1), func() bool {
				return allHave(p, value)
			})
		}
	}
}

// TestLargestValueOnANarrowLink: the value needs 2 s to cross the two routes, and their pings wait
// behind it. A route that was closed would lose the event.
func TestLargestValueOnANarrowLink(t *testing.T) {
	c := startLinkedCluster(t, 8_000_000)
	leader := c.leader()
	c.set(leader, "start")
	subscribers := []stateFunc{plainSubscriber(c, (leader+1)%len(c.nodes)), plainSubscriber(c, (leader+2)%len(c.nodes))}
	allHave := func(value string) bool {
		return !slices.ContainsFunc(subscribers, func(state stateFunc) bool {
			got, _ := state()
			return got != value
		})
	}
	eventually(t, "the followers' subscribers have started", func() bool {
		c.set(leader, "ready")
		return allHave("ready")
	})
	value := randomText(1_000_000)
	if _, err := c.dial(leader).Put(wait.Bounded(t), watchedKey, []byte(value)); err != nil {
		t.Fatal(err)
	}
	eventually(t, "they receive the value", func() bool { return allHave(value) })
}

// startLinkedCluster starts three nodes, each behind one link that Raft, the routes and its clients
// share.
func startLinkedCluster(t *testing.T, bitsPerSecond int) *degradedCluster {
	c := &degradedCluster{machines: newMachines(t)}
	network, err := hostfault.NewNetwork(len(c.Dirs), hostfault.Link{BitsPerSecond: bitsPerSecond, Queue: 50 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := network.Close(); err != nil {
			t.Error(err)
		}
	})
	for i := range c.Dirs {
		c.NATS[i], c.HTTP[i] = network.Address(i, 4222), network.Address(i, 8080)
		c.Raft[i], c.Routes[i] = network.Address(i, 7000), network.Address(i, 6222)
	}
	c.Peers = c.Raft
	for i := range c.Dirs {
		// No flag relaxes the routes' pings, so a busy host must not pause a node for a second. The
		// nodes mostly wait for the link.
		prioritized := []string{"-n", "-25", filepath.Join(bin, "node")}
		// With the default timeout, one lost heartbeat can cause an election; see ADR 58.
		flags := append(c.flags(i), "--insecure", "--election-timeout", "2s")
		command := network.Command(i, "nice", append(prioritized, flags...)...)
		c.nodes = append(c.nodes, start(t, command[0], command[1:]...))
	}
	for i := range c.nodes {
		c.wantReady(t, i)
	}
	return c
}

// holdLockAndKey acquires a lock and holds a key through a node. It returns a function that checks
// that neither was lost since.
func (c *degradedCluster) holdLockAndKey(at int) (check func()) {
	t, client, key := c.t, c.dial(at), fmt.Sprint("held.", at)
	held, err := lock.Acquire(wait.Bounded(t), client, fmt.Sprint("job.", at), fullLinkTTL)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := client.Register(wait.Bounded(t), key, nil, fullLinkTTL); err != nil {
		t.Fatal(err)
	}
	created, err := client.Get(wait.Bounded(t), key)
	if err != nil {
		t.Fatal(err)
	}
	return func() {
		if err := context.Cause(held.Context()); err != nil {
			t.Errorf("the lock holder at n%d lost its lock: %v", at+1, err)
		}
		// Register creates an expired key again, with a new revision.
		if now, err := client.Get(wait.Bounded(t), key); err != nil {
			t.Errorf("get the key that is held through n%d: %v", at+1, err)
		} else if now.Revision != created.Revision {
			t.Errorf("the key that is held through n%d expired: its revision is %d, want %d", at+1, now.Revision, created.Revision)
		}
	}
}

func (c *degradedCluster) highestTerm() (highest uint64) {
	for i := range c.nodes {
		var status struct{ Term uint64 }
		eventually(c.t, fmt.Sprintf("n%d reports its term", i+1), func() bool {
			_, body := c.request(i, http.MethodGet, "/v1/status", "")
			return json.Unmarshal([]byte(body), &status) == nil && status.Term > 0
		})
		highest = max(highest, status.Term)
	}
	return highest
}

// randomText returns text that hardly compresses.
func randomText(length int) string {
	random := make([]byte, length)
	rand.Read(random)
	return base64.RawURLEncoding.EncodeToString(random)[:length]
}
