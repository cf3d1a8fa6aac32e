package deploy

import (
	"cmp"
	"context"
	"fmt"
	"math"

	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/authorname"
	"github.com/watchcast/watchcast/nats"
)

// checkSize rejects a plan that could not be written, or not be rolled back.
func (d *deployment) checkSize(ctx context.Context, plan *planner.Plan) error {
	return cmp.Or(d.checkLargestValue(plan), d.CheckFits(ctx, plan.Batch()), d.checkRollbackFits(plan))
}

// checkLargestValue names the file with a value that would not fit in a request even by itself.
func (d *deployment) checkLargestValue(plan *planner.Plan) error {
	i, limit := plan.Largest(), d.MaxPayload()
	if i < 0 || len(plan.Changes[i].Value) <= limit {
		return nil
	}
	c := plan.Changes[i]
	return &nats.Error{Code: nats.CodeTooLarge, Description: fmt.Sprintf(
		"%s: the value of %s is %d bytes, more than the NATS server accepts; nothing was written; remove it from the tree, or raise the nodes' --max-payload",
		location(d.tree.files[c.Key], d.tree.entries[c.Key]), fanout.SubjectForm(c.Key), len(c.Value))}
}

// checkRollbackFits rejects a plan whose old values would not fit in one request.
func (d *deployment) checkRollbackFits(plan *planner.Plan) error {
	if len(d.flags.Rollout) == 0 || len(plan.Changes) == 0 {
		return nil
	}
	size, limit := request.PayloadSize(planner.RollbackOperations(planner.UndoSteps(plan.Changes, math.MaxInt64))), d.MaxPayload()-authorname.MaxMessageBytes
	if size <= limit {
		return nil
	}
	return &nats.Error{Code: nats.CodeTooLarge, Description: fmt.Sprintf(
		"a rollback would not fit in one revision (the old values take %d bytes; the limit is %d); nothing was written; change less at a time, or omit --rollout", size, limit)}
}
