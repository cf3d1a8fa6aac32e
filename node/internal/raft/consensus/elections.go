package consensus

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/errno"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// campaign starts an election immediately. It is used after a bootstrap, and by a node that starts
// as the only voter. Raft has no API for this, and a node without a Raft address cannot use
// [Participant.standForElection]. However, shortening the heartbeat timeout, even by a nanosecond,
// makes a follower check immediately whether it has heard from a leader.
func (p *Participant) campaign() {
	p.pace.reconfigure(func(c *raft.ReloadableConfig) { c.HeartbeatTimeout-- })
}

// isFirstCandidate reports whether id is the one initial member that starts an election
// immediately.
func isFirstCandidate(initial map[string]string, id string) bool {
	return id == slices.Min(slices.Collect(maps.Keys(initial)))
}

// A node probes the leader's port several times, because the OS may close an exiting process's
// connections slightly before its listener.
const (
	deadLeaderProbes = 5
	deadLeaderPause  = 20 * time.Millisecond
)

const closedBuffer = 64 // closed connections waiting to be checked; a node has only a few per peer

// ConnectionClosed must be called when another node has closed a connection. It does not block.
func (p *Participant) ConnectionClosed(id string) {
	select {
	case p.closed <- id:
	default: // the leader is then replaced after the election timeout
	}
}

// ReplaceDeadLeaders replaces a leader whose process has exited, without waiting for the election
// timeout. A process counts as exited if it closed a connection and nothing listens at its address.
// A false positive only causes a needless leader change, because an election is safe at any time. A
// leader whose host or network has failed is still replaced after the election timeout.
//
// Only one voter stands for election, to avoid a split vote. If its log is behind, a voter that
// rejects it stands instead; see [rpcFilter.vote].
func (p *Participant) ReplaceDeadLeaders(ctx context.Context) {
	for {
		select {
		case id := <-p.closed:
			if address, ok := p.isSuccessorOf(id); ok && p.hasExited(ctx, id, address) {
				p.log.Warn("the leader's process exited", "leader", id)
				p.standForElection()
			}
		case <-ctx.Done():
			return
		}
	}
}

// isSuccessorOf reports whether id is the leader and this node should replace it, being the other
// voter with the lowest ID. It also returns the leader's address.
func (p *Participant) isSuccessorOf(id string) (address raft.ServerAddress, ok bool) {
	address, leader := p.Raft.LeaderWithID()
	if string(leader) != id || p.Raft.State() != raft.Follower { // standForElection checks the state again
		return "", false
	}
	var voters []raft.ServerID
	for _, s := range p.Configuration() {
		if s.Suffrage == raft.Voter && s.ID != leader {
			voters = append(voters, s.ID)
		}
	}
	return address, len(voters) > 0 && slices.Min(voters) == p.self()
}

// hasExited reports whether nothing listens at the leader's address. It gives up if the leader
// changes.
func (p *Participant) hasExited(ctx context.Context, id string, address raft.ServerAddress) bool {
	hostPort, _ := transport.CutAddress(address)
	for range deadLeaderProbes {
		probing, cancel := context.WithTimeout(ctx, deadLeaderProbes*deadLeaderPause)
		conn, err := p.Names.Dial(probing, hostPort)
		cancel()
		if err == nil {
			conn.Close()
		}
		if _, ok := p.isSuccessorOf(id); !ok {
			return false
		}
		if errors.Is(err, errno.ConnRefused) {
			return true
		}
		timing.Sleep(ctx, deadLeaderPause)
	}
	return false
}

// standForElection starts an election as if the leader had requested a transfer. The other nodes
// then vote even if they still believe in the old leader.
func (p *Participant) standForElection() {
	votes := slices.ContainsFunc(p.Configuration(), func(s raft.Server) bool { return s.ID == p.self() && s.Suffrage == raft.Voter })
	if !votes || p.options.KeepDeadLeader || p.Raft.State() != raft.Follower {
		return
	}
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(p.self()), Addr: []byte(p.Address())}
	p.filter.forward(raft.RPC{Command: &raft.TimeoutNowRequest{RPCHeader: header}, RespChan: make(chan raft.RPCResponse, 1)})
}
