package keys

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/deploykey"
	"github.com/watchcast/watchcast/nats"
)

// findings are what a plan means for the work of others.
type findings struct {
	hotfixes []hotfix            // that it undoes
	kept     map[string]int      // how many keys it leaves to each longer prefix
	shared   map[string][]string // the longer prefixes in which the tree has entries, and what it deletes there
}

// applyRules adapts the plan of an import --delete to what the records say, and sets d.findings.
func (d *deployment) applyRules(ctx context.Context, plan *Differences) (err error) {
	if err := d.checkMovedKeys(plan); err != nil {
		return err
	}
	last := d.last
	if plan.foundNoKeys() {
		last = deployRecord{}
	}
	d.findings = findings{}
	plan.deleteSealed(last)
	d.spareLongerPrefixes(plan)
	if last.Revision != 0 {
		d.hotfixes, err = hotfixFinder{d.client, last, d.wanted, plan.pattern}.find(ctx, plan.Changes)
	}
	if err != nil || d.flags.Force {
		return err
	}
	return d.checkEmptyFiles(plan)
}

// foundNoKeys reports whether the prefix was empty, apart from keys with a TTL.
func (d *Differences) foundNoKeys() bool {
	return d.Unchanged == 0 && len(d.sealed) == 0 && !slices.ContainsFunc(d.Changes, func(c Difference) bool { return c.Exists && c.OldTTL == 0 })
}

// deleteSealed deletes the sealed keys that came from the last tree. A host could have forged the
// record, but not the key's form.
func (d *Differences) deleteSealed(last deployRecord) {
	for _, stored := range d.sealed {
		i, kept := slices.BinarySearch(d.keptSealed, stored.Key)
		if kept && last.Sealed[fanout.SubjectForm(stored.Key)] == stored.Revision && stored.Place() != 0 {
			d.keptSealed = slices.Delete(d.keptSealed, i, i+1)
			d.Change(stored, nats.Operation{Key: stored.Key, Delete: true})
		}
	}
	d.sort()
}

// spareLongerPrefixes drops the deletes under prefixes that have their own deploys, unless the tree
// has entries there too.
func (d *deployment) spareLongerPrefixes(plan *Differences) {
	d.kept, d.shared = make(map[string]int), make(map[string][]string)
	for key := range d.wanted {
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
	plan.keptSealed = slices.DeleteFunc(plan.keptSealed, isSpared)
	plan.Changes = slices.DeleteFunc(plan.Changes, func(c Difference) bool {
		_, isRecord := deploykey.PrefixOf(c.Key)
		return c.Delete && (isRecord || isSpared(c.Key))
	})
	for _, key := range plan.deletedKeys() {
		if owner := d.records.ownerOf(key); owner != "" {
			d.shared[owner] = append(d.shared[owner], key)
		}
	}
}

func (d *Differences) deletedKeys() (keys []string) {
	for _, c := range d.Changes {
		if c.Delete {
			keys = append(keys, c.Key)
		}
	}
	return keys
}

// conflict returns why the plan needs --force, or nil.
func (f findings) conflict() *nats.Error {
	for _, prefix := range slices.Sorted(maps.Keys(f.shared)) {
		if deleted := f.shared[prefix]; len(deleted) > 0 {
			return &nats.Error{Code: nats.CodeConflict, Description: fmt.Sprintf(
				"%s has its own deploy, and this tree would delete %s there; nothing was written; remove the tree's entries under %[1]s, or pass --force to take that prefix over",
				fanout.SubjectForm(prefix), someKeys(deleted))}
		}
	}
	standing := slices.DeleteFunc(slices.Clone(f.hotfixes), func(h hotfix) bool { return h.superseded })
	if len(standing) == 0 {
		return nil
	}
	return &nats.Error{Code: nats.CodeConflict, Description: fmt.Sprintf(
		"this would undo what somebody has changed since the last deploy: %s; nothing was written; make the same change in the tree, or pass --force to undo it",
		someHotfixes(standing))}
}

// someHotfixes names the keys of the first few revisions, and counts the others.
func someHotfixes(hotfixes []hotfix) string {
	const named = 5
	var parts []string
	for len(hotfixes) > 0 && len(parts) < named {
		var keys []string
		var others []hotfix
		for _, h := range hotfixes {
			if h.Revision == hotfixes[0].Revision {
				keys = append(keys, h.key)
			} else {
				others = append(others, h)
			}
		}
		parts = append(parts, fmt.Sprintf("%s (%v)", someKeys(keys), hotfixes[0]))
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
		reporter.Printf("keeping %s under %s, which has its own deploy", count(f.kept[prefix], "key"), fanout.SubjectForm(prefix))
	}
}

// checkEmptyFiles rejects an empty file that would lose keys. A failed step of a pipeline leaves such a
// file, and echo with an unset variable leaves only a newline.
func (d *deployment) checkEmptyFiles(plan *Differences) error {
	for _, prefix := range slices.Sorted(maps.Keys(d.tree.empty)) {
		lost := slices.DeleteFunc(plan.deletedKeys(), func(key string) bool { return key != prefix && !isUnder(key, prefix) })
		if len(lost) > 0 {
			return connect.UsageErrorf("%s is empty, so %s would be deleted; nothing was written; if that is intended, put {} or a comment in the file, or pass --force",
				d.tree.empty[prefix], someKeys(lost))
		}
	}
	return nil
}

// checkLayers rejects a plan that empties a consumer's layer because its file has left the tree. The
// consumer would fall back to its other layers, and confirm the deploy.
func (d *deployment) checkLayers(plan *Differences) error {
	deleted := plan.deletedKeys()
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
