package node

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/kvapi"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// leaderPatience is how long a node waits for the leader's revision, and until it has reached that.
const leaderPatience = 2 * time.Second

// questionPause is the least time between two questions to the leader. Reads that come sooner wait for the
// next one, so a node full of readers costs the leader little.
const questionPause = 10 * time.Millisecond

// linearize waits until the state of this node includes every write that was acknowledged before the call,
// whichever node leads.
func (n *Node) linearize(ctx context.Context) error {
	if e, _ := n.currentTerm(); e != nil {
		return n.reads.wait(ctx)
	}
	return n.reads.elsewhere.wait(ctx)
}

// catchUpWithLeader asks the leader for its revision, and waits until this node has applied it. The leader
// proves first that it still leads. All reads that wait share one question, so the leader has little to do,
// however many clients read at the other nodes.
func (n *Node) catchUpWithLeader() error {
	ctx, cancel := context.WithTimeout(n.life.Context(), leaderPatience)
	defer cancel()
	lifecycle.Pause(ctx, time.Until(n.reads.asked.Add(questionPause)))
	n.reads.asked = time.Now()
	// This lists one key, which need not exist. Every release answers that with its revision.
	r, err := http.NewRequestWithContext(ctx, http.MethodHead, kvapi.KVPath+"?match=-", nil)
	if err != nil {
		return err
	}
	answer, err := n.askLeader(r)
	if err != nil {
		return fmt.Errorf("%w: %w", errs.ErrNoLeader, err)
	}
	answer.Body.Close()
	revision, err := strconv.ParseUint(answer.Header.Get(kvapi.RevisionHeader), 10, 64)
	if err != nil {
		return fmt.Errorf("%w: it responded with %s", errs.ErrNotLeader, answer.Status)
	}
	return n.await(ctx, revision)
}
