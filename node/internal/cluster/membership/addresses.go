package membership

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// addressPeriod is how often a node checks the addresses in Raft's configuration.
const addressPeriod = time.Second

// maintainAddresses updates the addresses in Raft's configuration when members move. It also fills
// in the data directory of members that release 0.1 added without one. Only the leader can change
// the configuration, so a follower that has moved reports its address to the leader.
func (m *Members) maintainAddresses(ctx context.Context) {
	for ; ctx.Err() == nil; lifecycle.Tick(ctx, addressPeriod) {
		if m.Removed.Load() || m.Joining.Load() {
			continue
		}
		asking, cancel := context.WithTimeout(ctx, m.options.ChangeTimeout)
		var err error
		switch leader, id := m.consensus.LeaderWithID(); {
		case id != m.self():
			if id != "" && m.HasOtherAddress() {
				err = m.reportAddress(asking, string(leader), m.consensus.Address())
			}
		case len(m.servers()) == 1: // nobody dials this node
		case m.mayHaveMoved(asking):
			err = m.Transfer(asking, "")
		case len(m.WrongAddresses(asking)) > 0:
			err = m.whileLeading(asking, func(leadership) error { return m.correctAddresses(asking) })
		}
		cancel()
		if err != nil {
			m.log.Debug("cannot update an address in the Raft configuration yet", "error", err)
		}
	}
}

// resolveMembers keeps the IP addresses of all members at hand. Followers do not dial each other
// until the leader fails, and DNS may fail with it.
func (m *Members) resolveMembers(ctx context.Context) {
	for ; ctx.Err() == nil; lifecycle.Tick(ctx, addressPeriod) {
		for _, s := range m.configuration() {
			for _, hostPort := range addressesOf(s, m.options.Peers) {
				m.consensus.Names.Refresh(hostPort)
			}
		}
	}
}

// mayHaveMoved reports whether this node, the leader, has probably moved without knowing it: it has
// two possible addresses, the first one does not reach this process, and no leader has contacted it
// since it started. Only another leader can confirm that the first address is wrong; see
// [Members.checkExpectedAddress].
func (m *Members) mayHaveMoved(ctx context.Context) bool {
	if m.consensus.AlternateAddress() == "" || m.consensus.FirstCommit() != 0 || !m.consensus.HasOtherVoter() {
		return false
	}
	return m.queryMember(ctx, m.options.ID, string(m.consensus.Address())).Run != m.consensus.Auth.Run
}

// correctAddresses applies the changes that [Members.WrongAddresses] returns. This node must be the
// leader.
func (m *Members) correctAddresses(ctx context.Context) error {
	for id, address := range m.WrongAddresses(ctx) {
		if err := m.setAddress(ctx, string(id), address); err != nil {
			return err
		}
	}
	return nil
}

// WrongAddresses returns the new address of each member whose address in Raft's configuration must
// change. This node must be the leader.
func (m *Members) WrongAddresses(ctx context.Context) map[raft.ServerID]raft.ServerAddress {
	type place struct{ hostPort, directory string }
	wrong := make(map[raft.ServerID]raft.ServerAddress)
	for _, s := range m.configuration() {
		p := place{}
		p.hostPort, p.directory = transport.CutAddress(s.Address)
		if s.ID == m.self() {
			p = place{string(m.consensus.Address()), m.consensus.Auth.Self.Get().Directory}
		} else if p.directory == "" {
			for _, hostPort := range addressesOf(s, m.options.Peers) {
				if directory := m.queryDirectory(ctx, string(s.ID), hostPort); directory != "" {
					p = place{hostPort, directory}
					break
				}
			}
		}
		if right := transport.MemberAddress(p.hostPort, p.directory); right != s.Address {
			wrong[s.ID] = right
		}
	}
	return wrong
}

// addressesOf returns a member's possible addresses: the one in Raft's configuration and, if it
// differs, the one in peers.
func addressesOf(s raft.Server, peers map[string]string) []string {
	hostPort, _ := transport.CutAddress(s.Address)
	if other := peers[string(s.ID)]; other != "" && other != hostPort {
		return []string{hostPort, other}
	}
	return []string{hostPort}
}

// queryDirectory returns the ID of a member's data directory, or "" if the node at hostPort does
// not report one or is not that member.
func (m *Members) queryDirectory(ctx context.Context, id, hostPort string) string {
	return m.queryMember(ctx, id, hostPort).Directory
}

// findOther implements [transport.FindOther]. It queries the member's address in Raft's
// configuration. If a process other than p responds there, it sends that process the address of p,
// so that it can log the conflict.
func (m *Members) findOther(ctx context.Context, p transport.Process) string {
	at, _ := transport.CutAddress(m.AddressOf(p.Node))
	if at == "" {
		return ""
	}
	var member Introduction
	if err := m.consensus.Peers.Get(ctx, at, IdentityPath, &member); err != nil ||
		member.ID != p.Node || member.Directory != p.Directory || member.Run == p.Run {
		return ""
	}
	if err := m.consensus.Peers.Get(ctx, at, IdentityPath+"?copy="+url.QueryEscape(p.At), nil); err != nil {
		m.log.Debug("cannot notify a member that a copy of its data directory is in use", "member", p.Node, "error", err)
	}
	return at
}

// isRunning implements [transport.IsRunning]. A process that knows of its removal no longer uses its
// ID.
func (m *Members) isRunning(ctx context.Context, p transport.Process) bool {
	registered, _ := transport.CutAddress(m.AddressOf(p.Node))
	return slices.ContainsFunc(slices.Compact([]string{registered, p.At}), func(at string) bool {
		var there Introduction
		return at != "" && m.consensus.Peers.Get(ctx, at, IdentityPath, &there) == nil && there.Run == p.Run && !there.Left
	})
}

// NoteCopy logs that another node rejected a process that runs on a copy of this node's data
// directory.
func (m *Members) NoteCopy(at string) {
	m.log.Warn("rejected another process that is running on a copy of this node's data directory; stop one of the two", "address", at)
}

// setAddress changes a member's address. Raft's AddNonvoter does not demote an existing voter.
func (m *Members) setAddress(ctx context.Context, id string, address raft.ServerAddress) error {
	what := "data directory added to its address"
	before, _ := transport.CutAddress(m.AddressOf(id))
	if hostPort, _ := transport.CutAddress(address); hostPort != before {
		what = "moved to " + hostPort
	}
	return m.configure(ctx, what, raft.AddNonvoter, id, address)
}

// hasMoved reports whether a member now runs at hostPort with its registered data directory, and no
// other process runs on a copy of that directory at the registered address.
func (m *Members) hasMoved(ctx context.Context, id, hostPort string) (directory string, moved bool) {
	_, directory = transport.CutAddress(m.AddressOf(id))
	there := m.queryMember(ctx, id, hostPort)
	if directory == "" || there.Directory != directory {
		return directory, false
	}
	asking, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	p := transport.Process{Identity: datadir.Identity{Node: id, Directory: directory}, Run: there.Run, At: hostPort}
	return directory, m.findOther(asking, p) == ""
}

// HasOtherAddress reports whether this node's address differs from the one in Raft's configuration.
func (m *Members) HasOtherAddress() bool {
	hostPort, directory := transport.CutAddress(m.AddressOf(m.options.ID))
	return directory != "" && hostPort != string(m.consensus.Address()) && transport.Dialable(string(m.consensus.Address()))
}

// reportAddress sends an address of this node to the leader at hostPort. The leader accepts it if
// it can reach this node there.
func (m *Members) reportAddress(ctx context.Context, hostPort string, address raft.ServerAddress) error {
	self := newMember{ID: m.options.ID, Raft: string(address)}
	if err := m.consensus.Peers.Call(ctx, hostPort, http.MethodPost, membersPath, self, nil); err != nil {
		return fmt.Errorf("notify the leader at %s that this node is at %s: %w", hostPort, self.Raft, err)
	}
	return nil
}

// checkExpectedAddress handles a leader that this node does not hear from. at is the address that
// the leader dials, and leader is the leader's own. This node reports each of its other possible
// addresses. If the leader accepts none and at is wrong, the node sets Misplaced.
func (m *Members) checkExpectedAddress(ctx context.Context, at, leader string) {
	own, elsewhere := m.consensus.Address(), m.consensus.AlternateAddress()
	for _, address := range []raft.ServerAddress{own, elsewhere} {
		if string(address) == at || !transport.Dialable(string(address)) {
			continue
		}
		asking, cancel := context.WithTimeout(ctx, m.options.ChangeTimeout)
		err := m.reportAddress(asking, leader, address)
		cancel()
		if err == nil {
			if address != own {
				m.consensus.Move(address)
			}
			m.Misplaced.Store(nil)
			return
		}
		m.log.Debug("the leader has not accepted the new address yet", "error", err)
	}
	if at == string(own) {
		m.Misplaced.Store(nil)
		return
	}
	m.setMisplaced(fmt.Sprintf("the other nodes have the address %s for this node, but it is at %s; start it there, or %s", at, own, rejoinAdvice))
}

// checkExpectedDirectory handles a leader that this node does not hear from. It reports whether
// this node is running on a different data directory than it joined with, in which case the other
// nodes reject it.
func (m *Members) checkExpectedDirectory(directory string) bool {
	own := m.consensus.Auth.Self.Get().Directory
	if directory == "" || directory == own {
		return false
	}
	m.setMisplaced(fmt.Sprintf("this node joined with the data directory that has %s in its identity file, and now runs on one with %s; start it with the original, or %s", directory, own, rejoinAdvice))
	return true
}

// rejoinAdvice is the remedy that always works for a node that the others reject.
const rejoinAdvice = "remove it and let it rejoin with a new data directory"

func (m *Members) setMisplaced(why string) {
	m.log.Warn(why)
	m.Misplaced.Store(&why)
}
