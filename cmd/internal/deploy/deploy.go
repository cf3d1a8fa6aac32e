package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/rollout"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/deploykey"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
)

// deployment is one run of watchcast deploy.
type deployment struct {
	flags *deployFlags
	*planner.Planner
	tree   *tree
	notes  notes // in place of a tree
	stdout io.Writer

	client    *nats.Client
	held      *lock.Lock // nil in a dry run
	store     *recordStore
	records   records            // as this deploy found them
	consumers *rollout.Consumers // nil without --rollout

	// These describe the latest plan.
	nested    nesting
	conflicts []conflict // including the allowed ones
	adopted   keySet     // what others have changed since the last deploy, and the tree now agrees with
	reports   []rollout.Report
	effect    effect
	next      record // once the plan is written
	written   *planner.Plan
	sent      time.Time // not after its write
}

// run deploys the tree. Unless code is 0, it takes the place of the error's exit code.
func (d *deployment) run(ctx context.Context) (code int, err error) {
	if d.held, err = d.takeTurn(ctx); err != nil {
		return 0, err
	}
	defer d.endTurn()
	defer d.followReports(ctx)()
	if d.records, err = d.store.load(ctx); d.needsRecord(err) {
		return 0, fmt.Errorf("nothing was written: %s", connect.ErrorText(err))
	} else if err != nil {
		d.warn(ctx, err)
	} else {
		d.printMissingRecord()
		d.store.deleteUnused(ctx, d.held)
	}
	if err := d.write(ctx); err != nil {
		return 0, err
	}
	if d.consumers == nil {
		d.finish(ctx)
		return cli.OK, nil
	}
	return d.confirm(ctx)
}

// lockTTL is how long a deploy that was killed delays the next one.
const lockTTL = 15 * time.Second

// takeTurn waits for any other deploy of the team, for as long as that takes.
func (d *deployment) takeTurn(ctx context.Context) (*lock.Lock, error) {
	name := deploykey.Lock(d.Root)
	trying, cancel := context.WithTimeout(ctx, d.flags.Timeout)
	defer cancel()
	held, err := connect.AcquireLock(trying, d.client, name, lockTTL, true)
	if errors.Is(err, lock.ErrHeld) {
		d.Reporter.Printf("waiting for the lock %s, which is held by %s", fanout.SubjectForm(name), connect.LockHolder(ctx, d.client, name))
		held, err = connect.AcquireLock(ctx, d.client, name, lockTTL, false)
	} else if err != nil && trying.Err() != nil {
		err = fmt.Errorf("no node replied within %v; nothing was written", d.flags.Timeout)
	}
	if err != nil && ctx.Err() != nil {
		err = request.Partial(errors.New("interrupted; nothing was written"))
	}
	return held, err
}

func (d *deployment) endTurn() { connect.WaitAtMost(connect.ReleaseTimeout, d.held.Release) }

// followReports starts to load the reports, if there are any to wait for.
func (d *deployment) followReports(ctx context.Context) (stop func()) {
	stop = func() {}
	if len(d.flags.Rollout) > 0 {
		d.consumers, stop = d.flags.Follow(ctx, d.client, d.flags.Timeout, d.Reporter)
	}
	return stop
}

// needsRecord reports whether a failure to read or write the record stops the deploy. The record
// protects changes by hand, which --force overwrites anyway.
func (d *deployment) needsRecord(err error) bool {
	return err != nil && !(d.flags.Force && (errors.Is(err, nats.ErrRequestForbidden) || errors.Is(err, nats.ErrQuotaExceeded)))
}

// review adapts the plan of an import --delete to the records.
func (d *deployment) review(_ context.Context, plan *planner.Plan) error {
	d.records.deleteSealed(plan)
	d.nested = d.records.spareNested(plan, d.tree.entries)
	return nil
}

// write makes the keys equal the tree, prints the summary, and sets d.written and d.next.
func (d *deployment) write(ctx context.Context) error {
	defer d.Progress.End()
	plan, err := d.Plan(ctx)
	if err == nil {
		d.printSpared()
		err = d.prepare(ctx, plan)
	}
	if err != nil {
		return err
	}
	d.written, d.sent = plan, time.Now()
	written, err := d.Write(d.flags.WithMessage(ctx), plan, func(ctx context.Context) (*planner.Plan, error) {
		next, err := d.Replan(ctx)
		if err != nil {
			return nil, err
		}
		return next, d.prepare(ctx, next)
	})
	if err == nil && d.InParts {
		err = d.verifyParts(ctx)
	}
	switch {
	case err == nil:
		// Unlike an import, a deploy does not verify a write that had no guard. The lock excludes other
		// deploys, and a simultaneous change by hand must not prevent the wait and the rollback.
		plan.Settled = cmp.Or(plan.Settled, plan.WrittenAt)
		d.next = d.next.at(plan.Settled)
		d.printSummary()
	case written:
		d.printUndo(ctx, err)
	default: // or the next deploy could mistake somebody's change for this one's write
		d.warn(ctx, d.store.restore(context.WithoutCancel(ctx), d.held))
	}
	return err
}

// prepare applies the rules to a plan, and announces its write in the record.
func (d *deployment) prepare(ctx context.Context, plan *planner.Plan) (err error) {
	if err := cmp.Or(d.checkTree(plan), d.checkSize(ctx, plan)); err != nil {
		return err
	}
	if err := d.readPast(ctx, plan); err != nil {
		return err
	}
	if err := d.checkConflicts(); err != nil {
		return err
	}
	if d.consumers != nil {
		if d.reports, err = d.consumers.Prepare(ctx, changeOf(plan)); err != nil {
			return fmt.Errorf("nothing was written: %s", connect.ErrorText(err))
		}
		if err := cmp.Or(d.checkReports(plan)...); err != nil {
			return err
		}
	}
	d.next = d.records.afterDeploy(plan, d.tree.entries, d.consumers != nil)
	if known := d.records.own().Audiences; len(known) > 0 || d.consumers != nil {
		d.effect = d.effectOf(plan)
		d.next.Audiences = known.after(d.effect)
		d.next.Audiences.note(d.flags.Rollout, d.reports, d.effect)
	}
	announced := d.records.own()
	switch d.InParts = d.InParts && d.CheckOneRequest(plan.Batch()) != nil; {
	case len(plan.Changes) == 0:
		announced = d.next
	case d.InParts: // until all parts are written, the next deploy compares with the keys as they are now
		plan.GuardEachChange()
		announced.Revision, announced.Audiences = plan.Revision, d.next.Audiences
	default:
		announced.Writing = announce(plan.Changes[0].Operation, plan.Revision, d.flags.Message, d.next)
	}
	if err := d.store.save(ctx, d.held, announced); d.needsRecord(err) {
		return fmt.Errorf("nothing was written: %s", connect.ErrorText(err))
	}
	return nil
}

// checkTree applies the rules that need neither the history nor reports.
func (d *deployment) checkTree(plan *planner.Plan) error {
	return cmp.Or(d.unlessForced(checkEmptyFiles(d.tree, plan)), checkFiles(d.tree, plan, nil, d.Retype))
}

// checkReports returns the verdict of each rule that needs the reports.
func (d *deployment) checkReports(plan *planner.Plan) []error {
	var patterns []string
	for _, r := range d.reports {
		patterns = append(patterns, r.Patterns...)
	}
	slices.Sort(patterns)
	patterns = slices.Compact(patterns)
	var typo error
	if silent := d.records.own().Audiences.silent(d.flags.Rollout, d.reports); silent != "" && d.records.hasKeys {
		typo = fmt.Errorf("no consumer reports under %s, so nothing was written; check that prefix, or start the consumers with --report %[1]s", silent)
	}
	absent := slices.DeleteFunc(d.records.own().Audiences.patterns(d.flags.Rollout), func(pattern string) bool {
		_, isRead := slices.BinarySearch(patterns, pattern)
		return isRead
	})
	var renamed error
	if moved := emptiedPatterns(d.tree, movedKeys(plan), absent); len(moved) > 0 {
		renamed = &nats.Error{Code: nats.CodeBadRequest, Description: fmt.Sprintf("this would move every key of %s, whose consumers are not running and would return without them; nothing was written; "+
			"restore its file or section, or if they no longer read it, run this once: %s", someNames(moved), d.noteCommand("--retire", moved))}
	}
	return []error{typo, d.unlessForced(checkEmptiedPatterns(d.tree, plan, patterns)), d.unlessForced(renamed), checkFiles(d.tree, plan, patterns, d.Retype)}
}

// checkConflicts fails if there is a conflict that nobody has allowed.
func (d *deployment) checkConflicts() error {
	if standing := d.records.own().withoutAllowed(d.conflicts); len(standing) > 0 {
		return d.unlessForced(d.conflictError(standing))
	}
	return nil
}

func (d *deployment) unlessForced(err error) error {
	if d.flags.Force {
		return nil
	}
	return err
}

// verifyParts finds the revision at which the keys equaled the tree. The record must not take a
// change by hand between two parts for the deploy's own.
func (d *deployment) verifyParts(ctx context.Context) error {
	after, err := d.Replan(ctx)
	if err != nil {
		return request.Partial(fmt.Errorf("all changes were written, but the result could not be checked: %s; rerun the deploy", connect.ErrorText(err)))
	}
	var changed []string
	for _, c := range after.Changes {
		if c.TTL == 0 { // an entry with a TTL is written every time
			changed = append(changed, c.Key)
		}
	}
	if len(changed) > 0 {
		return &nats.Error{Code: nats.CodeConflict, Description: fmt.Sprintf(
			"all changes were written, but somebody has changed %s in the meantime; rerun the deploy", show.Keys(changed))}
	}
	d.written.Settled = after.Revision
	return nil
}

// finish records a tree that stays deployed, and prints the commands that may follow.
func (d *deployment) finish(ctx context.Context) {
	for _, prefix := range d.nested.taken {
		d.Reporter.Printf("took over %s, which had its own deploy, because the tree has entries there", fanout.SubjectForm(prefix))
	}
	d.warn(ctx, d.store.save(ctx, d.held, d.next, d.nested.taken...))
	d.printUndo(ctx, ctx.Err())
	planner.PrintPurgeHints(ctx, d.Request, d.Reporter, d.written.Changes...)
}
