package consensus

import (
	"context"
	"errors"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/transport"
)

// How often, and with which pause, a node looks whether the leader's process has ended. The system may
// close the connections of a process a moment before its port.
const (
	deadLeaderLooks = 5
	deadLeaderPause = 20 * time.Millisecond
)

const closedRoom = 64 // closed connections that wait to be looked at; a node has only a few to each other one

// ConnectionClosed must be called when another node has closed a connection. It does not block.
func (n *Participant) ConnectionClosed(id string) {
	select {
	case n.closed <- id:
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
func (n *Participant) ReplaceDeadLeaders(ctx context.Context) {
	for {
		select {
		case id := <-n.closed:
			if address, ok := n.succeeds(id); ok && n.ended(ctx, id, address) {
				n.log.Warn("the leader's process exited", "leader", id)
				n.standForElection()
			}
		case <-ctx.Done():
			return
		}
	}
}

// succeeds reports whether id leads, and this node is the one that replaces it: the first of the other
// voters. It returns the address of id.
func (n *Participant) succeeds(id string) (address raft.ServerAddress, ok bool) {
	address, leader := n.Raft.LeaderWithID()
	if string(leader) != id || n.Raft.State() != raft.Follower {
		return "", false
	}
	var voters []raft.ServerID
	for _, s := range n.Configuration() {
		if s.Suffrage == raft.Voter && s.ID != leader {
			voters = append(voters, s.ID)
		}
	}
	return address, len(voters) > 0 && slices.Min(voters) == n.self()
}

// ended reports whether nothing listens at the leader's address. It stops looking if there is another
// leader.
func (n *Participant) ended(ctx context.Context, id string, address raft.ServerAddress) bool {
	hostPort, _ := transport.CutAddress(address)
	dialer := net.Dialer{Timeout: deadLeaderLooks * deadLeaderPause}
	for range deadLeaderLooks {
		conn, err := dialer.DialContext(ctx, "tcp", hostPort)
		if err == nil {
			conn.Close()
		}
		if _, ok := n.succeeds(id); !ok {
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
func (n *Participant) standForElection() {
	votes := slices.ContainsFunc(n.Configuration(), func(s raft.Server) bool { return s.ID == n.self() && s.Suffrage == raft.Voter })
	if !votes || n.options.KeepDeadLeader || n.Raft.State() != raft.Follower {
		return
	}
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(n.self()), Addr: []byte(n.Address())}
	n.filter.forward(raft.RPC{Command: &raft.TimeoutNowRequest{RPCHeader: header}, RespChan: make(chan raft.RPCResponse, 1)})
}
