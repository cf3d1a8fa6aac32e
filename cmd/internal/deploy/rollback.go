package deploy

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

// rollback is the undo of a deploy. It comes from the deploy's plan, so it needs no history.
type rollback struct {
	steps    []nats.Reversion
	kept     []string          // keys that somebody has changed since
	needed   map[string]uint64 // for each of those, the revision that its consumers must reach
	planned  uint64            // revision of the plan
	revision uint64            // of the write
}

// rollBack undoes the deploy's revision, and waits for the consumers. An error means that either has
// failed.
func (d *deployment) rollBack(ctx context.Context) error {
	deployed := d.written.WrittenAt
	d.Reporter.Printf("rolling back revision %d", deployed)
	r, err := d.writeRollback(ctx)
	if errors.Is(err, errOvertaken) {
		return fmt.Errorf("revision %d was not rolled back: %w", deployed, err)
	}
	if err != nil {
		d.printUndo(ctx, err)
		if errors.Is(err, nats.ErrUnknownOutcome) {
			return fmt.Errorf("no node confirmed the rollback, so revision %d may still be deployed", deployed)
		}
		return fmt.Errorf("the rollback failed, so revision %d is still deployed: %s", deployed, connect.ErrorText(err))
	}
	d.warn(ctx, d.store.save(ctx, d.held, d.records.own().afterRollback(d.next, r.steps, d.reports, d.conflicts).at(r.revision)))
	if len(r.kept) > 0 {
		d.Reporter.Printf("keeping %s, which somebody has changed since", show.Keys(r.kept))
	}
	if keys := planner.UnsealedBy(r.steps); len(keys) > 0 {
		d.Reporter.Printf("restored the clear text of %s, which this deploy had sealed", show.Keys(keys))
	}
	change := changeOf(d.written)
	for key := range change.Keys {
		change.Keys[key] = r.revision
	}
	for key, revision := range r.needed {
		change.Keys[key] = revision
	}
	result, others, err := d.consumers.AwaitRollback(ctx, change)
	if err != nil {
		return fmt.Errorf("the keys are rolled back, but the consumers have not confirmed that: %s", connect.ErrorText(err))
	}
	if result.Awaited > 0 {
		d.printResult(result.Text)
	}
	if others != "" {
		d.Reporter.Printf("not waiting for the consumers that were not current before the deploy, or have not reported on it")
		d.printResult(others)
	}
	if result.Code != cli.OK {
		return errors.New("the keys are rolled back, but not all consumers have confirmed that")
	}
	d.Reporter.Printf("the deploy failed, and was rolled back")
	return nil
}

func (d *deployment) writeRollback(ctx context.Context) (*rollback, error) {
	if err := d.regainTurn(ctx); err != nil {
		return nil, err
	}
	deployed := d.written.WrittenAt
	r, err := d.planRollback(ctx)
	if err != nil {
		return nil, err
	}
	write := func(r *rollback) (err error) {
		if len(r.steps) == 0 {
			return nil
		}
		marked := d.next
		operations, message := planner.RollbackOperations(r.steps), fmt.Sprintf("rollback of revision %d", deployed)
		marked.Writing = announce(operations[0], r.planned, message, d.records.own().afterRollback(d.next, r.steps, d.reports, d.conflicts))
		if err := d.store.save(ctx, d.held, marked); errors.Is(err, errLockLost) { // no other failure may keep a bad tree deployed
			return err
		}
		r.revision, err = d.SendAsOne(nats.WithMessage(ctx, message), d.client, operations)
		return err
	}
	outdated := func(err error) bool { return request.Vanished(err) || request.Rejected(err, nats.ErrConflict) }
	return request.WriteOneRevision(r, write, outdated, func(*rollback) (*rollback, error) { return d.planRollback(ctx) })
}

var errOvertaken = errors.New("this deploy lost its lock, and another one has run since, whose tree a rollback would partly undo")

// regainTurn takes the lock again if it was lost, and fails if another deploy may have run in the
// meantime.
func (d *deployment) regainTurn(ctx context.Context) error {
	if _, err := d.client.Get(ctx, d.held.Key()); !errors.Is(err, nats.ErrNotFound) && d.held.Context().Err() == nil {
		return nil
	}
	if d.store.written == 0 {
		return errLockLost
	}
	d.Reporter.Printf("%v; taking it again", errLockLost)
	d.held.Release()
	checkRecord := func() error {
		_, err := d.store.load(ctx)
		if err == nil && (d.store.stored == nil || d.store.newest != d.store.written) {
			return errOvertaken
		}
		return err
	}
	if err := checkRecord(); errors.Is(err, errOvertaken) { // without waiting for that deploy
		return err
	}
	held, err := d.takeTurn(ctx)
	if err != nil {
		return errLockLost
	}
	d.held = held
	return checkRecord()
}

// planRollback returns the steps for the keys that are still as the deploy left them.
func (d *deployment) planRollback(ctx context.Context) (*rollback, error) {
	stored := make(map[string]nats.Entry)
	planned, _, err := request.WholeLookup(d.client, fanout.SubjectForm(d.Root)+".>").List(ctx, func(c nats.Change) error {
		stored[c.Key] = nats.Entry{Value: c.Value, Revision: c.Revision, TTL: c.TTL, Form: c.Form}
		return nil
	})
	if err != nil {
		return nil, err
	}
	r, deployed := &rollback{planned: planned, needed: make(map[string]uint64)}, d.written.WrittenAt
	for _, step := range planner.UndoSteps(d.written.Changes, deployed) {
		left, now := step.Current, stored[step.Key]
		repeated := left.Revision != 0 && now.Revision != 0 && // a put of the same value is no change
			bytes.Equal(now.Value, left.Value) && now.Form == left.Form && (now.TTL == 0) == (left.TTL == 0)
		if now.Revision == left.Revision || repeated {
			step.Current = now
			r.steps = append(r.steps, step)
		} else {
			r.kept = append(r.kept, step.Key)
			r.needed[step.Key] = max(now.Revision, deployed+1) // a list does not show the revision of a delete
		}
	}
	return r, nil
}
