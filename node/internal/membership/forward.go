package membership

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// change is a change of the membership. A node sends it to the leader over HTTP.
type change struct {
	verb    string
	id      string
	address string // Raft address; only for verbAdd
}

const (
	verbAdd     = "add"
	verbPromote = "promote"
	verbDemote  = "demote"
	verbRemove  = "remove"
	verbLead    = "lead" // without an id: of any other voter
)

// call returns the HTTP request that asks another node for the change.
func (c change) call() (method, target string, body any) {
	switch c.verb {
	case verbAdd:
		return http.MethodPost, membersPath, newMember{ID: c.id, Raft: c.address}
	case verbRemove:
		return http.MethodDelete, membersPath + "/" + url.PathEscape(c.id), nil
	}
	return http.MethodPost, path.Join(membersPath, url.PathEscape(c.id), c.verb), nil
}

// CarryOut makes the change on this node, which must be the leader.
func (n *Members) CarryOut(ctx context.Context, c change) error {
	switch c.verb {
	case verbAdd:
		return n.AddNonvoter(ctx, c.id, c.address)
	case verbPromote:
		return n.Promote(ctx, c.id)
	case verbDemote:
		return n.Demote(ctx, c.id)
	case verbLead:
		return n.Transfer(ctx, c.id)
	}
	return n.Remove(ctx, c.id)
}

// Ask has the leader make a change, whichever node leads. While there is no leader, or another one
// takes over, it tries again until ctx ends.
//
// To make a change twice does no harm. But if the answer to the first attempt was lost, the second one
// may fail because the change has been made already: [Members.Leave] takes [errs.ErrRemoved] for
// success.
func (n *Members) Ask(ctx context.Context, c change) error {
	for {
		err := n.askOnce(ctx, c)
		if err == nil && c.verb == verbRemove && c.id == n.options.ID {
			n.Left()
		}
		if err == nil || !errs.Retryable(err) || ctx.Err() != nil || n.life.Closing() {
			return err
		}
		// If ctx ended during the next transfer, the error would blame the leader, instead of the node that cannot lead.
		end, limited := ctx.Deadline()
		if errors.Is(err, errs.ErrNoTransfer) && limited && time.Until(end) < n.transferTime() {
			return err
		}
		lifecycle.Pause(ctx, consensus.LeaderPoll)
	}
}

// transferTime is how long a transfer of leadership may take until it fails.
func (n *Members) transferTime() time.Duration {
	return consensus.TransferTime + 2*n.options.ElectionTimeout
}

func (n *Members) askOnce(ctx context.Context, c change) error {
	_, _, err := n.host.Lead(ctx)
	if err == nil {
		return n.CarryOut(ctx, c)
	}
	if !errors.Is(err, errs.ErrNotLeader) {
		return err
	}
	address, id := n.Consensus.Raft.LeaderWithID()
	if address == "" || id == raft.ServerID(n.options.ID) {
		return errs.ErrNotLeader // the leader has changed since Lead
	}
	method, path, body := c.call()
	err = n.Peers.Call(ctx, string(address), method, path, body, nil)
	if remote := (*errs.Remote)(nil); err != nil && !errors.As(err, &remote) {
		return fmt.Errorf("%w: no response from the leader, %s at %s: %w", errs.ErrUnknownOutcome, id, address, err)
	}
	return err
}
