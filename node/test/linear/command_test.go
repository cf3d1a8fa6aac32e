package linear

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// command is something that a fault needs from inside a node. It is data, so that it can be sent to
// another process.
type command struct {
	Verb   verb
	Member string        // for transfer, demote and promote
	Delay  time.Duration // for slowDisk
	Index  uint64        // see status.EntryTerm
}

type verb string

const (
	report     verb = "report" // changes nothing
	hangDisk   verb = "hang the disk"
	resumeDisk verb = "resume the disk"
	slowDisk   verb = "slow the disk"
	compact    verb = "compact" // replaces the log with a snapshot
	propose    verb = "propose" // appends a write to a leader's log, and waits only briefly for its commit
	transfer   verb = "transfer"
	demote     verb = "demote"
	promote    verb = "promote"
)

// status is the state of a node's Raft after a command.
type status struct {
	Leads       bool
	Voters      int
	First, Last uint64 // the range of its log
	Committed   uint64
	EntryTerm   uint64 // of the entry at command.Index; 0 if the log lacks it
}

func (c command) run(n *node.Node) (status, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*electionTimeout)
	defer cancel()
	consensus := clustertest.Inside(n).Consensus
	var err error
	switch c.Verb {
	case report:
	case hangDisk:
		consensus.Store.Writing().Lock()
	case resumeDisk:
		consensus.Store.Writing().Unlock()
	case slowDisk:
		consensus.Store.SlowDown(c.Delay)
	case compact:
		err = consensus.Compact(1)
	case propose:
		brief, cancel := context.WithTimeout(ctx, electionTimeout/2)
		defer cancel()
		_, _ = n.Put(brief, "proposed", nil) // the status shows whether it was appended
	case transfer:
		err = n.Transfer(ctx, c.Member)
	case demote:
		err = n.Demote(ctx, c.Member)
	case promote:
		err = n.Promote(ctx, c.Member)
	}
	if err != nil {
		return status{}, err
	}

	s := status{Leads: clustertest.Inside(n).Leads(), Last: consensus.LastIndex(), Committed: consensus.CommitIndex()}
	for _, server := range consensus.Configuration() {
		if server.Suffrage == raft.Voter {
			s.Voters++
		}
	}
	var entry raft.Log
	if c.Index > 0 && consensus.Store.Log.LogStore.GetLog(c.Index, &entry) == nil {
		s.EntryTerm = entry.Term
	}
	s.First, err = consensus.Store.Log.FirstIndex()
	return s, err
}
