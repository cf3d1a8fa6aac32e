package deploy

import (
	"maps"
	"slices"

	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/deploykey"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/nats"
)

// records are those of a deploy's prefix, and of the prefixes above it and under it. They decide
// which deploy each key belongs to.
type records struct {
	root     string
	hasKeys  bool // under root; otherwise there is nothing to protect, and no record counts
	byPrefix map[string]record
}

func (all records) own() record { return all.byPrefix[all.root] }

// lastDeployOf returns the record of the longest prefix that contains a key, or "" if there is none.
// The prefix shop.web does not contain the file web.py.
func (all records) lastDeployOf(key string, f form.Form) (prefix string, last record) {
	for end := len(key) - 1; end > 0; end-- {
		if key[end] != '.' {
			continue
		}
		if r := all.byPrefix[key[:end]]; r.Revision != 0 && !keyfile.IsNeighborsFile(fanout.SubjectForm(key[:end])+".>", key, f) {
			return key[:end], r
		}
	}
	return "", record{}
}

// wrote reports whether a revision is known to be the write of a deploy or of its rollback.
func (all records) wrote(revision uint64) bool {
	for _, r := range all.byPrefix {
		if revision == r.Unconfirmed || slices.Contains(r.Interrupted, revision) || slices.Contains(r.RolledBack, revision) {
			return true
		}
	}
	return false
}

// deleteSealed makes a plan delete the sealed keys that came from an earlier tree. A host could have
// forged the record, but not the key's form.
func (all records) deleteSealed(plan *planner.Plan) {
	for _, stored := range plan.Sealed {
		_, last := all.lastDeployOf(stored.Key, stored.Form)
		i, kept := slices.BinarySearch(plan.KeptSealed, stored.Key)
		if kept && last.knowsSealed(stored.Key, stored.Value, stored.Revision) && stored.Place() != 0 {
			plan.KeptSealed = slices.Delete(plan.KeptSealed, i, i+1)
			plan.Change(stored, nats.Operation{Key: stored.Key, Delete: true})
		}
	}
	plan.Sort()
}

// nesting says what a plan does to the longer prefixes that have their own deploys.
type nesting struct {
	spared map[string]int // how many keys it leaves to each
	taken  []string       // those in which the tree has entries, sorted
}

// spareNested drops a plan's deletes under longer prefixes, unless the tree has entries there too.
func (all records) spareNested(plan *planner.Plan, wanted map[string]keyfile.Entry) nesting {
	spared, taken := make(map[string]int), make(map[string]bool)
	for key, e := range wanted {
		if owner, _ := all.lastDeployOf(key, e.Form); isUnder(owner, all.root) {
			taken[owner] = true
		}
	}
	isSpared := func(key string, f form.Form) bool {
		owner, _ := all.lastDeployOf(key, f)
		if !isUnder(owner, all.root) || taken[owner] {
			return false
		}
		spared[owner]++
		return true
	}
	plan.KeptSealed = slices.DeleteFunc(plan.KeptSealed, func(key string) bool { return isSpared(key, form.Form{}) })
	plan.Changes = slices.DeleteFunc(plan.Changes, func(c planner.Change) bool {
		_, isRecord := deploykey.PrefixOf(c.Key)
		return c.Delete && (isRecord || isSpared(c.Key, c.OldForm))
	})
	return nesting{spared, slices.Sorted(maps.Keys(taken))}
}

// hasDeploy reports whether any key under the prefix has a last deploy.
func (all records) hasDeploy() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(all.byPrefix)), func(r record) bool { return r.Revision != 0 })
}

// coversRoot reports whether every key under the prefix has one.
func (all records) coversRoot() bool {
	prefix, _ := all.lastDeployOf(all.root+".", form.Form{})
	return prefix != ""
}
