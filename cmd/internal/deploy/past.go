package deploy

import (
	"cmp"
	"context"
	"errors"

	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

// readPast sets d.conflicts and d.adopted, from the keys that may have been written or deleted since
// their last deploy.
func (d *deployment) readPast(ctx context.Context, plan *planner.Plan) error {
	var oldest uint64
	for _, r := range d.records.byPrefix {
		if r.Revision != 0 {
			oldest = min(cmp.Or(oldest, r.Revision), r.Revision)
		}
	}
	if oldest == 0 {
		return nil
	}
	deleted := make(map[string]uint64)
	err := request.WholeLookup(d.client, plan.Pattern).Since(ctx, oldest, func(c nats.Change) error {
		if c.Op == fanout.Delete {
			deleted[c.Key] = c.Revision
		}
		return nil
	})
	forgotten := isUnknowable(err) // the history may reach further back
	if err != nil && !forgotten {
		return err
	}
	d.adopted = d.records.adopted(plan, deleted)
	var suspects []planner.Change
	var deployed []uint64
	for _, c := range plan.Changes {
		prefix, last := d.records.lastDeployOf(c.Key, formOf(c))
		if prefix != "" && c.OldTTL == 0 && (max(c.OldRevision, deleted[c.Key]) > last.Revision || !c.Exists && forgotten) {
			suspects, deployed = append(suspects, c), append(deployed, last.Revision)
		}
	}
	read := make([]past, len(suspects))
	err = request.InParallel(len(suspects), func(i int) (err error) {
		read[i], err = readKey(ctx, d.client, suspects[i], deployed[i])
		return err
	})
	if err != nil {
		return err
	}
	pasts := make(map[string]past, len(suspects))
	for i, c := range suspects {
		if !c.Exists {
			read[i].deleted = deleted[c.Key]
		}
		pasts[c.Key] = read[i]
	}
	d.conflicts = findConflicts(plan, d.records, pasts)
	return nil
}

// readKey reads a key's value at the revision of its last deploy and, if that is not the stored one,
// its versions.
func readKey(ctx context.Context, client *nats.Client, c planner.Change, deployed uint64) (p past, _ error) {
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
