package deploy

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/nats"
)

// readPast sets d.conflicts and d.adopted, from the keys that may have been written or deleted since
// their last deploy.
func (d *deployment) readPast(ctx context.Context, plan *planner.Plan) error {
	deleted, forgotten, err := d.readDeletes(ctx, plan)
	if err == nil && (d.consumers != nil || len(d.records.own().Audiences) > 0) {
		err = d.readAdopted(ctx, plan, deleted)
	}
	if err != nil {
		return err
	}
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

// readDeletes returns the revisions of the deletes since the oldest record that the store can tell
// them for. forgotten is set if there is an older one, for which the history may reach further back.
func (d *deployment) readDeletes(ctx context.Context, plan *planner.Plan) (deleted map[string]uint64, forgotten bool, _ error) {
	var revisions []uint64
	for _, r := range d.records.byPrefix {
		if r.Revision != 0 {
			revisions = append(revisions, r.Revision)
		}
	}
	slices.Sort(revisions)
	deleted = make(map[string]uint64)
	for _, revision := range revisions {
		err := request.WholeLookup(d.client, plan.Pattern).Since(ctx, revision, func(c nats.Change) error {
			if c.Op == fanout.Delete {
				deleted[c.Key] = c.Revision
			}
			return nil
		})
		if !isUnknowable(err) {
			return deleted, forgotten, err
		}
		forgotten = true
	}
	return deleted, forgotten, nil
}

// maxCheckedDeletes limits the requests of readAdopted, because held keys are deleted all the time. A
// delete counts unless the history shows that no deploy had left its key.
const maxCheckedDeletes = 1024

// readAdopted sets d.adopted. No deploy has waited for the consumers of those keys.
func (d *deployment) readAdopted(ctx context.Context, plan *planner.Plan, deleted map[string]uint64) error {
	isForeign := func(key string, f form.Form, revision uint64) (since uint64, ok bool) {
		prefix, last := d.records.lastDeployOf(key, f)
		return last.Revision, prefix != "" && revision > last.Revision && !d.records.wrote(revision)
	}
	var adopted, gone keySet
	for stored := range plan.Stored() {
		if _, ok := isForeign(stored.Key, stored.Form, stored.Revision); ok {
			adopted = append(adopted, formedKey{stored.Key, stored.Form})
		}
	}
	var deployed []uint64
	for key, revision := range deleted {
		if since, ok := isForeign(key, form.Form{}, revision); ok && len(gone) < maxCheckedDeletes {
			gone, deployed = append(gone, formedKey{key: key}), append(deployed, since)
		} else if ok {
			adopted = append(adopted, formedKey{key: key})
		}
	}
	var mu sync.Mutex
	err := request.InParallel(len(gone), func(i int) error {
		_, err := d.client.GetAt(ctx, gone[i].key, deployed[i])
		if errors.Is(err, nats.ErrNotFound) {
			return nil
		}
		mu.Lock()
		defer mu.Unlock()
		adopted = append(adopted, gone[i])
		if isUnknowable(err) {
			return nil
		}
		return err
	})
	d.adopted = adopted.sorted()
	return err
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
