package deploy

import (
	"context"
	"errors"
	"math"
	"slices"

	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

// readConflicts applies [findConflicts] to the history of the keys that may have been written or
// deleted since their last deploy.
func (d *deployment) readConflicts(ctx context.Context, plan *planner.Plan) ([]conflict, error) {
	deployed, oldest := make(map[string]uint64), uint64(math.MaxUint64) // of the keys that the plan creates
	for _, c := range plan.Changes {
		if prefix, last := d.records.lastDeployOf(c.Key, formOf(c)); prefix != "" {
			deployed[c.Key] = last.Revision
			if !c.Exists {
				oldest = min(oldest, last.Revision)
			}
		}
	}
	deleted, forgotten := make(map[string]uint64), false
	if oldest != math.MaxUint64 {
		err := request.WholeLookup(d.client, plan.Pattern).Since(ctx, oldest, func(c nats.Change) error {
			if c.Op == fanout.Delete {
				deleted[c.Key] = c.Revision
			}
			return nil
		})
		if forgotten = isUnknowable(err); err != nil && !forgotten { // the history may reach further back
			return nil, err
		}
	}
	suspects := slices.DeleteFunc(slices.Clone(plan.Changes), func(c planner.Change) bool {
		revision, recorded := deployed[c.Key]
		return !recorded || c.OldTTL != 0 || max(c.OldRevision, deleted[c.Key]) <= revision && (c.Exists || !forgotten)
	})
	read := make([]past, len(suspects))
	err := request.InParallel(len(suspects), func(i int) (err error) {
		read[i], err = readPast(ctx, d.client, suspects[i], deployed[suspects[i].Key])
		return err
	})
	if err != nil {
		return nil, err
	}
	pasts := make(map[string]past, len(suspects))
	for i, c := range suspects {
		if !c.Exists {
			read[i].deleted = deleted[c.Key]
		}
		pasts[c.Key] = read[i]
	}
	return findConflicts(plan, d.records, pasts), nil
}

// readPast reads a key's value at the revision of its last deploy and, if that is not the stored one,
// its versions.
func readPast(ctx context.Context, client *nats.Client, c planner.Change, deployed uint64) (p past, _ error) {
	switch e, err := client.GetAt(ctx, c.Key, deployed); {
	case err == nil, errors.Is(err, nats.ErrNotFound):
		p.deployed = &keyValue{err == nil, string(e.Value)}
		if *p.deployed == (keyValue{c.Exists, string(c.Old)}) {
			return p, nil
		}
	case !isUnknowable(err):
		return p, err
	}
	versions, err := client.History(ctx, c.Key)
	if err != nil && !isUnknowable(err) {
		return p, err
	}
	p.versions = versions
	return p, nil
}

// isUnknowable reports whether a question about the past has failed in a way that a retry would not
// change.
func isUnknowable(err error) bool {
	return errors.Is(err, nats.ErrGone) || errors.Is(err, nats.ErrNotFound) || errors.Is(err, nats.ErrRequestForbidden) ||
		errors.Is(err, nats.ErrTooLarge) || errors.Is(err, &nats.Error{Code: nats.CodeBadRequest})
}
