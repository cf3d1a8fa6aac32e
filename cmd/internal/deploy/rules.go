package deploy

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/deploykey"
	"github.com/watchcast/watchcast/nats"
)

// findings are what a plan means for the work of others.
type findings struct {
	hotfixes []planner.Hotfix    // that it undoes
	kept     map[string]int      // how many keys it leaves to each longer prefix
	shared   map[string][]string // the longer prefixes in which the tree has entries, and what it deletes there
}

// applyRules adapts the plan of an import --delete to what the records say, and sets d.findings.
func (d *deployment) applyRules(ctx context.Context, plan *planner.Plan) (err error) {
	if err := checkFiles(d.tree, plan, nil, d.Retype); err != nil {
		return err
	}
	last := d.last
	if plan.FoundNoKeys() {
		last = deployRecord{}
	}
	d.findings = findings{}
	deleteSealed(plan, last)
	d.spareLongerPrefixes(plan)
	if last.Revision != 0 {
		d.hotfixes, err = hotfixFinder{d.client, last, d.Wanted, plan.Pattern}.find(ctx, plan.Changes)
	}
	if err != nil || d.flags.Force {
		return err
	}
	return d.checkEmptyFiles(plan)
}

// spareLongerPrefixes drops the deletes under prefixes that have their own deploys, unless the tree
// has entries there too.
func (d *deployment) spareLongerPrefixes(plan *planner.Plan) {
	d.kept, d.shared = make(map[string]int), make(map[string][]string)
	for key := range d.Wanted {
		if owner := d.records.ownerOf(key); owner != "" {
			d.shared[owner] = nil
		}
	}
	isSpared := func(key string) bool {
		owner := d.records.ownerOf(key)
		if _, shared := d.shared[owner]; shared || owner == "" {
			return false
		}
		d.kept[owner]++
		return true
	}
	plan.KeptSealed = slices.DeleteFunc(plan.KeptSealed, isSpared)
	plan.Changes = slices.DeleteFunc(plan.Changes, func(c planner.Change) bool {
		_, isRecord := deploykey.PrefixOf(c.Key)
		return c.Delete && (isRecord || isSpared(c.Key))
	})
	for _, key := range plan.DeletedKeys() {
		if owner := d.records.ownerOf(key); owner != "" {
			d.shared[owner] = append(d.shared[owner], key)
		}
	}
}

// conflict returns why the plan needs --force, or nil.
func (f findings) conflict() *nats.Error {
	for _, prefix := range slices.Sorted(maps.Keys(f.shared)) {
		if deleted := f.shared[prefix]; len(deleted) > 0 {
			return &nats.Error{Code: nats.CodeConflict, Description: fmt.Sprintf(
				"%s has its own deploy, and this tree would delete %s there; nothing was written; remove the tree's entries under %[1]s, or pass --force to take that prefix over",
				fanout.SubjectForm(prefix), show.Keys(deleted))}
		}
	}
	standing := slices.DeleteFunc(slices.Clone(f.hotfixes), func(h planner.Hotfix) bool { return h.Superseded })
	if len(standing) == 0 {
		return nil
	}
	return &nats.Error{Code: nats.CodeConflict, Description: fmt.Sprintf(
		"this would undo what somebody has changed since the last deploy: %s; nothing was written; make the same change in the tree, or pass --force to undo it",
		someHotfixes(standing))}
}

// someHotfixes names the keys of the first few revisions, and counts the others.
func someHotfixes(hotfixes []planner.Hotfix) string {
	const named = 5
	var parts []string
	for len(hotfixes) > 0 && len(parts) < named {
		var keys []string
		var others []planner.Hotfix
		for _, h := range hotfixes {
			if h.Revision == hotfixes[0].Revision {
				keys = append(keys, h.Key)
			} else {
				others = append(others, h)
			}
		}
		parts = append(parts, fmt.Sprintf("%s (%v)", show.Keys(keys), hotfixes[0]))
		hotfixes = others
	}
	if len(hotfixes) > 0 {
		parts = append(parts, fmt.Sprintf("and %d more", len(hotfixes)))
	}
	return strings.Join(parts, ", ")
}

// printKept names the prefixes whose keys the plan leaves to their own deploys.
func (f findings) printKept(reporter *connect.Reporter) {
	for _, prefix := range slices.Sorted(maps.Keys(f.kept)) {
		reporter.Printf("keeping %s under %s, which has its own deploy", show.Count(f.kept[prefix], "key"), fanout.SubjectForm(prefix))
	}
}

// checkEmptyFiles rejects an empty file that would lose keys. A failed step of a pipeline leaves such a
// file, and echo with an unset variable leaves only a newline.
func (d *deployment) checkEmptyFiles(plan *planner.Plan) error {
	for _, prefix := range slices.Sorted(maps.Keys(d.tree.empty)) {
		lost := slices.DeleteFunc(plan.DeletedKeys(), func(key string) bool { return key != prefix && !isUnder(key, prefix) })
		if len(lost) > 0 {
			return connect.UsageErrorf("%s is empty, so %s would be deleted; nothing was written; if that is intended, put {} or a comment in the file, or pass --force",
				d.tree.empty[prefix], show.Keys(lost))
		}
	}
	return nil
}

// checkLayers rejects a plan that empties a consumer's layer because its file has left the tree. The
// consumer would fall back to its other layers, and confirm the deploy.
func (d *deployment) checkLayers(plan *planner.Plan) error {
	deleted := plan.DeletedKeys()
	if len(deleted) == 0 || d.flags.Force {
		return nil
	}
	var layers []string
	for _, patterns := range d.consumers.Layers() {
		if len(patterns) > 1 {
			layers = append(layers, patterns...)
		}
	}
	slices.Sort(layers)
	for _, layer := range slices.Compact(layers) {
		filter, _ := fanout.PatternFilter(layer) // the report was checked
		if slices.ContainsFunc(deleted, filter.Match) && !d.tree.covers(strings.TrimSuffix(filter.Prefix(), ".")) {
			return connect.UsageErrorf("the tree has no file for %s, so a consumer of that layer would fall back to its other layers; nothing was written; "+
				"restore the file, or to empty the layer, leave {} or a comment in it, or pass --force", layer)
		}
	}
	return nil
}

// covers reports whether the tree has a file, a folder or an entry at or under a prefix, or a file
// above it. A folder above it proves nothing: env/ is still there when env/prod.yaml is gone.
func (t *tree) covers(prefix string) bool {
	for place, isFile := range t.places {
		if place == prefix || isUnder(place, prefix) || isFile && isUnder(prefix, place) {
			return true
		}
	}
	for key := range t.entries {
		if prefix == "" || key == prefix || isUnder(key, prefix) {
			return true
		}
	}
	return false
}

// deleteSealed deletes the sealed keys that came from the last tree. A host could have forged the
// record, but not the key's form.
func deleteSealed(d *planner.Plan, last deployRecord) {
	for _, stored := range d.Sealed {
		i, kept := slices.BinarySearch(d.KeptSealed, stored.Key)
		if kept && last.Sealed[fanout.SubjectForm(stored.Key)] == stored.Revision && stored.Place() != 0 {
			d.KeptSealed = slices.Delete(d.KeptSealed, i, i+1)
			d.Change(stored, nats.Operation{Key: stored.Key, Delete: true})
		}
	}
	d.Sort()
}
