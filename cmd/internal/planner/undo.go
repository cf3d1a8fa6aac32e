package planner

import (
	"context"
	"errors"
	"slices"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/nats"
)

// PrintUndoOfPlan suggests the narrowest pattern that covers the changes, so that little else is
// reverted with them.
func (p *Planner) PrintUndoOfPlan(ctx context.Context, d *Plan, failure error) {
	var keys []string
	withTTL := make(map[string]bool) // a revert skips them
	for _, change := range d.Changes {
		withTTL[change.Key] = change.TTL != 0 || change.OldTTL != 0
	}
	for change := range d.operations() {
		if !withTTL[change.Key] {
			keys = append(keys, change.Key)
		}
	}
	if len(keys) == 0 {
		return
	}
	pattern := fanout.SubjectForm(keys[0])
	if len(keys) > 1 {
		pattern = request.CommonPattern(slices.Values(keys))
	}
	r := request.Bulk{PartsFlags: request.PartsFlags{InParts: p.InParts}, Request: *p.Request}
	r.PrintUndoIfKept(ctx, p.Session.Client, p.Reporter, pattern, keys[0], request.UndoPoint{Before: d.Revision, Only: d.WrittenAt}, failure)
}

// PrintPurgeHints names the keys that these changes have sealed, and whose history may hold clear text.
func PrintPurgeHints(ctx context.Context, r *request.Request, reporter *connect.Reporter, changes ...Change) {
	mayRead := true
	for _, change := range changes {
		switch {
		case change.Delete || !typed.HoldsSealed(change.Value) || typed.HoldsSealed(change.Old):
		case len(change.Old) > 0 && change.OldTTL == 0:
			r.PrintPurgeHint(reporter, change.Key)
		case mayRead: // the key may have had clear text before it was deleted, emptied or given a TTL
			reading, cancel := context.WithTimeout(ctx, r.AdviceTimeout())
			versions, err := r.Session.Client.History(reading, change.Key)
			cancel()
			mayRead = err == nil || errors.Is(err, nats.ErrNotFound) || errors.Is(err, nats.ErrGone) // or each further key would wait too
			if slices.ContainsFunc(versions, func(v nats.Version) bool { return len(v.Value) > 0 && !typed.HoldsSealed(v.Value) }) {
				r.PrintPurgeHint(reporter, change.Key)
			}
		}
	}
}

// UndoSteps returns the steps that undo changes which were written at a revision.
func UndoSteps(changes []Change, revision uint64) []nats.Reversion {
	steps := make([]nats.Reversion, len(changes))
	for i, c := range changes {
		steps[i] = nats.Reversion{Key: c.Key, Target: nats.Entry{Value: c.Old, Revision: c.OldRevision, TTL: c.OldTTL, Form: c.OldForm}}
		if !c.Delete {
			steps[i].Current = nats.Entry{Value: c.Value, Revision: revision, TTL: c.TTL, Form: c.NewForm()}
		}
	}
	return steps
}

// RollbackOperations also restores TTLs, which a revert from the history cannot.
func RollbackOperations(steps []nats.Reversion) []nats.Operation {
	operations := RevertOperations(steps)
	for i, step := range steps {
		operations[i].TTL = step.Target.TTL
	}
	return operations
}

// RevertOperations returns the conditional writes of a revert.
func RevertOperations(plan []nats.Reversion) []nats.Operation {
	return nats.Internal(private.Key{}).RevertOperations(plan)
}

// UnsealedBy returns the keys whose sealed values a plan replaces with clear text.
func UnsealedBy(plan []nats.Reversion) (keys []string) {
	for _, r := range plan {
		if r.Target.Revision != 0 && typed.Unseals(r.Current.Value, r.Target.Value) {
			keys = append(keys, r.Key)
		}
	}
	return keys
}
