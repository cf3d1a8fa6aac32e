package keys

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

// write applies d, and reports whether any of it may have taken effect. If it has to plan again, it
// updates d. If it succeeds without setting d.written, the result needs [planner.verify].
func (p *planner) write(ctx context.Context, d *Differences, replan func(context.Context) (*Differences, error)) (written bool, err error) {
	if p.inParts && len(d.Changes) > 0 {
		return d.writeInBatches(ctx, p.session.Client, p.progress)
	}
	outdated := func(err error) bool { return vanished(err) || rejected(err, nats.ErrConflict) && !p.missing }
	// With --if-rev, a new plan fails if it would overwrite a later change.
	sent, err := writeOneRevision(d, func(d *Differences) error { return p.sendGuarded(ctx, d) }, outdated,
		func(*Differences) (*Differences, error) { return replan(ctx) })
	*d = *sent
	if failure, ok := errors.AsType[planError](err); ok {
		return false, failure.error
	}
	switch {
	case err == nil:
		return true, nil
	case outdated(err):
		return false, &nats.Error{Code: nats.CodeConflict, Description: fmt.Sprintf(
			"keys kept changing (%s); nothing was written; %s", connect.ErrorText(err), p.advice.contended)}
	case rejected(err, nats.ErrConflict):
		return false, lateConflict(err, 0, len(d.Changes))
	case len(d.Changes) == 1 && rejected(err, nats.ErrTooLarge): // parts would not help
		return false, d.valueTooLarge(err)
	}
	return mayHaveWritten(0, err), p.advice.explain(ctx, err)
}

// sendGuarded sends d as one revision, on condition that the keys then equal the file. If the
// cluster, the user's rights or the size rule out that condition, it sends the changes alone.
func (p *planner) sendGuarded(ctx context.Context, d *Differences) error {
	c, changes := p.session.Client, d.Batch()
	if len(changes) == 0 {
		d.written = d.revision
		return nil
	}
	guard := p.guard(d, changes)
	revision, err := p.sendAsOne(ctx, c, slices.Concat(changes, guard))
	unsupported := func(reason error) bool { return rejected(err, reason) }
	if len(guard) > 0 && slices.ContainsFunc(guardRejections, unsupported) {
		d.writtenAt, err = p.sendAsOne(ctx, c, changes)
	} else if err == nil {
		d.revision, d.written, d.writtenAt = revision-1, revision, revision // an undo must keep what others have written since the plan
	}
	return err
}

// guardRejections are the errors that a guard may cause. A store that does not support a condition
// on a prefix calls it a bad request.
var guardRejections = []error{nats.ErrTooLarge, nats.ErrRequestForbidden, &nats.Error{Code: nats.CodeBadRequest}}

// guard returns the conditions under which the changes of d still make the keys equal the file. The
// changed keys need none, because they are overwritten.
func (p *planner) guard(d *Differences, changes []nats.Operation) []nats.Operation {
	switch {
	case p.missing:
		return nil
	case !p.deletes && (len(d.checks) == 0 || p.checkOneRequest(slices.Concat(changes, d.checks)) == nil):
		return d.checks
	}
	key, _ := fanout.ParseSubjectForm(strings.TrimSuffix(d.pattern, ">") + "x") // a dot at the end would not parse
	return []nats.Operation{{Kind: nats.OpUnchanged, Key: strings.TrimSuffix(key, "x"), IfRevision: new(d.revision)}}
}

// verify fails if the keys differ from the file after an import that had no guard, as when another
// import has run simultaneously.
func (p *planner) verify(ctx context.Context, d *Differences) error {
	after, err := p.compare(ctx)
	p.progress.end()
	if err != nil {
		return partialError{fmt.Errorf("all changes were written, but the result could not be checked: %w", cmp.Or(ctx.Err(), err))}
	}
	d.written = after.revision
	var keys []string
	for _, change := range after.Changes {
		if change.TTL == 0 && !p.missing { // a key with a TTL is written every time
			keys = append(keys, change.Key)
		}
	}
	if len(keys) == 0 {
		return nil
	}
	return &nats.Error{Code: nats.CodeConflict, Description: fmt.Sprintf(
		"all changes were written, but another client has changed %s in the meantime, so the keys differ from the file; review a new --dry-run", someKeys(keys))}
}

// writeInBatches applies d in as many revisions as it takes, and reports whether any of it may have
// taken effect.
func (d *Differences) writeInBatches(ctx context.Context, c *nats.Client, p *progress) (written bool, err error) {
	n, err := c.Import(ctx, d.operations(), func(n int) { p.show("%d of %d changes written", n, len(d.Changes)) }, nats.InParts())
	p.end()
	d.applied = n
	written = mayHaveWritten(n, err)
	switch {
	case err == nil:
		return written, nil
	case errors.Is(err, nats.ErrConflict):
		return written, lateConflict(err, n, len(d.Changes))
	case n == 0 && rejected(err, nats.ErrTooLarge):
		return written, d.valueTooLarge(err)
	}
	return written, partialFailure(ctx, n, fmt.Sprintf("of %s written", count(len(d.Changes), "change")), err)
}

// valueTooLarge names the key whose value the cluster has rejected.
func (d *Differences) valueTooLarge(err error) error {
	if rejection, coded := errors.AsType[*nats.Error](err); coded {
		key := fanout.SubjectForm(d.Changes[d.largest()].Key)
		rejection.Description = fmt.Sprintf("%s: %s; nothing was written", key, rejection.Description)
	}
	return err
}
