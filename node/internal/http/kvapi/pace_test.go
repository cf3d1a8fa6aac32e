package kvapi

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/cores"
	"github.com/watchcast/watchcast/internal/kv/keyhistory"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// needle is part of the response to each of bulkReads.
const needle = "needle"

var (
	bulkValue = []byte(strings.Repeat(needle, 10_000))
	bulkReads = map[string]string{
		"list":           "/v1/kv HTTP/1.1",
		"initial values": "/v1/watch?match=%3E&initial HTTP/1.1",
		"resumed watch":  "/v1/watch?match=%3E HTTP/1.1\r\nLast-Event-ID: 1",
		"tree":           "/v1/tree?limit=1000 HTTP/1.1",
		"search":         "/v1/tree?limit=1000&find=e HTTP/1.1",
		"history":        "/v1/history/k HTTP/1.1",
		"timeline":       "/v1/history HTTP/1.1",
	}
)

// bulkStore returns more than one chunk for each of bulkReads.
type bulkStore struct {
	*changes
	tree machine
}

func (s *bulkStore) Outline(context.Context, Consistency) (fsm.Outline, error) {
	return s.tree.state.Outline(), nil
}

func (s *bulkStore) List(fanout.Filter) (service.Listing, error) {
	left := 3
	return service.Listing{Revision: 3, Next: func() (protocol.Change, bool) {
		left--
		return protocol.Change{Key: "k", Value: bulkValue, Revision: 3}, left >= 0
	}}, nil
}

func (*bulkStore) Timeline(service.TimelineRequest, func(func()) error) (protocol.Timeline, error) {
	return protocol.Timeline{Revisions: []protocol.TimelineRevision{{Author: string(bulkValue)}}}, nil
}

func (*bulkStore) History(string) ([]keyhistory.Version, error) {
	return []keyhistory.Version{{Kind: keyhistory.Put, Value: bulkValue, Revision: 3}}, nil
}

func serveBulk(t *testing.T) (*changes, *Handler, *pipes) {
	watches, h, l := serve(t, 1000)
	store := &bulkStore{changes: watches}
	for i := range 1000 {
		store.tree.set(t, fmt.Sprint(needle, i))
	}
	for range 3 {
		watches.put("k", string(bulkValue))
	}
	h.node = serving{store}
	return watches, h, l
}

// get sends one of bulkReads, and leaves the response unread.
func (p *pipes) get(t *testing.T, request string) net.Conn {
	conn, server := net.Pipe()
	t.Cleanup(func() { conn.Close() })
	p.conns <- server
	if _, err := io.WriteString(conn, "GET "+request+"\r\nHost: localhost\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	return conn
}

// findNeedle reads in the background, and returns a channel that is closed when the needle has
// arrived.
func findNeedle(r io.Reader) <-chan struct{} {
	found := make(chan struct{})
	go func() {
		for lines := bufio.NewReader(r); ; {
			line, err := lines.ReadSlice('\n')
			if strings.Contains(string(line), needle) {
				close(found)
				return
			}
			if err != nil && err != bufio.ErrBufferFull {
				return
			}
		}
	}()
	return found
}

// arrives reports whether found is closed before the clock advances.
func arrives(found <-chan struct{}) bool {
	synctest.Wait()
	select {
	case <-found:
		return true
	default:
		return false
	}
}

// occupy takes every turn until release is called.
func occupy(t *testing.T, pace *service.Pace) (release func()) {
	var turns []func()
	for range cores.Half() {
		end, err := pace.Take(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		turns = append(turns, end)
	}
	return func() {
		for _, end := range turns {
			end()
		}
	}
}

// TestBulkReadsShareOneLimit: while other readers hold every turn, no bulk read makes progress, but
// live events do.
func TestBulkReadsShareOneLimit(t *testing.T) {
	for name, request := range bulkReads {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store, h, l := serveBulk(t)
				_, caughtUp := l.watch(t, "match=live", "Last-Event-ID: 1")
				_, fresh := l.watch(t, "match=live")
				live := []<-chan struct{}{findNeedle(caughtUp), findNeedle(fresh)}
				synctest.Wait()
				release := occupy(t, h.pace)
				response := findNeedle(l.get(t, request))
				if arrives(response) {
					t.Fatal("the read did not wait for a turn")
				}
				store.put("live", needle)
				time.Sleep(time.Second)
				if !arrives(live[0]) || !arrives(live[1]) {
					t.Error("a live event waited behind bulk reads")
				}
				release()
				if !arrives(response) {
					t.Error("the read did not continue when a turn became free")
				}
			})
		})
	}
}

// smallList is a fake whose lists have a single small entry.
type smallList struct{ *changes }

func (smallList) List(fanout.Filter) (service.Listing, error) {
	left := 1
	return service.Listing{Revision: 1, Next: func() (protocol.Change, bool) {
		left--
		return protocol.Change{Key: needle, Revision: 1}, left >= 0
	}}, nil
}

// TestSmallHTTPListDoesNotWait: a small list is served while bulk reads hold every turn.
func TestSmallHTTPListDoesNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, h, l := serve(t, 1)
		h.node = serving{smallList{store}}
		defer occupy(t, h.pace)()
		if !arrives(findNeedle(l.get(t, bulkReads["list"]))) {
			t.Error("the list waited behind bulk reads")
		}
	})
}

// TestStuckReaderHoldsNoTurn: clients that never read their response do not delay another one.
func TestStuckReaderHoldsNoTurn(t *testing.T) {
	for name, request := range bulkReads {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, _, l := serveBulk(t)
				for range runtime.GOMAXPROCS(0) {
					l.get(t, request)
				}
				synctest.Wait()
				if !arrives(findNeedle(l.get(t, request))) {
					t.Error("the read waited for clients that do not read")
				}
			})
		})
	}
}

// TestAbandonedReadsLeaveTheQueue: a read whose client disconnects stops waiting, so it costs later
// ones nothing.
func TestAbandonedReadsLeaveTheQueue(t *testing.T) {
	for name, request := range bulkReads {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, h, l := serveBulk(t)
				defer occupy(t, h.pace)()
				conn := l.get(t, request)
				synctest.Wait()
				if !natstest.GoroutineIn("(*Pace).Take") {
					t.Fatal("the read did not wait for a turn")
				}
				conn.Close()
				synctest.Wait()
				if natstest.GoroutineIn("(*Pace).Take") {
					t.Error("the read still waits for a turn, although its client has disconnected")
				}
			})
		})
	}
}

// heldTurns is a pace that counts the turns that have not been released.
type heldTurns int

func (h *heldTurns) Take(context.Context) (func(), error) {
	*h++
	return func() { *h-- }, nil
}

// TestPanickingListReleasesItsTurn: net/http recovers from a panic, so a leaked turn would block
// all later lists.
func TestPanickingListReleasesItsTurn(t *testing.T) {
	t.Parallel()
	var held heldTurns
	defer func() {
		if p := recover(); p != "bug" || held != 0 {
			t.Errorf("recovered %v with %d turns held; want the listing's panic, and no turns", p, held)
		}
	}()
	list := listEncoder{Listing: service.Listing{Next: func() (protocol.Change, bool) { panic("bug") }}}
	list.start(t.Context(), &held)
}
