package membership

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// addressPeriod is how often a node checks the addresses in Raft's configuration.
const addressPeriod = time.Second

// keepAddresses corrects the addresses in Raft's configuration when members have moved. It also adds
// the data directories of members that version 704ce69 added without. Only the leader changes the
// configuration; a follower that has moved tells the leader.
func (n *Members) keepAddresses(ctx context.Context) {
	for ; ctx.Err() == nil; lifecycle.Tick(ctx, addressPeriod) {
		if n.Removed.Load() || n.Joining.Load() {
			continue
		}
		asking, cancel := context.WithTimeout(ctx, n.options.ChangeTimeout)
		var err error
		switch leader, id := n.Consensus.Raft.LeaderWithID(); {
		case id != n.self():
			if id != "" && n.hasOtherAddress() {
				err = n.tellAddress(asking, string(leader), n.Consensus.Address())
			}
		case len(n.servers()) == 1: // nobody dials this node
		case n.isNowhere(asking):
			err = n.Transfer(asking, "")
		case len(n.WrongAddresses(asking)) > 0:
			err = n.whileLeading(asking, func(leadership) error { return n.correctAddresses(asking) })
		}
		cancel()
		if err != nil {
			n.log.Debug("cannot update an address in the Raft configuration yet", "error", err)
		}
	}
}

// isNowhere reports whether this node, which leads, has probably moved and does not know it: it may be at two
// addresses, finds nobody or another node at the first, and no leader has reached it since it started. Only another
// leader can tell that the first one is wrong; see [Members.checkExpectedAddress].
func (n *Members) isNowhere(ctx context.Context) bool {
	if n.Consensus.Elsewhere() == "" || n.Consensus.FirstCommit() != 0 || !n.Consensus.HasOtherVoter() {
		return false
	}
	return n.ask(ctx, n.options.ID, string(n.Consensus.Address())).Run != n.Consensus.Auth.Run
}

// correctAddresses changes each address in Raft's configuration that [Members.WrongAddresses] returns.
// This node must be the leader.
func (n *Members) correctAddresses(ctx context.Context) error {
	for id, address := range n.WrongAddresses(ctx) {
		if err := n.setAddress(ctx, string(id), address); err != nil {
			return err
		}
	}
	return nil
}

// WrongAddresses returns the addresses that must change in Raft's configuration, with their new values.
// This node must be the leader. Data directories become part of the addresses only once all members
// report theirs: version 704ce69 does not, and it cannot dial an address with a data directory.
func (n *Members) WrongAddresses(ctx context.Context) map[raft.ServerID]raft.ServerAddress {
	type place struct{ hostPort, directory string }
	members := n.configuration()
	found, all := make(map[raft.ServerID]place), true
	for _, s := range members {
		p := place{}
		p.hostPort, p.directory = transport.CutAddress(s.Address)
		if s.ID == n.self() {
			p = place{string(n.Consensus.Address()), n.Identity.Get().Directory}
		} else if p.directory == "" {
			for _, hostPort := range n.addressesOf(s) {
				if directory := n.askDirectory(ctx, string(s.ID), hostPort); directory != "" {
					p = place{hostPort, directory}
					break
				}
			}
		}
		found[s.ID] = p
		all = all && p.directory != ""
	}
	wrong := make(map[raft.ServerID]raft.ServerAddress)
	for _, s := range members {
		p := found[s.ID]
		if !all {
			_, p.directory = transport.CutAddress(s.Address)
		}
		if right := transport.MemberAddress(p.hostPort, p.directory); right != s.Address {
			wrong[s.ID] = right
		}
	}
	return wrong
}

// addressesOf returns the addresses at which a member may run: the one in Raft's configuration and, if
// it differs, the one in Options.Peers.
func (n *Members) addressesOf(s raft.Server) []string {
	hostPort, _ := transport.CutAddress(s.Address)
	if other := n.options.Peers[string(s.ID)]; other != "" && other != hostPort {
		return []string{hostPort, other}
	}
	return []string{hostPort}
}

// askDirectory asks a member for the id of its data directory. It returns "" if the node there does not
// report one, or is not that member.
func (n *Members) askDirectory(ctx context.Context, id, hostPort string) string {
	return n.ask(ctx, id, hostPort).Directory
}

// ask returns the introduction of a member, or an empty one if the node at hostPort is not that member.
func (n *Members) ask(ctx context.Context, id, hostPort string) (peer Introduction) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if err := n.Peers.Get(ctx, hostPort, IdentityPath, &peer); err != nil || peer.ID != id || peer.Cluster != n.ClusterID() {
		return Introduction{}
	}
	return peer
}

// FindOther implements [transport.FindOther]. It asks who runs at the address of the member in Raft's configuration.
// If that is another process, it tells that one where p is, for its log.
func (n *Members) FindOther(ctx context.Context, p transport.Process) string {
	at, _ := transport.CutAddress(n.AddressOf(p.Node))
	if at == "" {
		return ""
	}
	var member Introduction
	if err := n.Peers.Get(ctx, at, IdentityPath, &member); err != nil || member.ID != p.Node || member.Directory != p.Directory || member.Run == p.Run {
		return ""
	}
	if err := n.Peers.Get(ctx, at, IdentityPath+"?copy="+url.QueryEscape(p.At), nil); err != nil {
		n.log.Debug("cannot notify a member that a copy of its data directory is in use", "member", p.Node, "error", err)
	}
	return at
}

// NoteCopy logs that another node has refused a process on a copy of this node's data directory.
func (n *Members) NoteCopy(at string) {
	n.log.Warn("rejected another process that is running on a copy of this node's data directory; stop one of the two", "address", at)
}

// setAddress changes the address of a member. Raft's AddNonvoter leaves a voter its vote.
func (n *Members) setAddress(ctx context.Context, id string, address raft.ServerAddress) error {
	what := "data directory added to its address"
	before, _ := transport.CutAddress(n.AddressOf(id))
	if hostPort, _ := transport.CutAddress(address); hostPort != before {
		what = "moved to " + hostPort
	}
	return n.configure(ctx, what, id, func(timeout time.Duration) raft.IndexFuture {
		return n.Consensus.Raft.AddNonvoter(raft.ServerID(id), address, 0, timeout)
	})
}

// AddressOf returns the address of a member in Raft's configuration.
func (n *Members) AddressOf(id string) raft.ServerAddress {
	for _, s := range n.configuration() {
		if string(s.ID) == id {
			return s.Address
		}
	}
	return ""
}

// directoriesNamed reports whether Raft's configuration names the data directory of each member.
func (n *Members) directoriesNamed() bool {
	for _, s := range n.configuration() {
		if _, directory := transport.CutAddress(s.Address); directory == "" {
			return false
		}
	}
	return true
}

// hasMoved reports whether a member runs at hostPort with the data directory that Raft's configuration
// has for it, and no other process runs on a copy of that at the member's present address.
func (n *Members) hasMoved(ctx context.Context, id, hostPort string) (directory string, moved bool) {
	_, directory = transport.CutAddress(n.AddressOf(id))
	there := n.ask(ctx, id, hostPort)
	if directory == "" || there.Directory != directory {
		return directory, false
	}
	asking, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	p := transport.Process{Identity: datadir.Identity{Node: id, Directory: directory}, Run: there.Run, At: hostPort}
	return directory, there.Run == "" || n.FindOther(asking, p) == ""
}

// hasOtherAddress reports whether this node has another address than Raft's configuration has for it.
func (n *Members) hasOtherAddress() bool {
	hostPort, directory := transport.CutAddress(n.AddressOf(n.options.ID))
	return directory != "" && hostPort != string(n.Consensus.Address()) && transport.Dialable(string(n.Consensus.Address()))
}

// tellAddress sends an address of this node to the leader at hostPort. The leader takes it if it finds this node
// there.
func (n *Members) tellAddress(ctx context.Context, hostPort string, address raft.ServerAddress) error {
	self := newMember{ID: n.options.ID, Raft: string(address)}
	if err := n.Peers.Call(ctx, hostPort, http.MethodPost, membersPath, self, nil); err != nil {
		return fmt.Errorf("notify the leader at %s that this node is at %s: %w", hostPort, self.Raft, err)
	}
	return nil
}

// checkExpectedAddress is called when there is a leader, which looks for this node at an address, and this node
// hears nothing from it. If the node may be at another address, it tells the leader, whose address is leader. If
// the leader takes none, the node records the wrong one.
func (n *Members) checkExpectedAddress(ctx context.Context, at, leader string) {
	own, elsewhere := n.Consensus.Address(), n.Consensus.Elsewhere()
	for _, address := range []raft.ServerAddress{own, elsewhere} {
		if string(address) == at || !transport.Dialable(string(address)) {
			continue
		}
		asking, cancel := context.WithTimeout(ctx, n.options.ChangeTimeout)
		err := n.tellAddress(asking, leader, address)
		cancel()
		if err == nil {
			if address != own {
				n.Consensus.Move(address)
			}
			n.Misplaced.Store(nil)
			return
		}
		n.log.Debug("the leader has not accepted the new address yet", "error", err)
	}
	if at == string(own) {
		n.Misplaced.Store(nil)
		return
	}
	n.misplaced(fmt.Sprintf("the other nodes have the address %s for this node, but it is at %s; start it there, or %s", at, own, joinAgain))
}

// checkExpectedDirectory is called when there is a leader, and this node hears nothing from it. It reports whether
// this node runs on another data directory than the one with which it joined. Then the others refuse it.
func (n *Members) checkExpectedDirectory(directory string) bool {
	own := n.Identity.Get().Directory
	if directory == "" || directory == own {
		return false
	}
	n.misplaced(fmt.Sprintf("this node joined with the data directory that has %s in its identity file, and now runs on one with %s; start it with the original, or %s", directory, own, joinAgain))
	return true
}

// joinAgain is what an operator can always do with a node that the others do not accept.
const joinAgain = "remove it and let it rejoin with a new data directory"

func (n *Members) misplaced(why string) {
	n.log.Warn(why)
	n.Misplaced.Store(&why)
}
