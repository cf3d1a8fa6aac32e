package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/network/hint"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

func checkMember(id, address string) error {
	if !ValidID(id) {
		return fmt.Errorf("%w: the ID is %q; use up to 64 letters, digits, dashes and underscores", errs.ErrBadMember, id)
	}
	if !transport.Dialable(address) {
		return fmt.Errorf("%w: the Raft address of %s is %q; use the host:port at which the other nodes reach it%s", errs.ErrBadMember, id, address, hint.IPv6(address))
	}
	return nil
}

// ValidID reports whether id is a valid node ID: 1 to 64 letters, digits, dashes and underscores.
func ValidID(id string) bool {
	return id != "" && len(id) <= 64 && !strings.ContainsFunc(id, func(r rune) bool {
		return !(r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || r == '-' || r == '_')
	})
}

// checkTaken reports whether id is already a member at this address. It fails with
// [errs.ErrDuplicateMember] if the ID belongs to a member at another address, or the address to
// another member.
func (m *Members) checkTaken(id, address string) (known bool, err error) {
	for _, s := range m.servers() {
		switch {
		case string(s.ID) == id && string(s.Address) == address:
			return true, nil
		case string(s.ID) == id:
			return false, fmt.Errorf("%w: %s is at %s; choose another ID, or remove that node first", errs.ErrDuplicateMember, id, s.Address)
		case string(s.Address) == address:
			return false, fmt.Errorf("%w: %s is the address of %s; use a different address, or remove %s first", errs.ErrDuplicateMember, address, s.ID, s.ID)
		}
	}
	return false, nil
}

// checkCandidate queries the node at a Raft address and checks that it can be added as id. A wrong
// address in Raft's configuration would cost the cluster at least one vote.
func (m *Members) checkCandidate(ctx context.Context, id, address string) (peer Introduction, err error) {
	if m.consensus.Port == nil || !transport.Dialable(string(m.consensus.Address())) {
		return peer, fmt.Errorf("%w: the leader, %s, has no Raft address that other nodes can reach; restart it with --raft or --raft-advertise (--raft is %q)", errs.ErrUnreachable, m.options.ID, m.options.Raft)
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if err := m.consensus.Peers.Get(ctx, address, IdentityPath, &peer); errors.Is(err, errs.ErrBadMember) {
		return peer, fmt.Errorf("%w: %s at %s: %v", errs.ErrBadMember, id, address, err)
	} else if err != nil {
		return peer, fmt.Errorf("%w: %s at %s: %w; is it running there, and is this its Raft address as seen from %s?", errs.ErrUnreachable, id, address, err, m.options.ID)
	}
	cluster, _ := m.options.Machine.Cluster()
	switch {
	case peer.ID != id:
		return peer, fmt.Errorf("%w: the node at %[3]s is %[4]s, not %[2]s; pass the Raft address of %[2]s", errs.ErrUnreachable, id, address, peer.ID)
	case peer.Cluster == "" && peer.InCluster, peer.Cluster != "" && peer.Cluster != cluster.ID:
		return peer, fmt.Errorf("%w: %s has data from cluster %s, and this is cluster %s; start it with a new data directory", errs.ErrOtherCluster, id, orUnknown(peer.Cluster), cluster.ID)
	case m.options.Machine.Format() > peer.Format:
		return peer, fmt.Errorf("%w: %s runs an older version than this cluster, and cannot read its log; upgrade it to the version of the other nodes", errs.ErrBadMember, id)
	case peer.Bootstrap != nil:
		return peer, fmt.Errorf("%w: %s is waiting to bootstrap its own cluster; start it with --raft and --join instead of --peers", errs.ErrOtherCluster, id)
	case peer.MaxPayload < int64(cluster.MaxValueBytes+m.options.Headroom):
		return peer, fmt.Errorf("%w: values in this cluster can be up to %d bytes, and the NATS server of %s accepts messages of up to %d bytes; start that node with --max-payload %d",
			errs.ErrSmallPayload, cluster.MaxValueBytes, id, peer.MaxPayload, cluster.MaxValueBytes+m.options.Headroom)
	}
	if err := m.checkSecret(peer); err != nil {
		return peer, err
	}
	return peer, m.checkAccess(ctx, peer)
}

// checkSecret rejects a candidate without a cluster secret if this node has one. A candidate with a
// different secret has already refused to introduce itself.
func (m *Members) checkSecret(peer Introduction) error {
	if m.consensus.Auth.Secrets.Any() && !peer.ChecksSecret {
		return fmt.Errorf("%w: %s has no cluster secret; start it with the secret of this cluster", errs.ErrBadMember, peer.ID)
	}
	return nil
}

func orUnknown(cluster string) string {
	if cluster == "" {
		return "its own"
	}
	return cluster
}

// PromoteLag is how many log entries a non-voter may be behind when it is promoted. Under write
// load it is always slightly behind, and it receives this many entries within milliseconds.
const PromoteLag = 1024

// checkCaughtUp fails with [errs.ErrNotCaughtUp] unless the member responds to heartbeats and is at
// most [PromoteLag] entries behind the commit index. Promoting it earlier would enlarge the quorum
// without helping to reach it.
func (m *Members) checkCaughtUp(ctx context.Context, lead leadership, s raft.Server) error {
	err := m.awaitHeartbeats(ctx, lead, func() bool { return m.consensus.IsResponsive(s.ID, lead.term) })
	if errors.Is(err, errNoHeartbeat) {
		return fmt.Errorf("%w: %s does not respond at %s; is it running? If it was removed and added again, restart it",
			errs.ErrNotCaughtUp, s.ID, s.Address)
	}
	if err != nil {
		return err
	}
	committed := m.consensus.CommitIndex()
	if k, _ := m.consensus.Heartbeats.Of(s.ID, lead.term); k.LastIndex+PromoteLag < committed {
		return fmt.Errorf("%w: %s has log entries up to %d of %d; try again when it has caught up", errs.ErrNotCaughtUp, s.ID, k.LastIndex, committed)
	}
	return nil
}

// checkQuorumWithout checks that the cluster can continue without a member's vote. It fails with
// [errs.ErrLastVoter], or with [errs.ErrNoQuorum] if too few of the other voters respond.
func (m *Members) checkQuorumWithout(ctx context.Context, lead leadership, id string) error {
	if !m.IsVoter(id) {
		return nil
	}
	left := slices.DeleteFunc(slices.Clone(m.servers()), func(s raft.Server) bool { return string(s.ID) == id })
	if !slices.ContainsFunc(left, func(s raft.Server) bool { return s.Suffrage == raft.Voter }) {
		return fmt.Errorf("%w: without %s the cluster would have no voters; add or promote another node first", errs.ErrLastVoter, id)
	}
	err := m.awaitHeartbeats(ctx, lead, func() bool {
		return consensus.Majority(left, func(voter raft.ServerID) bool { return m.consensus.IsResponsive(voter, lead.term) })
	})
	if errors.Is(err, errNoHeartbeat) {
		return fmt.Errorf("%w: too few of the voters other than %s are responding; first restart one, or remove one that is permanently lost", errs.ErrNoQuorum, id)
	}
	if err != nil {
		return err
	}
	// The change would wait behind any write that such a voter rejects, and block all later changes.
	lost := m.withoutData(ctx, lead, left)
	if len(lost) > 0 && !consensus.Majority(left, func(voter raft.ServerID) bool {
		return m.consensus.IsResponsive(voter, lead.term) && !slices.Contains(lost, string(voter))
	}) {
		return fmt.Errorf("%w: without %s the quorum would need %s, whose data directory is gone; first restart the voters that are down, and replace %[3]s, or recover from a backup",
			errs.ErrNoQuorum, id, lost[0])
	}
	return nil
}

// withoutData returns the IDs of the responsive voters whose data directory is gone.
func (m *Members) withoutData(ctx context.Context, lead leadership, servers []raft.Server) (ids []string) {
	for _, s := range servers {
		address, _ := transport.CutAddress(s.Address)
		switch id := string(s.ID); {
		case s.Suffrage != raft.Voter:
		case id == m.options.ID && m.consensus.DataLost(),
			id != m.options.ID && m.consensus.IsResponsive(s.ID, lead.term) && m.queryMember(ctx, id, address).DataLost:
			ids = append(ids, id)
		}
	}
	return ids
}

// checkResponsive fails with [errs.ErrUnreachable] unless the member responds to heartbeats. The
// error is not [errs.ErrNoTransfer], which [Members.ApplyOnLeader] would retry immediately and in
// vain.
func (m *Members) checkResponsive(ctx context.Context, lead leadership, id string) error {
	err := m.awaitHeartbeats(ctx, lead, func() bool { return m.consensus.IsResponsive(raft.ServerID(id), lead.term) })
	if errors.Is(err, errNoHeartbeat) {
		at, _ := transport.CutAddress(m.AddressOf(id))
		return fmt.Errorf("%w: %s does not respond at %s, so it cannot become the leader; check that it is running and not paused, "+
			"or transfer to another voter", errs.ErrUnreachable, id, at)
	}
	return err
}

var errNoHeartbeat = errors.New("no heartbeat was acknowledged in time")

// awaitHeartbeats waits until ok returns true, checking again after each heartbeat response. It
// fails with errNoHeartbeat after an election timeout. The wait is needed because a new member, or
// any member in a new term, may not have responded yet.
func (m *Members) awaitHeartbeats(ctx context.Context, lead leadership, ok func() bool) error {
	timeout := time.NewTimer(m.options.ElectionTimeout)
	defer timeout.Stop()
	for {
		next := m.consensus.Heartbeats.Next()
		if ok() {
			return nil
		}
		select {
		case <-next:
		case <-lead.over:
			return errs.ErrNotLeader
		case <-timeout.C:
			return errNoHeartbeat
		case <-ctx.Done():
			return errNoHeartbeat
		}
	}
}
