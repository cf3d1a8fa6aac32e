package service

import (
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats/protocol"
)

// mutedListings returns listings whose messages nobody receives, with some places taken. Call it in a synctest bubble.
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
		if err := l.admit(); err != nil {
			t.Fatal(err)
		}
	}
	return l
}

// TestWindowShrinksWithManyLists: the more lists are open, the less of each can queue ahead of writes and events.
func TestWindowShrinksWithManyLists(t *testing.T) {
	t.Parallel()
	for open, want := range map[int]uint64{1: protocol.MaxOpenChunks, MaxListings: 4} {
		synctest.Test(t, func(t *testing.T) {
			l, keys := mutedListings(t, open), 0
			endless := Listing{Revision: 1, Next: func() (protocol.Change, bool) {
				keys++
				return protocol.Change{Op: fanout.Put, Key: fmt.Sprint(keys), Value: make([]byte, 1000), Revision: 1}, true
			}}
			go l.serve(t.Context(), oneList{listing: endless}, &listingRequest{caller: caller{reply: "r"}, list: true})
			synctest.Wait()
			l.mu.Lock()
			defer l.mu.Unlock()
			var sent uint64
			for _, reply := range l.open {
				sent += reply.sent.Load()
			}
			if sent != want {
				t.Errorf("with %d open lists, %d chunks were sent without an acknowledgement, want %d", open, sent, want)
			}
		})
	}
}

// TestListWaitsForAPlace: a request takes the next free place. After a second it is rejected instead, because its
// client would soon retry, and both requests would be served.
func TestListWaitsForAPlace(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := mutedListings(t, MaxListings)
		time.AfterFunc(time.Second-1, l.release)
		if err := l.admitSoon(t.Context()); err != nil {
			t.Fatalf("a place became free in time: %v", err)
		}
		began := time.Now()
		err, _ := l.admitSoon(t.Context()).(*protocol.Error)
		if waited := time.Since(began); err == nil || err.Code != protocol.CodeBusy || waited != time.Second {
			t.Errorf("without a free place: %v after %v, want 429 after 1s", err, waited)
		}
	})
}
