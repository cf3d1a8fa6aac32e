package consensus

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// delayedResponses is a leader's transport whose responses can be held back, as in a full run
// queue.
type delayedResponses struct {
	*raft.InmemTransport
	acks *Heartbeats

	mu    sync.Mutex
	until time.Time
}

func (d *delayedResponses) holdFor(delay time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.until = time.Now().Add(delay)
}

func (d *delayedResponses) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	begun := d.acks.begin()
	if err := d.InmemTransport.AppendEntries(id, target, args, resp); err != nil {
		return err
	}
	d.mu.Lock()
	until := d.until
	d.mu.Unlock()
	time.Sleep(time.Until(until))
	d.acks.Note(id, Heartbeat{Term: args.Term, Begun: begun, Heard: time.Now()})
	return nil
}

func (*delayedResponses) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// TestOverloadedLeaderKeepsItsLease also fails if a new version of Raft logs a late voter
// differently.
func TestOverloadedLeaderKeepsItsLease(t *testing.T) {
	const timeout = 250 * time.Millisecond
	for _, c := range []struct {
		name       string
		overloaded bool
		delay      time.Duration
		down       raft.ServerAddress // a voter
		stepsDown  bool
	}{
		{"overloaded", true, 2 * timeout, "", false},
		{"idle", false, 2 * timeout, "", true},
		{"overloaded and partitioned", true, 10 * timeout, "", true},
		{"overloaded, with the first voter down", true, 2 * timeout, "n2", false},
		{"overloaded and partitioned, with the first voter down", true, 10 * timeout, "n2", true},
		{"overloaded, with the last voter down", true, 2 * timeout, "n3", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := &Participant{options: Options{ID: "n1", ElectionTimeout: timeout}, Heartbeats: NewHeartbeats()}
				var started atomic.Pointer[raft.Raft]
				grace := p.withLeaseGrace(RaftLogger(slog.New(slog.DiscardHandler)), started.Load)
				grace.overloaded = func() bool { // with n3 down, only once Raft has counted n2 as missing
					return c.overloaded && (c.down != "n3" || !grace.heardWithin("n2", leaseOf(timeout)))
				}
				responses := &delayedResponses{acks: p.Heartbeats}
				_, responses.InmemTransport = raft.NewInmemTransport("n1")
				for _, id := range []raft.ServerAddress{"n2", "n3"} {
					_, transport := raft.NewInmemTransport(id)
					responses.Connect(id, transport)
					startVoter(t, transport, time.Hour, hclog.NewNullLogger()) // never stands for election
				}
				p.Raft = startVoter(t, responses, timeout, grace)
				started.Store(p.Raft)
				<-p.Raft.LeaderCh()
				time.Sleep(timeout)

				observed := 3*timeout + timeout/10 // a lease and one pause, however many voters are late
				if c.down != "" {
					responses.Disconnect(c.down)
					time.Sleep(4 * timeout)
				}
				if c.down == "n3" {
					observed = timeout + timeout/10 // no pause
				}
				responses.holdFor(c.delay)
				defer time.Sleep(c.delay) // until the held responses have arrived
				time.Sleep(observed)
				if stepped := len(p.Raft.LeaderCh()) > 0; stepped != c.stepsDown {
					t.Errorf("with responses %v late, the leader stepped down: %v, want %v", c.delay, stepped, c.stepsDown)
				}
			})
		})
	}
}

// startVoter starts one of the voters n1, n2 and n3, whose addresses are their IDs.
func startVoter(t *testing.T, transport raft.Transport, timeout time.Duration, logger hclog.Logger) *raft.Raft {
	t.Helper()
	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger = raft.ServerID(transport.LocalAddr()), logger
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = timeout, timeout, leaseOf(timeout)
	store, snapshots := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
	voters := raft.Configuration{Servers: []raft.Server{{ID: "n1", Address: "n1"}, {ID: "n2", Address: "n2"}, {ID: "n3", Address: "n3"}}}
	if err := raft.BootstrapCluster(conf, store, store, snapshots, transport, voters); err != nil {
		t.Fatal(err)
	}
	r, err := raft.NewRaft(conf, &raft.MockFSM{}, store, store, snapshots, transport)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := r.Shutdown().Error(); err != nil {
			t.Error(err)
		}
	})
	return r
}
