package consensus

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/transport"
)

// campaign makes this node stand for election at once. It is for a founder, and for a node that starts as
// the only voter. Raft has no call for that, and a node without a Raft address cannot use
// [Participant.standForElection]. But when the heartbeat timeout becomes shorter, a follower checks at once
// whether it has heard from a leader. A nanosecond less is enough.
func (p *Participant) campaign() error {
	c := p.Raft.ReloadableConfig()
	c.HeartbeatTimeout--
	return p.Raft.ReloadConfig(c)
}

// isFirstCandidate reports whether id is the one founder that stands for election at once.
func isFirstCandidate(founders map[string]string, id string) bool {
	return id == slices.Min(slices.Collect(maps.Keys(founders)))
}

// leaderPace is how much rarer the heartbeats are than by Raft's default, which sends one to each follower every
// tenth to fifth of the heartbeat timeout. Most of what an idle cluster costs is to wake up for them.
const leaderPace = 2

// SetPace must be called when this node has gained or lost leadership. A leader uses its heartbeat timeout for the
// time between heartbeats alone; followers use theirs to notice that the leader is gone.
func (p *Participant) SetPace(leads bool) {
	conf := p.Raft.ReloadableConfig()
	conf.HeartbeatTimeout = p.options.ElectionTimeout
	if leads {
		conf.HeartbeatTimeout *= leaderPace
	}
	conf.ElectionTimeout = conf.HeartbeatTimeout // must not be lower
	if err := p.Raft.ReloadConfig(conf); err != nil {
		p.log.Error("cannot change the heartbeat interval", "error", err)
	}
}

// How often, and with which pause, a node looks whether the leader's process has ended. The system may
// close the connections of a process a moment before its port.
const (
	deadLeaderProbes = 5
	deadLeaderPause  = 20 * time.Millisecond
)

const closedBuffer = 64 // closed connections that wait to be looked at; a node has only a few to each other one

// ConnectionClosed must be called when another node has closed a connection. It does not block.
func (p *Participant) ConnectionClosed(id string) {
	select {
	case p.closed <- id:
	default: // the leader is then replaced after the election timeout
	}
}

// ReplaceDeadLeaders replaces a leader whose process has ended, without waiting for the election timeout.
// The process has ended if it has closed a connection, and nothing listens at its address. If that is
// wrong, the cluster changes its leader without need, and nothing else happens: an election is safe at any
// time. A leader whose machine or network has failed is replaced after the election timeout.
//
// One of the voters stands for election, so that they do not take votes from each other. If its log is too
// short, a voter that refuses it stands instead; see [rpcFilter.vote].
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

// isSuccessorOf reports whether id leads, and this node is the one that replaces it: the first of the other
// voters. It returns the address of id.
func (p *Participant) isSuccessorOf(id string) (address raft.ServerAddress, ok bool) {
	address, leader := p.Raft.LeaderWithID()
	if string(leader) != id || p.Raft.State() != raft.Follower {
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

// hasExited reports whether nothing listens at the leader's address. It stops looking if there is another
// leader.
func (p *Participant) hasExited(ctx context.Context, id string, address raft.ServerAddress) bool {
	hostPort, _ := transport.CutAddress(address)
	dialer := net.Dialer{Timeout: deadLeaderProbes * deadLeaderPause}
	for range deadLeaderProbes {
		conn, err := dialer.DialContext(ctx, "tcp", hostPort)
		if err == nil {
			conn.Close()
		}
		if _, ok := p.isSuccessorOf(id); !ok {
			return false
		}
		if errors.Is(err, syscall.ECONNREFUSED) {
			return true
		}
		select {
		case <-time.After(deadLeaderPause):
		case <-ctx.Done():
		}
	}
	return false
}

// standForElection does what a leader asks for when it hands leadership over. The other nodes then vote
// although they may still count on the old leader.
func (p *Participant) standForElection() {
	votes := slices.ContainsFunc(p.Configuration(), func(s raft.Server) bool { return s.ID == p.self() && s.Suffrage == raft.Voter })
	if !votes || p.options.KeepDeadLeader || p.Raft.State() != raft.Follower {
		return
	}
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(p.self()), Addr: []byte(p.Address())}
	p.filter.forward(raft.RPC{Command: &raft.TimeoutNowRequest{RPCHeader: header}, RespChan: make(chan raft.RPCResponse, 1)})
}
