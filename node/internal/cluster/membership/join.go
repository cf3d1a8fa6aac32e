package membership

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/redact"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/kv/kverr"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

const (
	JoinTimeout         = 30 * time.Second       // for becoming a member
	joinRetry           = 250 * time.Millisecond // pause between join requests
	joinPoll            = 50 * time.Millisecond  // pause between checks whether a new member has caught up
	clusterCheckTimeout = 5 * time.Second        // for querying which cluster runs at Options.Join
)

// Join makes this node a member of the cluster at Options.Join. It does nothing if the node has
// already joined, so restarting with the same configuration is safe. It returns once the node is a
// non-voter. Catching up can take a long time, so finishJoin waits for that and requests the
// promotion in the background.
func (m *Members) Join(ctx context.Context) error {
	if len(m.options.AutoJoin) > 0 {
		return m.resumeAutoJoin()
	}
	if m.options.Join == "" {
		return nil
	}
	join := strings.TrimRight(m.options.Join, "/")
	client, err := m.options.JoinClient()
	if err != nil {
		return err
	}
	if !m.Joining.Load() {
		return m.checkCluster(ctx, client, join)
	}
	if m.consensus.Store.Last != 0 && m.options.Dir.Admitted() {
		// The node may already be a voter, or may have been removed, so it must not request
		// membership again.
		if err := m.checkCluster(ctx, client, join); err != nil {
			return err
		}
		return m.participate()
	}
	if err := m.options.Dir.BeginJoin(); err != nil {
		return err
	}
	began, joining := time.Now(), "joining a cluster; not a member yet"
	m.Waiting.Store(&joining)
	m.rejectAfter(m.options.ChangeTimeout)
	ctx, cancel := context.WithTimeout(ctx, JoinTimeout)
	defer cancel()
	var last error
	for {
		err := m.checkSubjectsOf(ctx, client, join)
		if errors.Is(err, errs.ErrListen) {
			return errors.Join(err, m.forgetJoin())
		}
		if err == nil {
			err = m.requestMembership(ctx, client, join)
		}
		if err == nil {
			break
		}
		if ctx.Err() != nil && last != nil {
			err = last // more useful than "deadline exceeded"
		}
		last = err
		if !errs.Retryable(err) && !errors.Is(err, errNoResponse) {
			err = errors.Join(err, m.forgetJoin())
			return fmt.Errorf("%w %s: rejected: %w", errs.ErrJoin, m.joinTarget(), err)
		}
		m.log.Debug("not admitted to the cluster yet", "error", err)
		if expected := m.ClusterMismatch(); expected != "" {
			err = fmt.Errorf("%w; %s", err, expected)
		}
		why := joining + ": " + errs.Text(err)
		m.Waiting.Store(&why)
		if !timing.Sleep(ctx, joinRetry) {
			return fmt.Errorf("%w %s, not within %v: %w", errs.ErrJoin, m.joinTarget(), time.Since(began).Round(time.Second), err)
		}
	}
	m.Waiting.Store(nil)
	m.log.Info("admitted to the cluster", "join", m.joinTarget())
	m.recordServed(m.options.Places)
	if err := m.options.Dir.RecordAdmitted(); err != nil {
		return err
	}
	return m.participate()
}

// joinTarget returns Options.Join for messages. A Raft port is shown without the scheme of its URL,
// which would suggest that the connection is not encrypted.
func (m *Members) joinTarget() string {
	target := redact.URL(strings.TrimRight(m.options.Join, "/"))
	if m.options.JoinsRaftPort {
		return strings.TrimPrefix(target, "http://")
	}
	return target
}

// errNoResponse means that the node at Options.Join sent no HTTP response.
var errNoResponse = errors.New("no response; is a node of the cluster running there, is this its address, and does this node have what the cluster requires, such as certificates?")

// requestMembership sends one request to become a member.
func (m *Members) requestMembership(ctx context.Context, client *http.Client, join string) error {
	// The connection may have failed silently. A node without a leader responds only after
	// ChangeTimeout.
	ctx, cancel := context.WithTimeout(ctx, m.options.ChangeTimeout+transport.Timeout)
	defer cancel()
	if err := m.checkJoin(ctx, client, join); err != nil {
		return err
	}
	self := newMember{ID: m.options.ID, Raft: string(m.consensus.Address())}
	err := transport.Call(ctx, client, http.MethodPost, join+membersPath, self, nil)
	if errors.Is(err, errs.ErrUnauthorized) {
		return fmt.Errorf("%w; pass its token file as --http-token-file", err)
	}
	if remote := (*errs.Remote)(nil); err == nil || errors.As(err, &remote) {
		return err
	}
	if untrusted := (*tls.CertificateVerificationError)(nil); errors.As(err, &untrusted) {
		return fmt.Errorf("%w; this node needs the CA of that certificate as --join-ca, or the --certs of the cluster", untrusted)
	}
	return fmt.Errorf("%w: %w", err, errNoResponse)
}

// forgetJoin undoes BeginJoin after a rejected join. If the directory never belonged to a member,
// it also removes the identity file, so that the directory can be reused with a different ID.
func (m *Members) forgetJoin() error {
	if m.options.Dir == nil {
		return nil
	}
	err := m.options.Dir.EndJoin()
	if m.consensus.Store.Last == 0 {
		err = errors.Join(err, os.Remove(m.options.Dir.Identity()))
	}
	return err
}

// participate lets Raft receive requests now that the node is a member, and finishes the join in
// the background.
func (m *Members) participate() error {
	m.accepted.Store(true)
	if err := m.consensus.Participate(); err != nil {
		return err
	}
	m.life.Spawn("join", m.finishJoin)
	return nil
}

// Accepted reports whether this process has joined a cluster, or has resumed an unfinished join.
func (m *Members) Accepted() bool { return m.accepted.Load() }

// finishJoin requests promotion until this node is a voter, unless it should remain a non-voter,
// and then records that the join is complete.
//
// Only the leader knows whether this node is a voter. While the node catches up, it sees past
// configurations: a node that was removed and rejoins under the same ID finds itself listed as a
// voter. And until it appears in one, it would conclude that it was removed; see
// [Members.NoteRemoval].
func (m *Members) finishJoin(ctx context.Context) {
	for ctx.Err() == nil {
		removed := m.Removed.Load() // it stays removed until an operator adds it again
		if removed || m.hasOwnMembership() && (m.options.Nonvoter || m.requestPromotion(ctx)) {
			m.Joining.Store(false)
			if err := m.options.Dir.EndJoin(); err != nil {
				m.log.Warn("cannot record that the join completed; the next start repeats it, which is harmless", "error", err)
			}
			if !removed {
				m.log.Info("joined", "voter", !m.options.Nonvoter)
			}
			return
		}
		timing.Sleep(ctx, joinPoll)
	}
}

// hasOwnMembership reports whether this node has received the log up to the change that added it.
// The leader committed that change before it first contacted this node. A leader is always a
// member.
func (m *Members) hasOwnMembership() bool {
	if m.consensus.State() == raft.Leader {
		return true
	}
	committed := m.consensus.FirstCommit()
	_, member := m.Member(m.options.ID)
	return member && committed != 0 && m.consensus.AppliedIndex() >= committed
}

// requestPromotion sends the leader one promotion request, and reports whether this node is now a
// voter.
func (m *Members) requestPromotion(ctx context.Context) bool {
	asking, cancel := context.WithTimeout(ctx, m.options.ChangeTimeout) // the connection may have failed silently
	defer cancel()
	err := m.askOnce(asking, change{verb: verbPromote, id: m.options.ID})
	switch {
	case err == nil:
		return true
	// ErrUnknownMember does not prove a removal, because the leader may never commit it.
	// watchRemoval detects a committed removal, and confirms it with a second query.
	case errors.Is(err, errs.ErrNotCaughtUp) || errors.Is(err, errs.ErrRemoved) ||
		errors.Is(err, errs.ErrUnknownMember) || errs.Retryable(err):
	default:
		m.log.Warn("not promoted to voter yet; retrying", "error", err)
		timing.Sleep(ctx, joinRetry)
	}
	return false
}

// checkCluster fails if this node's data belongs to a different cluster than the one at
// Options.Join. It succeeds if nothing responds there, because the other nodes may also be
// starting.
func (m *Members) checkCluster(ctx context.Context, client *http.Client, join string) error {
	ctx, cancel := context.WithTimeout(ctx, clusterCheckTimeout)
	defer cancel()
	own := m.ClusterID()
	if own == "" {
		return m.checkMembership(ctx, client, join)
	}
	if m.options.JoinsRaftPort { // it serves no status, and a silent host must not delay the start
		return nil
	}
	type status struct{ ID, Cluster, Leader string }
	query := func() (there status) {
		if transport.Call(ctx, client, http.MethodGet, join+"/v1/status", nil, &there) != nil {
			return status{}
		}
		return there
	}
	there := query()
	if there.Cluster == "" || there.Cluster == own {
		return nil
	}
	// A member may itself have the wrong directory. It may also have stopped for that reason since
	// the first query.
	if s, member := m.Member(there.ID); member && s.ID != m.self() {
		peer := m.describePeer(ctx, string(s.Address))
		if peer.Cluster == there.Cluster && m.consensus.Auth.Describe().Standing.Outnumbers(peer.Standing) || query().Leader == "" {
			return nil
		}
	}
	return fmt.Errorf("%w %s: %w: %s has data from cluster %s, and the cluster to join is %s; if this node's disk is not mounted, mount it; otherwise use a new --data directory to join it, or omit --join",
		errs.ErrJoin, m.joinTarget(), errs.ErrOtherCluster, m.options.DataDir, own, there.Cluster)
}

// checkMembership is checkCluster for data without a cluster ID, which no leader has written yet.
// Such data belongs to the cluster at Options.Join only if this node is a member there.
func (m *Members) checkMembership(ctx context.Context, client *http.Client, join string) error {
	var there Membership
	err := transport.Call(ctx, client, http.MethodGet, join+membersPath, nil, &there)
	if err != nil || there.Leader == "" ||
		slices.ContainsFunc(there.Members, func(member Member) bool { return member.ID == m.options.ID }) {
		return nil
	}
	return fmt.Errorf("%w %s: %w: %s has data from an unnamed cluster, and %s is not a member of the one to join; use a new --data directory to join it, or omit --join",
		errs.ErrJoin, m.joinTarget(), errs.ErrOtherCluster, m.options.DataDir, m.options.ID)
}

// AwaitCluster waits while this node is bootstrapping or joining, and returns the error of
// [Members.NoClusterErr] if that takes too long. It returns nil if the node fails or closes, or if
// ctx ends.
func (m *Members) AwaitCluster(ctx context.Context) error {
	for m.Waiting.Load() != nil && m.life.Err() == nil && !m.life.Closing() && ctx.Err() == nil {
		if err := m.NoClusterErr(); err != nil {
			return err
		}
		timing.Sleep(ctx, consensus.LeaderPoll)
	}
	return nil
}

// NoClusterErr returns an error if this node belongs to no cluster and is unlikely to soon, so that
// waiting for a leader is pointless. The error wraps [errs.ErrNoLeader].
func (m *Members) NoClusterErr() error {
	why, from := m.Waiting.Load(), m.rejectFrom.Load()
	if why == nil || from == nil || time.Now().Before(*from) {
		return nil
	}
	return kverr.New("node: this node does not belong to a cluster yet: "+*why, errs.ErrNoLeader)
}

// rejectAfter makes [Members.NoClusterErr] return an error once d has passed, for as long as
// Waiting is set.
func (m *Members) rejectAfter(d time.Duration) {
	at := time.Now().Add(d)
	m.rejectFrom.Store(&at)
}
