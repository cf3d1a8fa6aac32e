package deploy

import (
	"bytes"
	"slices"

	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/nats"
)

// conflict is somebody else's write, which a plan would overwrite.
type conflict struct {
	planner.Write
	key     string
	owner   string // the longer prefix whose deploy has written the key, or ""
	isExtra bool   // the plan deletes the key, which no deploy is known to have written
}

// keyValue is a key's value at some time. The zero value means that the key does not exist.
type keyValue struct {
	exists bool
	bytes  string
}

func valueOf(v nats.Version) keyValue { return keyValue{v.Kind == nats.VersionPut, string(v.Value)} }

// past is what the store remembers about a key.
type past struct {
	deployed *keyValue      // what its last deploy left there; nil if the history cannot tell
	versions []nats.Version // newest first
	deleted  uint64         // the revision of its deletion, if that is its last change
}

// findConflicts is the first rule: a key conflicts if the plan would change it, and its stored value
// is not what the last deploy left there. pasts may omit the keys that nobody has written since.
func findConflicts(plan *planner.Plan, all records, pasts map[string]past) (found []conflict) {
	for _, c := range plan.Changes {
		prefix, last := all.lastDeployOf(c.Key, formOf(c))
		if prefix == "" || c.Exists && !c.Delete && bytes.Equal(c.Old, c.Value) { // only the form changes
			continue
		}
		p, next := pasts[c.Key], conflict{key: c.Key}
		switch {
		case c.Delete && isUnder(prefix, all.root):
			next.Revision, next.owner = c.OldRevision, prefix
		case c.OldTTL != 0: // it has no history, and a deploy writes such an entry every time
			if c.OldRevision != last.Revision && !all.wrote(c.OldRevision) {
				next.Revision = c.OldRevision
			}
		case typed.HoldsSealed(c.Old) && c.OldRevision <= last.Revision: // the last deploy may have passed over it
			if !last.knowsSealed(c.Key, c.Old, c.OldRevision) {
				next.Revision = c.OldRevision
			}
		default:
			next.Write = p.foreignWrite(c, func(revision uint64) bool { return revision > last.Revision && !all.wrote(revision) })
			next.isExtra = c.Delete && (p.deployed == nil || !p.deployed.exists) && c.OldForm.Place() == 0
		}
		if revision := max(c.OldRevision, p.deleted); next.Revision == 0 && (revision == 0 || all.wrote(revision)) {
			next.Revision = all.own().Restored[fanout.SubjectForm(c.Key)]
		}
		if next.Revision != 0 {
			found = append(found, next)
		}
	}
	return found
}

// foreignWrite returns the write that made a key differ from its last deploy, or the zero value if
// that was no foreign one. Where the history cannot tell, the key's last write decides.
func (p past) foreignWrite(c planner.Change, isForeign func(revision uint64) bool) (none planner.Write) {
	stored := keyValue{c.Exists, string(c.Old)}
	if p.deployed != nil && *p.deployed == stored {
		return none
	}
	last := planner.Write{Revision: max(c.OldRevision, p.deleted)}
	for i, v := range p.versions {
		if v.Kind == nats.VersionTTL {
			break
		}
		onlyForm := i+1 < len(p.versions) && v.Kind == nats.VersionPut && valueOf(v) == valueOf(p.versions[i+1])
		// A rollback can have restored a foreign value.
		if !onlyForm && valueOf(v) == stored && (p.deployed == nil || isForeign(v.Revision)) {
			last = planner.Write{Revision: v.Revision, Author: v.Author.Name, Message: v.Author.Message}
			break
		}
	}
	if !isForeign(last.Revision) {
		return none
	}
	return last
}

// withoutAllowed returns the conflicts that no note in the record allows a deploy to overwrite.
func (r record) withoutAllowed(conflicts []conflict) []conflict {
	conflicts = slices.Clone(conflicts)
	for pattern, revision := range r.Overwrite {
		if filter, err := fanout.PatternFilter(pattern); err == nil {
			conflicts = slices.DeleteFunc(conflicts, func(c conflict) bool { return c.Revision <= revision && filter.Match(c.key) })
		}
	}
	return conflicts
}
