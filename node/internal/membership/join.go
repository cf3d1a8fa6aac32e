package membership

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/transport"
)

const (
	JoinTime    = 30 * time.Second       // limit for becoming a member
	joinRetry   = 250 * time.Millisecond // between two requests to become a member
	joinPoll    = 50 * time.Millisecond  // between two looks whether a new member has caught up
	clusterTime = 5 * time.Second        // limit for asking which cluster runs at Options.Join
)

// Join makes this node a member of the cluster at Options.Join. It does nothing for a node that has
// finished its join, so a restart with the same configuration is safe. It returns once the node is a
// member without a vote. Sending it all data and promoting it may take long, so finishJoin does the
// rest in the background.
func (n *Members) Join(ctx context.Context) error {
	if len(n.options.AutoJoin) > 0 {
		return n.resumeAutoJoin()
	}
	if n.options.Join == "" {
		return nil
	}
	join := strings.TrimRight(n.options.Join, "/")
	client, err := n.options.JoinClient()
	if err != nil {
		return err
	}
	if !n.Joining.Load() {
		return n.checkCluster(ctx, client, join)
	}
	if n.Consensus.Store.Last != 0 && n.Dir.TakenIn() {
		// The node may have its vote already, or have been removed. It must not ask to become a
		// member again.
		if err := n.checkCluster(ctx, client, join); err != nil {
			return err
		}
		return n.takePart()
	}
	if err := n.Dir.BeginJoin(); err != nil {
		return err
	}
	began, joining := time.Now(), "joining a cluster; not a member yet"
	n.Waiting.Store(&joining)
	n.refuseAfter(n.options.ChangeTimeout)
	ctx, cancel := context.WithTimeout(ctx, JoinTime)
	defer cancel()
	var last error
	for {
		err := n.askIn(ctx, client, join)
		if err == nil {
			break
		}
		if ctx.Err() != nil && last != nil {
			err = last // tells more than that the deadline has passed
		}
		last = err
		if !errs.Retryable(err) && !errors.Is(err, errUnanswered) {
			err = errors.Join(err, n.forgetJoin())
			return fmt.Errorf("%w %s: rejected: %w", errs.ErrJoin, redactURL(join), err)
		}
		n.log.Debug("not admitted to the cluster yet", "error", err)
		why := joining + ": " + errs.Text(err)
		n.Waiting.Store(&why)
		lifecycle.Pause(ctx, joinRetry)
		if ctx.Err() != nil {
			return fmt.Errorf("%w %s, not within %v: %w", errs.ErrJoin, redactURL(join), time.Since(began).Round(time.Second), err)
		}
	}
	n.Waiting.Store(nil)
	n.log.Info("admitted to the cluster", "join", redactURL(join))
	if err := n.Dir.NoteTakenIn(); err != nil {
		return err
	}
	return n.takePart()
}

// takePart starts Raft's part in the cluster, once the node is a member.
func (n *Members) takePart() error {
	n.taken.Store(true)
	if err := n.Consensus.TakePart(); err != nil {
		return err
	}
	n.life.Spawn("join", n.finishJoin)
	return nil
}

// forgetJoin undoes BeginJoin after a refused join. If the directory was never a member's it also
// removes the identity, so that the directory can be used with another id.
func (n *Members) forgetJoin() error {
	if n.Dir == nil {
		return nil
	}
	err := n.Dir.EndJoin()
	if n.Consensus.Store.Last == 0 {
		err = errors.Join(err, os.Remove(n.Dir.Identity()))
	}
	return err
}

// errUnanswered is reported if there was no HTTP answer from the node at Options.Join.
var errUnanswered = errors.New("no response; is a node of the cluster running there, is this its address, and does this node have what the cluster requires, such as certificates?")

// askIn sends one request to become a member.
func (n *Members) askIn(ctx context.Context, client *http.Client, join string) error {
	ctx, cancel := context.WithTimeout(ctx, n.options.ChangeTimeout) // the connection may have failed silently
	defer cancel()
	err := transport.Call(ctx, client, http.MethodPost, join+membersPath, newMember{ID: n.options.ID, Raft: string(n.Consensus.Address())}, nil)
	if errors.Is(err, errs.ErrUnauthorized) {
		return fmt.Errorf("%w; pass its token file as HTTPTokenFile (--http-token-file)", err)
	}
	if remote := (*errs.Remote)(nil); err == nil || errors.As(err, &remote) {
		return err
	}
	if strange := (*tls.CertificateVerificationError)(nil); errors.As(err, &strange) {
		return fmt.Errorf("%w; this node needs the CA of that certificate as JoinCA (--join-ca), or the Certs (--certs) of the cluster", strange)
	}
	return fmt.Errorf("%w: %w", err, errUnanswered)
}

// finishJoin asks the leader to promote this node until it has a vote, unless it is to stay a non-voter.
// Then it records the end of the join.
//
// Only the leader knows whether this node has its vote. While the node receives the log, it has the
// memberships of the past: a node that was removed and joins again under the same id finds itself a voter
// there. And before it finds itself at all, it would take itself for a removed node; see NoteRemoval.
func (n *Members) finishJoin(ctx context.Context) {
	for ctx.Err() == nil {
		removed := n.Removed.Load() // it stays removed until an operator adds it again
		if removed || n.hasOwnMembership() && (n.options.Nonvoter || n.askForVote(ctx)) {
			n.Joining.Store(false)
			if err := n.Dir.EndJoin(); err != nil {
				n.log.Warn("cannot record that the join completed; the next start repeats it, which is harmless", "error", err)
			}
			if !removed {
				n.log.Info("joined", "voter", !n.options.Nonvoter)
			}
			return
		}
		lifecycle.Pause(ctx, joinPoll)
	}
}

// hasOwnMembership reports whether this node has received the log up to the change that made it a member.
// The leader had committed that change before it first contacted the node. A node that leads is a member.
func (n *Members) hasOwnMembership() bool {
	if n.Consensus.Raft.State() == raft.Leader {
		return true
	}
	committed := n.Consensus.FirstCommit()
	_, member := n.Member(n.options.ID)
	return member && committed != 0 && n.Consensus.Raft.AppliedIndex() >= committed
}

// askForVote asks the leader once to promote this node, and reports whether the node has a vote.
func (n *Members) askForVote(ctx context.Context) bool {
	asking, cancel := context.WithTimeout(ctx, n.options.ChangeTimeout) // the connection may have failed silently
	defer cancel()
	err := n.askOnce(asking, change{verb: verbPromote, id: n.options.ID})
	switch {
	case err == nil:
		return true
	// ErrUnknownMember does not prove a removal: the leader may have it in its log and never commit it.
	// watchRemoval finds out about a committed one, and asks twice.
	case errors.Is(err, errs.ErrNotCaughtUp) || errors.Is(err, errs.ErrRemoved) || errors.Is(err, errs.ErrUnknownMember) || errs.Retryable(err):
	default:
		n.log.Warn("not promoted to voter yet; retrying", "error", err)
		lifecycle.Pause(ctx, joinRetry)
	}
	return false
}

// checkCluster fails if this node's data belong to another cluster than the one at Options.Join. If no
// node answers there, it succeeds: the other nodes may be starting, too.
func (n *Members) checkCluster(ctx context.Context, client *http.Client, join string) error {
	ctx, cancel := context.WithTimeout(ctx, clusterTime)
	defer cancel()
	own := n.ClusterID()
	if own == "" {
		return n.checkMembership(ctx, client, join)
	}
	var there struct {
		Cluster string `json:"cluster"`
	}
	if err := transport.Call(ctx, client, http.MethodGet, join+"/v1/status", nil, &there); err != nil || there.Cluster == "" || there.Cluster == own {
		return nil
	}
	return fmt.Errorf("%w %s: %w: %s has data from cluster %s, and the cluster to join is %s; use a new DataDir (--data) to join it, or omit Join (--join)",
		errs.ErrJoin, redactURL(join), errs.ErrOtherCluster, n.options.DataDir, own, there.Cluster)
}

// checkMembership is checkCluster for data that name no cluster yet, because no leader has written its
// id. Such data belong to the cluster at Options.Join only if this node is a member there.
func (n *Members) checkMembership(ctx context.Context, client *http.Client, join string) error {
	var there Membership
	err := transport.Call(ctx, client, http.MethodGet, join+membersPath, nil, &there)
	if err != nil || there.Leader == "" || slices.ContainsFunc(there.Members, func(m Member) bool { return m.ID == n.options.ID }) {
		return nil
	}
	return fmt.Errorf("%w %s: %w: %s has data from an unnamed cluster, and %s is not a member of the one to join; use a new DataDir (--data) to join it, or omit Join (--join)",
		errs.ErrJoin, redactURL(join), errs.ErrOtherCluster, n.options.DataDir, n.options.ID)
}

// redactURL returns a URL without its password.
func redactURL(text string) string {
	u, err := url.Parse(text)
	if err != nil {
		return "the URL"
	}
	return u.Redacted()
}
