package planner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

// Write applies d, and reports whether any of it may have taken effect. If it has to plan again, it
// updates d. If it succeeds without setting d.written, the result needs [Planner.Verify].
func (p *Planner) Write(ctx context.Context, d *Plan, replan func(context.Context) (*Plan, error)) (written bool, err error) {
	if p.InParts && len(d.Changes) > 0 {
		return d.writeInBatches(ctx, p.Session.Client, p.Progress)
	}
	outdated := func(err error) bool {
		return request.Vanished(err) || request.Rejected(err, nats.ErrConflict) && !p.Missing
	}
	// With --if-rev, a new plan fails if it would overwrite a later change.
	sent, err := request.WriteOneRevision(d, func(d *Plan) error { return p.sendGuarded(ctx, d) }, outdated,
		func(*Plan) (*Plan, error) { return replan(ctx) })
	*d = *sent
	if failure, ok := errors.AsType[request.PlanError](err); ok {
		return false, failure.Err
	}
	switch {
	case err == nil:
		return true, nil
	case outdated(err):
		return false, &nats.Error{Code: nats.CodeConflict, Description: fmt.Sprintf(
			"keys kept changing (%s); nothing was written; %s", connect.ErrorText(err), p.Advice.Contended)}
	case request.Rejected(err, nats.ErrConflict):
		return false, lateConflict(err, 0, len(d.Changes))
	case len(d.Changes) == 1 && request.Rejected(err, nats.ErrTooLarge): // parts would not help
		return false, d.valueTooLarge(err)
	}
	return request.MayHaveWritten(0, err), p.Advice.Explain(ctx, err)
}

// sendGuarded sends d as one revision, on condition that the keys then equal the file. If the
// cluster, the user's rights or the size rule out that condition, it sends the changes without it.
func (p *Planner) sendGuarded(ctx context.Context, d *Plan) error {
	c, changes := p.Session.Client, d.Batch()
	if len(changes) == 0 {
		d.Settled = d.Revision
		return nil
	}
	guard := p.guard(d, changes)
	revision, err := p.SendAsOne(ctx, c, slices.Concat(changes, guard))
	unsupported := func(reason error) bool { return request.Rejected(err, reason) }
	if len(guard) > 0 && slices.ContainsFunc(guardRejections, unsupported) {
		if each := (Plan{Changes: slices.Clone(d.Changes)}); p.Deletes && p.CheckOneRequest(each.GuardEachChange().Batch()) == nil {
			changes = each.Batch()
		}
		d.WrittenAt, err = p.SendAsOne(ctx, c, changes)
	} else if err == nil {
		d.Revision, d.Settled, d.WrittenAt = revision-1, revision, revision // an undo must keep what others have written since the plan
	}
	return err
}

// GuardEachChange makes each change conditional on its own key, and returns d.
func (d *Plan) GuardEachChange() *Plan {
	for i := range d.Changes {
		d.Changes[i].IfRevision = new(d.Changes[i].OldRevision)
	}
	return d
}

// guardRejections are the errors that a guard may cause. A store that does not support a condition
// on a prefix calls it a bad request.
var guardRejections = []error{nats.ErrTooLarge, nats.ErrRequestForbidden, &nats.Error{Code: nats.CodeBadRequest}}

// guard returns the conditions under which the changes of d still make the keys equal the file. The
// changed keys need none, because they are overwritten.
func (p *Planner) guard(d *Plan, changes []nats.Operation) []nats.Operation {
	switch {
	case p.Missing:
		return nil
	case !p.Deletes && (len(d.checks) == 0 || p.CheckOneRequest(slices.Concat(changes, d.checks)) == nil):
		return d.checks
	}
	key, _ := fanout.ParseSubjectForm(strings.TrimSuffix(d.Pattern, ">") + "x") // a dot at the end would not parse
	return []nats.Operation{{Kind: nats.OpUnchanged, Key: strings.TrimSuffix(key, "x"), IfRevision: new(d.Revision)}}
}

// Verify fails if the keys differ from the file after an import that had no guard, as when another
// import has run simultaneously.
func (p *Planner) Verify(ctx context.Context, d *Plan) error {
	after, err := p.compare(ctx)
	p.Progress.End()
	if err != nil {
		return request.Partial(fmt.Errorf("all changes were written, but the result could not be checked: %w", cmp.Or(ctx.Err(), err)))
	}
	d.Settled = after.Revision
	var keys []string
	for _, change := range after.Changes {
		if change.TTL == 0 && !p.Missing { // a key with a TTL is written every time
			keys = append(keys, change.Key)
		}
	}
	if len(keys) == 0 {
		return nil
	}
	return &nats.Error{Code: nats.CodeConflict, Description: fmt.Sprintf(
		"all changes were written, but another client has changed %s in the meantime, so the keys differ from the file; review a new --dry-run", show.Keys(keys))}
}

// writeInBatches applies d in as many revisions as it takes, and reports whether any of it may have
// taken effect.
func (d *Plan) writeInBatches(ctx context.Context, c *nats.Client, p *show.Progress) (written bool, err error) {
	n, err := c.Import(ctx, d.operations(), func(n int) { p.Show("%d of %d changes written", n, len(d.Changes)) }, nats.InParts())
	p.End()
	d.applied = n
	written = request.MayHaveWritten(n, err)
	switch {
	case err == nil:
		return written, nil
	case errors.Is(err, nats.ErrConflict):
		return written, lateConflict(err, n, len(d.Changes))
	case n == 0 && request.Rejected(err, nats.ErrTooLarge):
		return written, d.valueTooLarge(err)
	}
	return written, request.PartialFailure(ctx, n, fmt.Sprintf("of %s written", show.Count(len(d.Changes), "change")), err)
}

// valueTooLarge names the key whose value the cluster has rejected.
func (d *Plan) valueTooLarge(err error) error {
	if rejection, coded := errors.AsType[*nats.Error](err); coded {
		key := fanout.SubjectForm(d.Changes[d.Largest()].Key)
		rejection.Description = fmt.Sprintf("%s: %s; nothing was written", key, rejection.Description)
	}
	return err
}
