package deploy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/rollout"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

// confirm waits for the consumers, and rolls the deploy back if that would help them.
func (d *deployment) confirm(ctx context.Context) (code int, _ error) {
	revision := d.written.WrittenAt
	if revision != 0 {
		d.warn(ctx, d.store.save(ctx, d.held, d.next))
		d.Reporter.Printf("wrote revision %d; waiting for the consumers", revision)
	}
	result, v, err := d.await(ctx)
	switch {
	case ctx.Err() != nil:
		d.printUndo(ctx, ctx.Err())
		return 0, request.Partial(errors.New("interrupted; the tree is deployed, but its consumers have not confirmed it"))
	case err != nil:
		d.Reporter.Printf("%s", connect.ErrorText(err))
	case result.Awaited > 0:
		d.printResult(result.Text)
	}
	if revision != 0 && (result.Code == cli.Failing || result.Code == cli.Behind) {
		if err := d.rollBack(ctx); err != nil {
			return cli.NoRollback, request.Partial(err)
		}
		d.printEarlierUndos(d.records.own().Interrupted)
		return result.Code, nil
	}
	silent := d.next.Audiences.silent(d.flags.Rollout, d.reports)
	if v.next != nil {
		d.next = d.next.afterWait(d.flags.Rollout, v.next, revision, d.effect)
	}
	if result.Code == cli.OK && len(v.gone) == 0 && silent == "" {
		if err := d.checkNotOvertaken(ctx); err != nil {
			d.finish(ctx)
			return cli.Unconfirmed, err
		}
		if result.Awaited == 0 && revision == 0 {
			d.Reporter.Printf("no reporting consumer reads a key under %s", fanout.SubjectForm(d.Root))
		} else if result.Awaited == 0 {
			d.Reporter.Printf("no reporting consumer reads a changed key")
		}
		d.finish(ctx)
		return cli.OK, nil
	}
	d.printMissingConsumers(v, silent)
	d.finish(ctx)
	d.printEarlierUndos(remember(d.next.Interrupted, d.next.Unconfirmed))
	if revision == 0 {
		return cli.Unconfirmed, errors.New("the tree was already deployed, but its consumers have not confirmed it")
	}
	return cli.Unconfirmed, errors.New("the tree is deployed, but not confirmed; a rollback would not help these consumers")
}

// await first waits for the consumers that a rollback would help, and then for all that the second
// rule names. The verdict is zero if it did not get that far.
func (d *deployment) await(ctx context.Context) (_ rollout.Result, v verdict, _ error) {
	began := time.Now()
	result, err := d.consumers.Await(ctx, changeOf(d.written), began)
	if err != nil || result.Code != cli.OK {
		return result, v, err
	}
	effect, known := d.effect, d.next.Audiences
	result, err = d.consumers.AwaitOthers(ctx, began, known.isNews, func(reports []rollout.Report, expectMet bool) (map[string]bool, bool) {
		known.note(d.flags.Rollout, reports, effect)
		v = known.judge(d.flags.Rollout, reports, effect, expectMet)
		return v.awaited, len(v.deserted) > 0
	})
	v.next.passOver(d.flags.Rollout, d.reports)
	return result, v, err
}

// checkNotOvertaken fails unless the keys that the deploy has written still have its values, because a
// consumer that skips to later ones counts as current. It lists them, since a busy store soon forgets
// what has changed.
func (d *deployment) checkNotOvertaken(ctx context.Context) error {
	if d.written.WrittenAt == 0 {
		return nil
	}
	stored := make(map[string]keyValue)
	_, _, err := request.WholeLookup(d.client, d.written.Pattern).List(ctx, func(c nats.Change) error {
		stored[c.Key] = keyValue{true, string(c.Value)}
		return nil
	})
	if err != nil {
		return fmt.Errorf("the tree was written, but could not be read back: %s; rerun the deploy", connect.ErrorText(err))
	}
	var keys []string
	for _, c := range d.written.Changes {
		now := stored[c.Key]
		if expired := c.TTL != 0 && !now.exists && time.Since(d.sent) >= c.TTL; !expired && now != (keyValue{!c.Delete, string(c.Value)}) {
			keys = append(keys, c.Key)
		}
	}
	if len(keys) > 0 {
		return fmt.Errorf("somebody has changed %s during the wait, so the consumers may never have had the tree; rerun the deploy", show.Keys(keys))
	}
	return nil
}

func changeOf(plan *planner.Plan) rollout.Change {
	change := rollout.Change{Keys: make(map[string]uint64, len(plan.Changes)), Incidental: make(map[string]bool)}
	for _, c := range plan.Changes {
		change.Keys[c.Key], change.Incidental[c.Key] = plan.WrittenAt, c.OnlyAddsRank()
	}
	return change
}

func (d *deployment) effectOf(plan *planner.Plan) effect {
	changed := changedKeys(plan, func(c planner.Change) bool { return !c.OnlyAddsRank() })
	return effect{root: d.Root, tree: treeKeys(d.tree), changed: slices.Concat(changed, d.adopted).sorted(), isRerun: len(changed) == 0, interrupted: len(d.records.own().Interrupted) > 0}
}
