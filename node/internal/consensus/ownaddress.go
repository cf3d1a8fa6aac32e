package consensus

import (
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/transport"
)

// Address returns the address at which the other nodes dial this one.
func (n *Participant) Address() raft.ServerAddress { return *n.address.Load() }

// Elsewhere returns the other address at which this node may be, or an empty string; see [Options].
func (n *Participant) Elsewhere() raft.ServerAddress {
	if other := raft.ServerAddress(n.options.Elsewhere); other != n.Address() {
		return other
	}
	return raft.ServerAddress(n.options.Advertise)
}

// Move changes the address of this node, after the leader has reached it there.
func (n *Participant) Move(to raft.ServerAddress) {
	n.log.Info("the other nodes reach this one at a new address", "address", string(to), "before", string(n.Address()))
	n.address.Store(&to)
}

// takeKnownAddress makes Elsewhere the address of this node if the cluster has it there.
func (n *Participant) takeKnownAddress() {
	for _, s := range transport.HostPorts(n.Configuration()) {
		if s.ID == n.self() && n.options.Elsewhere != "" && s.Address == raft.ServerAddress(n.options.Elsewhere) {
			n.address.Store(&s.Address)
		}
	}
}

// EncodePeer implements [raft.Transport]. Raft puts the address of this node into its messages, and does not
// learn that it has changed since the start.
func (t Transport) EncodePeer(id raft.ServerID, address raft.ServerAddress) []byte {
	if address == t.LocalAddr() {
		address = t.address()
	}
	return t.NetworkTransport.EncodePeer(id, address)
}
