package membership

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// Formats is the range of log formats in which a node can be the leader; see ADR 28.
type Formats struct{ Oldest, Latest int }

// formatPeriod is how often a leader checks whether it can raise the log format.
const formatPeriod = time.Second

// RaiseFormat calls raise whenever all members support a newer log format than the cluster has. It
// returns when ctx ends, or the cluster has the latest format. This node must be the leader.
func (m *Members) RaiseFormat(ctx context.Context, raise func(format int) error) {
	next := func() (format int, newer bool) {
		format, err := m.CommonFormat(ctx)
		return format, err == nil && format > m.options.Machine.Format()
	}
	for ; ctx.Err() == nil && m.options.Machine.Format() < m.options.Formats.Latest; lifecycle.Tick(ctx, formatPeriod) {
		if _, newer := next(); !newer { // checked first, so that a silent member delays no membership change
			continue
		}
		// No node can join between this second check and the raise.
		err := m.whileLeading(ctx, func(leadership) error {
			if format, newer := next(); newer {
				return raise(format)
			}
			return nil
		})
		if err != nil {
			m.log.Debug("cannot raise the log format yet", "error", err)
		}
	}
}

// CommonFormat returns the newest log format that all members support. It fails with
// [errs.ErrOldMember] if a running member does not support Formats.Oldest.
//
// A member that does not respond counts as supporting just that format. The cluster must be able to
// serve without it, but what it reported earlier is no evidence, because it may be rolled back.
func (m *Members) CommonFormat(ctx context.Context) (int, error) {
	formats := m.options.Formats
	others := m.otherServers()
	running := introductions(ctx, m.consensus.Peers, m.ClusterID(), others, m.options.Peers)
	if err := formats.check(running); err != nil {
		return 0, err
	}
	if len(running) < len(others) {
		return formats.Oldest, nil
	}
	common := formats.Latest
	for _, peer := range running {
		common = min(common, peer.Format)
	}
	return common, nil
}

// check fails with an [*OldMembersError] if one of the nodes does not support f.Oldest.
func (f Formats) check(nodes map[string]Introduction) error {
	var old []string
	for id, peer := range nodes {
		if peer.Format < f.Oldest {
			old = append(old, id)
		}
	}
	if old == nil {
		return nil
	}
	slices.Sort(old)
	return &OldMembersError{IDs: old, format: f.Oldest}
}

// OldMembersError names the running members that lack a log format. It wraps [errs.ErrOldMember].
type OldMembersError struct {
	IDs    []string
	format int
}

func (e *OldMembersError) Error() string {
	return fmt.Sprintf("%v: %s cannot read log format %d, so a rolling upgrade is not possible; stop all nodes and then upgrade them all, or upgrade them one release at a time",
		errs.ErrOldMember, strings.Join(e.IDs, ", "), e.format)
}

func (e *OldMembersError) Unwrap() error { return errs.ErrOldMember }

// CheckUpgrade is for a node that is about to take part in a cluster. It fails with
// [errs.ErrOldMember] if the node, once elected, would have to raise the log format beyond what one
// of the other members supports. peers may hold a second address for each.
//
// If the cluster is in f.Oldest already, this node changes nothing for an old member.
func (f Formats) CheckUpgrade(ctx context.Context, client *transport.Client, cluster string, others []raft.Server, peers map[string]string) error {
	running := introductions(ctx, client, cluster, others, peers)
	tooOld := f.check(running)
	if tooOld == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for _, peer := range running {
		var view Membership
		if peer.Format >= f.Oldest && client.Get(ctx, peer.at, membersPath, &view) == nil && view.Format >= f.Oldest {
			return nil
		}
	}
	return tooOld
}

// checkJoin is [Formats.CheckUpgrade] for the cluster at the URL join. It leaves any other failure
// to the request for membership.
func (m *Members) checkJoin(ctx context.Context, client *http.Client, join string) error {
	var there Membership
	if transport.Call(ctx, client, http.MethodGet, join+membersPath, nil, &there) != nil || there.Format >= m.options.Formats.Oldest {
		return nil
	}
	var others []raft.Server
	for _, member := range there.Members {
		if member.ID != m.options.ID {
			others = append(others, raft.Server{ID: raft.ServerID(member.ID), Address: raft.ServerAddress(member.Raft)})
		}
	}
	return m.options.Formats.CheckUpgrade(ctx, m.consensus.Peers, "", others, nil)
}

// introductions queries members concurrently, also at their addresses in peers. It returns those
// that respond, by ID. It omits the nodes of another cluster, if both cluster IDs are known.
func introductions(ctx context.Context, client *transport.Client, cluster string, members []raft.Server, peers map[string]string) map[string]Introduction {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	found := make(map[string]Introduction)
	for _, s := range members {
		for _, at := range addressesOf(s, peers) {
			wg.Go(func() {
				peer := Introduction{at: at}
				if client.Get(ctx, at, IdentityPath, &peer) != nil || peer.ID != string(s.ID) ||
					cluster != "" && peer.Cluster != "" && peer.Cluster != cluster {
					return
				}
				mu.Lock()
				defer mu.Unlock()
				found[peer.ID] = peer
				if len(found) == len(members) {
					cancel() // a member's other address may be silent
				}
			})
		}
	}
	wg.Wait()
	return found
}
