package kvapi

import (
	"net"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// scanStore is a bulkStore in which the pattern * finds nothing until the test lets it.
type scanStore struct {
	*bulkStore
	found  atomic.Bool
	pauses atomic.Int64
}

// pause reports whether a search pauses, after the time that it would have worked.
func (s *scanStore) pause(filter fanout.Filter) bool {
	if filter.String() != "*" || s.found.Load() {
		return false
	}
	time.Sleep(time.Millisecond)
	s.pauses.Add(1)
	return true
}

func (s *scanStore) List(filter fanout.Filter) (service.Listing, error) {
	l, err := s.bulkStore.List(filter)
	return service.Listing{Revision: l.Revision, Next: func() (protocol.Change, bool) {
		if s.pause(filter) {
			return protocol.Change{}, true
		}
		return l.Next()
	}}, err
}

// TestScansTakeTurns: scans do not delay another read, stop when their clients leave, and otherwise
// complete.
func TestScansTakeTurns(t *testing.T) {
	for name, request := range map[string]string{"list": "/v1/kv?match=* HTTP/1.1", "watch": "/v1/watch?match=*&initial HTTP/1.1"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				watches, h, l := serveBulk(t)
				store := &scanStore{bulkStore: h.node.(serving).fake.(*bulkStore)}
				h.node, watches.pause = serving{store}, store.pause
				var scans []net.Conn
				for range 20 * runtime.GOMAXPROCS(0) {
					scans = append(scans, l.get(t, request))
				}
				time.Sleep(2 * time.Second)

				small := findNeedle(l.get(t, "/v1/kv?match=k HTTP/1.1"))
				time.Sleep(15 * time.Millisecond) // a few turns and a rest, but not a turn of each scan
				if !arrives(small) {
					t.Error("a small list waited for the scans")
				}

				for _, conn := range scans {
					conn.Close()
				}
				time.Sleep(time.Second)
				before := store.pauses.Load()
				time.Sleep(time.Second)
				if more := store.pauses.Load() - before; more > 0 {
					t.Errorf("the scans took %d more turns after their clients had left", more)
				}

				long := findNeedle(l.get(t, request))
				time.Sleep(time.Second)
				store.found.Store(true)
				time.Sleep(time.Second)
				if !arrives(long) {
					t.Error("a long scan did not complete")
				}
			})
		})
	}
}
