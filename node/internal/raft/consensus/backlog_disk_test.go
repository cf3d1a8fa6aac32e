package consensus

import (
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// TestBacklogGrowsForASlowDisk: a slow request doubles only if heartbeats have overtaken it, and
// none of them was delayed.
func TestBacklogGrowsForASlowDisk(t *testing.T) {
	const request, late = 120 * time.Millisecond, 60 * time.Millisecond
	growing, steady := []int{256, 512, 1024}, []int{256, 256, 256}
	for name, c := range map[string]struct {
		pipelined  bool
		heartbeats []time.Duration // the round trips during each request
		want       []int
	}{
		"slow disk":                  {true, []time.Duration{0}, growing},
		"no heartbeat got through":   {true, nil, steady},
		"delayed heartbeat":          {true, []time.Duration{late}, steady},
		"delayed, then a prompt one": {true, []time.Duration{late, 0}, steady},
		"no pipeline":                {false, []time.Duration{0}, steady},
	} {
		t.Run(name, func(t *testing.T) {
			withReplication(t, func(t *testing.T, r *replication) {
				r.write(2000, 1)
				r.behind.Store(true) // so that the test responds to the heartbeats below
				var sent []int
				for chunk, err := range r.requests("follower", r.full(), c.pipelined) {
					r.must(err)
					sent = append(sent, len(chunk.Entries))
					if len(sent) == len(c.want) {
						break
					}
					end := time.Now().Add(request)
					for _, roundTrip := range c.heartbeats {
						time.AfterFunc(roundTrip, func() { acceptRPC(<-r.received) })
						heartbeat := &raft.AppendEntriesRequest{Term: chunk.Term, PrevLogEntry: 1}
						r.must(r.appendChunk("follower", "follower", heartbeat, new(raft.AppendEntriesResponse)))
					}
					time.Sleep(time.Until(end))
				}
				if !slices.Equal(sent, c.want) {
					t.Errorf("requests had %v entries, want %v", sent, c.want)
				}
			})
		})
	}
}
