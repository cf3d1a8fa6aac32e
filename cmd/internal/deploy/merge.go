package deploy

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

// keyValue is a key's value at some time. The zero value means that the key does not exist.
type keyValue struct {
	exists bool
	bytes  string
}

func valueOf(v nats.Version) keyValue { return keyValue{v.Kind == nats.VersionPut, string(v.Value)} }

// hotfixFinder compares three values of each key that a plan changes: the last deploy's, which it
// reads from the history, the stored one, and the tree's.
type hotfixFinder struct {
	client  *nats.Client
	last    deployRecord
	wanted  map[string]keyfile.Entry
	pattern string
}

// find returns the hotfixes that a plan would undo, in key order.
func (f hotfixFinder) find(ctx context.Context, changes []planner.Change) ([]planner.Hotfix, error) {
	suspects, err := f.suspects(ctx, changes)
	if err != nil {
		return nil, err
	}
	found := make([]planner.Hotfix, len(suspects))
	err = request.InParallel(len(suspects), func(i int) (err error) {
		found[i], err = f.examine(ctx, suspects[i])
		return err
	})
	if err != nil {
		return nil, err
	}
	found = slices.DeleteFunc(found, func(h planner.Hotfix) bool { return h.Revision == 0 })
	isFixed := make(map[uint64]bool) // by revision
	for _, h := range found {
		if h.Superseded {
			isFixed[h.Revision] = true
		}
	}
	for i, h := range found {
		if h.Superseded || !h.Restores {
			continue
		}
		if _, known := isFixed[h.Revision]; !known {
			if isFixed[h.Revision], err = f.treeChangesKeyOf(ctx, h.Revision); err != nil {
				return nil, err
			}
		}
		found[i].Superseded = isFixed[h.Revision]
	}
	return found, nil
}

// suspects returns the changes to values that may have been written or deleted since the last deploy.
// The oldRevision of a deleted key is that of its deletion, if the store remembers it.
func (f hotfixFinder) suspects(ctx context.Context, changes []planner.Change) (suspects []planner.Change, err error) {
	deleted := make(map[string]uint64)
	if slices.ContainsFunc(changes, func(c planner.Change) bool { return !c.Exists }) {
		err = request.WholeLookup(f.client, f.pattern).Since(ctx, f.last.Revision, func(c nats.Change) error {
			if c.Op == fanout.Delete {
				deleted[c.Key] = c.Revision
			}
			return nil
		})
	}
	forgotten := isUnknowable(err) // the history may reach further back
	if err != nil && !forgotten {
		return nil, err
	}
	for _, c := range changes {
		if !c.Exists {
			c.OldRevision = deleted[c.Key]
		}
		onlyForm := c.Exists && !c.Delete && bytes.Equal(c.Old, c.Value)
		if c.OldTTL == 0 && !onlyForm && (c.OldRevision > f.last.Revision || !c.Exists && forgotten) {
			suspects = append(suspects, c)
		}
	}
	return suspects, nil
}

func (f hotfixFinder) isForeign(revision uint64) bool {
	return revision > f.last.Revision && !slices.Contains(f.last.RolledBack, revision)
}

// examine returns the hotfix that a change would undo, or one without a revision.
func (f hotfixFinder) examine(ctx context.Context, c planner.Change) (none planner.Hotfix, _ error) {
	deployed, known, err := f.deployedValue(ctx, c.Key)
	stored := keyValue{c.Exists, string(c.Old)}
	if err != nil || known && deployed == stored {
		return none, err
	}
	versions, err := f.client.History(ctx, c.Key) // newest first
	if err != nil && !isUnknowable(err) {
		return none, err
	}
	h := planner.Hotfix{Key: c.Key, Revision: c.OldRevision, Superseded: known && deployed != f.treeValue(c.Key)}
	for i, v := range versions {
		onlyForm := i+1 < len(versions) && v.Kind == nats.VersionPut && valueOf(v) == valueOf(versions[i+1])
		if !onlyForm && (!known || f.isForeign(v.Revision)) {
			if v.Kind == nats.VersionTTL {
				return none, nil
			}
			h.Revision, h.Author, h.Message = v.Revision, v.Author.Name, v.Author.Message
			break
		}
	}
	if !f.isForeign(h.Revision) {
		return none, nil
	}
	for i, v := range versions {
		if v.Revision > f.last.Revision {
			continue
		}
		// Any deletion returns a key to the time before the first deploy, so that does not count.
		wasCreated := i == len(versions)-1 && v.Revision > f.last.Initial
		h.Restores = h.Restores || valueOf(v) == stored || wasCreated && !stored.exists
	}
	h.Restores = h.Restores && known
	return h, nil
}

// deployedValue returns what the last deploy left in a key, if the history can tell.
func (f hotfixFinder) deployedValue(ctx context.Context, key string) (_ keyValue, known bool, _ error) {
	switch e, err := f.client.GetAt(ctx, key, f.last.Revision); {
	case err == nil, errors.Is(err, nats.ErrNotFound):
		return keyValue{err == nil, string(e.Value)}, true, nil
	case isUnknowable(err):
		return keyValue{}, false, nil
	default:
		return keyValue{}, false, err
	}
}

func (f hotfixFinder) treeValue(key string) keyValue {
	e, exists := f.wanted[key]
	return keyValue{exists, string(e.Value)}
}

// treeChangesKeyOf reports whether the tree has changed any key of a revision since the last deploy.
// The plan lacks such a key if the tree now agrees with the revision.
func (f hotfixFinder) treeChangesKeyOf(ctx context.Context, revision uint64) (bool, error) {
	keys, _, err := keysOfRevision(ctx, f.client, f.pattern, revision)
	if err != nil {
		return false, err
	}
	changed := make([]bool, len(keys))
	err = request.InParallel(len(keys), func(i int) error {
		deployed, known, err := f.deployedValue(ctx, keys[i])
		changed[i] = known && deployed != f.treeValue(keys[i])
		return err
	})
	return slices.Contains(changed, true), err
}

// keysOfRevision returns the keys that match pattern and that a revision changed, if the history can
// tell.
func keysOfRevision(ctx context.Context, c *nats.Client, pattern string, revision uint64) (keys []string, known bool, _ error) {
	page, err := c.Timeline(ctx, pattern, nats.TimelineQuery{Limit: 1, Before: revision + 1})
	if isUnknowable(err) {
		return nil, false, nil
	}
	if err != nil || len(page.Revisions) == 0 || page.Revisions[0].Revision != revision {
		return nil, false, err
	}
	for _, change := range page.Revisions[0].Changes {
		key, _ := fanout.ParseSubjectForm(change.Key) // the node has encoded it
		keys = append(keys, key)
	}
	return keys, revision > page.Floor, nil
}
