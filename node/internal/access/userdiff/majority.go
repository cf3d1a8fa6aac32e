package userdiff

import (
	"context"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/raft/consensus"
)

// voters is what a node knows about the users of the other voters.
type voters struct {
	self    raft.ServerID
	members []raft.Server
	// peers keeps the last definitions of a silent member, or its restart would let a user in.
	peers map[raft.ServerID]*peer
}

// object reports whether a majority defines a user otherwise than this node. password is the user's
// on this node, or nil before its first login. unknown is what a voter counts as if its definitions
// or that password would be needed to tell.
func (v voters) object(ctx context.Context, name string, password *string, unknown bool) bool {
	return v.majority(name, unknown, func(d difference) bool {
		switch {
		case d.hash == nil:
			return true
		case password == nil:
			return unknown
		}
		return d.hash.Check(ctx, *password) != nil
	})
}

// accept reports whether a majority accepts a password that this node rejects.
func (v voters) accept(ctx context.Context, name, password string) bool {
	return v.majority(name, false, func(d difference) bool { return d.hash != nil && d.hash.Check(ctx, password) == nil })
}

// majority reports whether a majority of the voters has a difference for a user, and one that
// counts. silent is whether a voter without definitions is included. counts may run bcrypt, so it is
// called only while such a majority is still possible.
func (v voters) majority(name string, silent bool, counts func(difference) bool) bool {
	excluded := map[raft.ServerID]bool{v.self: true}
	included := func(id raft.ServerID) bool {
		if p := v.peers[id]; p != nil {
			_, differs := p.differences[name]
			return differs && !excluded[id]
		}
		return silent && !excluded[id]
	}
	for _, m := range v.members {
		if p := v.peers[m.ID]; p != nil && m.Suffrage == raft.Voter && included(m.ID) && consensus.Majority(v.members, included) {
			excluded[m.ID] = !counts(p.differences[name])
		}
	}
	return consensus.Majority(v.members, included)
}
