package node

import (
	"fmt"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// TestCloseBesideSnapshot: nodes close quickly while one sends a snapshot to the other, which receives
// it slowly or not at all.
func TestCloseBesideSnapshot(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for name, closes := range map[string]func(leader, behind *Node) *Node{
		"the sender closes":   func(leader, _ *Node) *Node { return leader },
		"the receiver closes": func(_, behind *Node) *Node { return behind },
	} {
		cases.Run(t, name, func(t *testing.T) {
			// For a snapshot of 4 MB, Raft's timeout is half a minute. At this rate it takes 16 seconds, and the nodes
			// close after half a second.
			const slow, sent = 256 << 10, 128 << 10
			// A node that waits for the snapshot when it closes does so for longer than stop allows.
			nodes, links := linked(t, 3, func(c *Config) { c.tuning.SnapshotStall, c.tuning.ClosePatience = 2*patience, 2*patience })
			leader, others := split(t, nodes)
			for i := range 4 {
				put(t, leader, fmt.Sprint("k.", i), string(make([]byte, 1<<20-valueHeadroom)))
			}
			backup, _ := backupOf(t, leader)
			behind := others[0]
			way := links[behind.ID()]
			way.refuse(true)
			restoreInto(t, leader, backup)
			way.slow(slow, slow)
			came := func() int {
				way.mu.Lock()
				defer way.mu.Unlock()
				return way.recorded.Len()
			}
			before := came()
			way.refuse(false)
			eventually(t, "some of the snapshot has come", func() bool { return came() > before+sent })
			way.hold(true, false)
			stop(t, closes(leader, behind))
			way.heal()
		})
	}
}
