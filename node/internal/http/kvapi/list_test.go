package kvapi

import (
	"bufio"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// endless is a fake whose list does not end, and whose state takes more and more memory.
type endless struct {
	*changes
	held atomic.Uint64 // bytes of memory that the state takes
}

func (e *endless) List(fanout.Filter) (service.Listing, error) {
	entry := protocol.Change{Key: "k", Value: []byte(strings.Repeat("v", 1000)), Revision: 1}
	return service.Listing{Revision: 1, Next: func() (protocol.Change, bool) { return entry, true }, Held: e.held.Load}, nil
}

// TestSlowListIsDisconnected: a client that reads a list slowly is disconnected when the list's
// state takes too much memory. A client that does not read is disconnected after a while. Both can
// tell that their list is incomplete.
func TestSlowListIsDisconnected(t *testing.T) {
	for _, c := range []struct {
		name  string
		reads bool
	}{{"slow", true}, {"stuck", false}} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store, h, l := serve(t, 1)
				list := &endless{changes: store}
				h.node = serving{list}
				conn, server := net.Pipe()
				defer conn.Close()
				l.conns <- server
				if _, err := io.WriteString(conn, "GET /v1/kv HTTP/1.1\r\nHost: localhost\r\n\r\n"); err != nil {
					t.Fatal(err)
				}
				resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
				if err != nil || resp.StatusCode != http.StatusOK {
					t.Fatalf("response = %+v, %v; want 200", resp, err)
				}
				if _, err := io.CopyN(io.Discard, resp.Body, 1<<20); err != nil {
					t.Fatal(err)
				}
				if c.reads {
					list.held.Store(service.MaxHeldBytes + 1)
				} else {
					time.Sleep(stallTimeout + time.Second)
				}
				if _, err := io.Copy(io.Discard, resp.Body); !errors.Is(err, io.ErrUnexpectedEOF) {
					t.Errorf("the list ended with %v; want an interrupted response", err)
				}
			})
		})
	}
}
