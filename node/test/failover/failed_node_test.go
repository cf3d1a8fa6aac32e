package failover_test

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestFailedNodeSendsClientsElsewhere: whatever has stopped a leader, its clients get 503 until
// Raft has shut down. After any other code, they would give up their locks, and report as failed a
// write whose first attempt is still in flight.
func TestFailedNodeSendsClientsElsewhere(t *testing.T) {
	t.Parallel()
	for _, reason := range []error{node.ErrCorrupt, node.ErrDataDir, node.ErrStorage, fsm.ErrCorruptSnapshot} {
		n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
		conn := clustertest.Connect(t, n.NATSURL())
		clustertest.Request(t, conn, "kv.put.k", nil)
		inside := clustertest.Inside(n)
		inside.Consensus.Inflight.Enter() // as a write that awaits its commit
		inside.Life.Fail(fmt.Errorf("%w: for the test", reason))

		if code := clustertest.Request(t, conn, "kv.put.k", nil).Header.Get(micro.ErrorCodeHeader); code != "503" {
			t.Errorf("after %q, a put over NATS gets the code %q; want 503", reason, code)
		}
		for _, request := range [][2]string{{http.MethodPut, "/v1/kv/k"}, {http.MethodGet, "/v1/kv/k"}, {http.MethodGet, "/v1/backup"}} {
			if r := clustertest.Do(t, request[0], n.HTTPURL()+request[1], ""); r.Code != http.StatusServiceUnavailable {
				t.Errorf("after %q, %v gets %d %s; want 503", reason, request, r.Code, r.Body)
			}
		}
		inside.Consensus.Inflight.Leave()
	}
}
