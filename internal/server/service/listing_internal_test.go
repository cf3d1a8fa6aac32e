package service

import (
	"bufio"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// muteBroker is a NATS server that accepts messages and delivers none. It works with package
// synctest, in which no time is lost by waiting.
type muteBroker struct{}

func (muteBroker) InProcessConn() (net.Conn, error) {
	client, broker := net.Pipe()
	go func() {
		defer broker.Close()
		fmt.Fprint(broker, "INFO {\"headers\":true,\"max_payload\":1048576}\r\n")
		for r := bufio.NewReader(broker); ; {
			line, err := r.ReadString('\n')
			if err != nil {
				return
			}
			if line == "PING\r\n" {
				fmt.Fprint(broker, "PONG\r\n")
			}
		}
	}()
	return client, nil
}

// TestSlowListing checks that a list may take any time if a chunk is acknowledged now and
// then, and that it ends soon if none is. It must also end if it keeps too many replaced values
// in memory.
func TestSlowListing(t *testing.T) {
	t.Parallel()
	const chunks = 200
	for _, c := range []struct {
		name  string
		every time.Duration // between acknowledgements
		held  uint64
		done  bool
	}{
		{"slow", protocol.AckTime - time.Millisecond, MaxHeldBytes, true},
		{"silent", protocol.AckTime + time.Millisecond, 0, false},
		{"holding too much", protocol.AckTime - time.Millisecond, MaxHeldBytes + 1, false},
		{"soon done", protocol.ListingTime / (2 * chunks), MaxHeldBytes + 1, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := mutedListings(t, 1)
				given, ended, began := 0, make(chan struct{}), time.Now()
				go func() {
					defer close(ended)
					l.store = oneList{listing: Listing{Revision: 1, Held: func() uint64 { return c.held }, Next: func() (protocol.Change, bool) {
						given++
						size := protocol.ChunkBytes
						if given%20 == 0 {
							size = 1_000_000 // waits until all chunks before it are acknowledged
						}
						return protocol.Change{Op: fanout.Put, Key: fmt.Sprint(given), Value: make([]byte, size), Revision: 1}, given <= chunks
					}}}
					l.serve(t.Context(), &listingRequest{caller: caller{reply: "r"}, list: true})
				}()
				synctest.Wait()
				l.mu.Lock()
				open := maps.Clone(l.open) // the list removes itself when it ends
				l.mu.Unlock()
				for id := range open {
					for n := 1; n <= chunks; n++ {
						time.Sleep(c.every)
						l.acknowledge(&nats.Msg{Subject: strings.Join([]string{l.prefix + id, fmt.Sprint(n)}, ".")})
						synctest.Wait()
					}
				}
				<-ended
				if done := given > chunks; done != c.done {
					t.Errorf("the list ended after %v at entry %d of %d; want it complete: %t", time.Since(began), given, chunks, c.done)
				}
			})
		})
	}
}

// oneList is a [Store] that has a single list.
type oneList struct {
	Store
	listing Listing
}

func (l oneList) List(fanout.Filter) (Listing, error)          { return l.listing, nil }
func (l oneList) Since(fanout.Filter, uint64) (Listing, error) { return l.listing, nil }

// mutedListings returns listings whose messages nobody receives, with some slots taken. Call it in
// a synctest bubble.
func mutedListings(t *testing.T, taken int) *listings {
	t.Helper()
	conn, err := nats.Connect("", nats.InProcessServer(muteBroker{}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(conn.Close)
	l := newListings(&responder{conn: conn, pace: NewPace(), errStopped: errStopped, logger: slog.New(slog.DiscardHandler)}, Options{})
	l.prefix = "kv.ack.x."
	for range taken {
		if err := l.slots.take(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
	}
	return l
}

// TestWindowShrinksWithManyLists: the more lists are open, the less of each can queue ahead of
// writes and events.
func TestWindowShrinksWithManyLists(t *testing.T) {
	t.Parallel()
	for open, want := range map[int]uint64{1: protocol.MaxOpenChunks, MaxListings: 4} {
		synctest.Test(t, func(t *testing.T) {
			if sent := unacknowledgedChunks(t, mutedListings(t, open), listingRequest{list: true}); sent != want {
				t.Errorf("with %d open lists, %d chunks were sent without an acknowledgement, want %d", open, sent, want)
			}
		})
	}
}

// unacknowledgedChunks returns how many chunks of an endless reply are sent to a silent client.
func unacknowledgedChunks(t *testing.T, l *listings, q listingRequest) (sent uint64) {
	keys := 0
	endless := Listing{Revision: 1, Next: func() (protocol.Change, bool) {
		keys++
		return protocol.Change{Op: fanout.Put, Key: fmt.Sprint(keys), Value: make([]byte, 1000), Revision: 1}, true
	}}
	q.reply = "r"
	l.store = oneList{listing: endless}
	go l.serve(t.Context(), &q)
	synctest.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, reply := range l.open {
		sent += reply.sent.Load()
	}
	return sent
}

func TestCatchUpYieldsAFullLink(t *testing.T) {
	t.Parallel()
	catchUp, list := listingRequest{since: new(uint64)}, listingRequest{list: true}
	for name, c := range map[string]struct {
		request listingRequest
		full    bool
		others  int32
		want    uint64
	}{
		"one of many catch-ups on a full link": {catchUp, true, fewCatchUps, 1},
		"one of a few":                         {catchUp, true, fewCatchUps - 1, protocol.MaxOpenChunks},
		"free link":                            {catchUp, false, fewCatchUps, protocol.MaxOpenChunks},
		"list":                                 {list, true, fewCatchUps + 1, protocol.MaxOpenChunks},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := mutedListings(t, 1)
			l.linkIsFull = func() bool { return c.full }
			l.catchUps.Store(c.others)
			if sent := unacknowledgedChunks(t, l, c.request); sent != c.want {
				t.Errorf("%s: %d chunks were sent without an acknowledgement, want %d", name, sent, c.want)
			}
			time.Sleep(2 * (protocol.AckTime + inTransit))
			if n := l.catchUps.Load(); n != c.others {
				t.Errorf("%s: long after the reply, %d catch-ups are counted, want %d", name, n, c.others)
			}
		})
	}
}

// TestListWaitsForASlot: a request takes the next free place. After a second it is rejected
// instead, because its client would soon retry, and both requests would be served.
func TestListWaitsForASlot(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := mutedListings(t, MaxListings)
		time.AfterFunc(time.Second-1, l.slots.release)
		if err := l.slots.take(t.Context(), defaultWait); err != nil {
			t.Fatalf("take() = %v, want the slot that was released in time", err)
		}
		began := time.Now()
		err, _ := l.slots.take(t.Context(), defaultWait).(*protocol.Error)
		if waited := time.Since(began); err == nil || err.Code != protocol.CodeBusy || waited != time.Second {
			t.Errorf("without a free slot, take() = %v after %v, want 429 after 1s", err, waited)
		}
	})
}

// TestAbandonedListsDoNotJam simulates clients that neither acknowledge nor end a list
// that they have given up. After a burst of such lists, callers that wait for only 2 s are served
// again, however many there are.
func TestAbandonedListsDoNotJam(t *testing.T) {
	t.Parallel()
	const burst, timeout, recovery, seconds = 3000, 2 * time.Second, 3, 20
	for _, perSecond := range []int{20, 500} {
		synctest.Test(t, func(t *testing.T) {
			l := mutedListings(t, 0)
			var callers sync.WaitGroup
			var served atomic.Int64
			call := func(timeout time.Duration, counted bool) {
				began := time.Now()
				if l.slots.take(t.Context(), protocol.MaxWait) != nil {
					return
				}
				defer l.slots.release()
				if time.Since(began) >= timeout {
					unacknowledged := &listing{owner: l, pending: make([]int, protocol.MaxOpenChunks)}
					unacknowledged.await(t.Context(), 1)
				} else if counted {
					served.Add(1)
				}
			}
			for range burst {
				callers.Go(func() { call(0, false) })
			}
			for i := range seconds * perSecond {
				time.Sleep(time.Second / time.Duration(perSecond))
				callers.Go(func() { call(timeout, i >= recovery*perSecond) })
			}
			callers.Wait()
			if got, want := served.Load(), int64((seconds-recovery)*perSecond); got != want {
				t.Errorf("at %d lists/s, lists served in time = %d, want %d", perSecond, got, want)
			}
			if got := l.slots.count(); got != 0 {
				t.Errorf("slots taken at the end = %d, want 0", got)
			}
		})
	}
}
