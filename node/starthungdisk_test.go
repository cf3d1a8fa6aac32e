package node

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// TestStartFailsBesideStandingDisk: Start fails after the node was elected. The disk of the only other
// node hangs, but that still answers heartbeats, so the node stays leader. Start still returns.
func TestStartFailsBesideStandingDisk(t *testing.T) {
	t.Parallel()
	other := founder(t)
	c := joiner(t, other, "n2")
	c.HTTP = freeport.Address(t)
	hasty(&c)
	n, err := Start(bounded(t), c)
	if err != nil {
		t.Fatal(err)
	}
	awaitMember(t, other, "n2", true)
	// The node can be elected only if its log is as long as that of the other one.
	level := func() bool { return n.consensus.Raft.LastIndex() == other.consensus.Raft.LastIndex() }
	eventually(t, "n2 has everything", level)
	stop(t, n)
	// After a restart the other node does not lead. Otherwise it would do so for nearly its election timeout.
	end(t, other)
	other = start(t, other.config)
	disk := hungDisk{of: other.consensus.Store.Writing()}
	observer := raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if l, ok := o.Data.(raft.LeaderObservation); ok && l.LeaderID == "n2" { // the other node has voted for n2
			disk.stand(true)
		}
		return false
	})
	// The node learns that Join has another cluster only when it leads.
	through := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for leads := false; !leads && r.Context().Err() == nil; lifecycle.Pause(r.Context(), consensus.LeaderPoll) {
			leads = disk.stands() && statusOf(r, c.HTTP).Leader == "n2"
		}
		json.NewEncoder(w).Encode(Status{Cluster: "another"})
	}))
	t.Cleanup(through.Close)
	t.Cleanup(func() { disk.stand(false) }) // cleanups run in reverse order, so this comes before the nodes close
	c.Join, c.ElectionTimeout = through.URL, 500*time.Millisecond
	for range 10 {
		eventually(t, "there is no leader", func() bool { return other.Leader() == "" })
		other.consensus.Raft.RegisterObserver(observer)
		err := within(t, "Start", func() (err error) { n, err = Start(bounded(t), c); return err })
		other.consensus.Raft.DeregisterObserver(observer)
		if err != nil {
			errstest.OneLine(t, err, ErrJoin, "another")
			if !errors.Is(err, ErrOtherCluster) {
				t.Errorf("%v; want %v", err, ErrOtherCluster)
			}
			return
		}
		disk.stand(false) // the node was not elected during the join, so try again
		eventually(t, "n2 has everything", level)
		stop(t, n)
	}
	t.Fatal("n2 was never elected while it asked")
}

// hungDisk is a disk that can be made to hang.
type hungDisk struct {
	of sync.Locker // each write to the disk takes this lock

	mu    sync.Mutex
	still bool
}

func (d *hungDisk) stand(still bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case still && !d.still:
		d.of.Lock()
	case !still && d.still:
		d.of.Unlock()
	}
	d.still = still
}

func (d *hungDisk) stands() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.still
}

// statusOf returns the status of a node, within the context of another request.
func statusOf(r *http.Request, addr string) (s Status) {
	request, err := http.NewRequestWithContext(r.Context(), http.MethodGet, "http://"+addr+"/v1/status", nil)
	if err != nil {
		return s
	}
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		return s
	}
	defer answer.Body.Close()
	json.NewDecoder(answer.Body).Decode(&s)
	return s
}
