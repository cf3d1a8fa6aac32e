package service

import (
	"bufio"
	"fmt"
	"maps"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats/protocol"
)

// muteBroker is a broker that accepts messages and delivers none. It works with package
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
				l := mutedListings(t, 0)
				given, ended, began := 0, make(chan struct{}), time.Now()
				go func() {
					defer close(ended)
					l.serve(t.Context(), oneList{listing: Listing{Revision: 1, Held: func() uint64 { return c.held }, Next: func() (protocol.Change, bool) {
						given++
						size := protocol.ChunkBytes
						if given%20 == 0 {
							size = 1_000_000 // waits until all chunks before it are acknowledged
						}
						return protocol.Change{Op: fanout.Put, Key: fmt.Sprint(given), Value: make([]byte, size), Revision: 1}, given <= chunks
					}}}, &listingRequest{caller: caller{reply: "r"}, list: true})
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
					t.Errorf("the list ended after %v at entry %d of %d", time.Since(began), given, chunks)
				}
			})
		})
	}
}

// oneList is a [Lister] that has a single list.
type oneList struct {
	Lister
	listing Listing
}

func (l oneList) List(fanout.Filter) (Listing, error) { return l.listing, nil }
