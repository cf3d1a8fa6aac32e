package deploy

import (
	"bytes"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/typed"
)

// The third rule: emptying is stated. A failed step of a pipeline can truncate a file, and a commit
// can rename one. A host would then fall back to its other layers, and confirm the deploy.

// checkEmptyFiles rejects a file that had content, and now has at most white space, which is what echo
// writes for an unset variable.
func checkEmptyFiles(t *tree, plan *planner.Plan) error {
	isBlank := func(value []byte) bool { return len(bytes.TrimSpace(value)) == 0 }
	// blankFileOf returns a blank file that may have held a deleted key.
	blankFileOf := func(c planner.Change) string {
		for prefix := c.Key; isUnder(prefix, t.root); {
			prefix = prefix[:strings.LastIndexByte(prefix, '.')]
			file, isWhole := t.empty[prefix], c.OldForm.Place() == form.WholeFile
			if file != "" && (!isWhole || strings.HasSuffix(file, c.Key[len(prefix):])) { // it may have been stored whole, as a list is
				return file
			}
		}
		return ""
	}
	var files, lost []string
	for _, c := range plan.Changes {
		file := ""
		if c.Delete {
			file = blankFileOf(c)
		} else if t.entries[c.Key].Place() == form.WholeFile && isBlank(c.Value) && !isBlank(c.Old) {
			file = t.files[c.Key]
		}
		if c.Delete && len(t.entries) == 0 && !slices.ContainsFunc(t.parsed, func(f parsedFile) bool { return strings.HasPrefix(c.Key, f.prefix) }) {
			return connect.UsageErrorf("the tree has no keys, and no file for %s; nothing was written; is it the right path?", fanout.SubjectForm(c.Key))
		}
		if file != "" {
			files, lost = append(files, file), append(lost, c.Key)
		}
	}
	if len(files) == 0 {
		return nil
	}
	slices.Sort(files)
	verb := "is"
	if files = slices.Compact(files); len(files) > 1 {
		verb = "are"
	}
	return connect.UsageErrorf("%s %s empty, so %s would be lost; nothing was written; to empty a file on purpose, put {} or a comment in it, or [] in place of a list, or pass --force",
		someNames(files), verb, show.Keys(lost))
}

// checkEmptiedPatterns rejects a plan that deletes the tree's last key for one of the consumers'
// patterns. Sealed keys and those with a TTL may stay, but would hide the loss.
func checkEmptiedPatterns(t *tree, plan *planner.Plan, patterns []string) error {
	emptied := emptiedPatterns(t, changedKeys(plan, func(c planner.Change) bool { return c.Delete }), patterns)
	if len(emptied) == 0 {
		return nil
	}
	return connect.UsageErrorf("this would delete every key of %s, which a consumer reads; nothing was written; "+
		"restore its file or section, or to empty it, leave {} or a comment there, or pass --force", someNames(emptied))
}

// emptiedPatterns returns the patterns that lose some of the deleted keys, and have no others in the tree.
func emptiedPatterns(t *tree, deleted keySet, patterns []string) []string {
	remaining := treeKeys(t)
	return slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(patterns))), func(pattern string) bool {
		if !deleted.has(pattern) || remaining.has(pattern) {
			return true
		}
		filter, _ := fanout.PatternFilter(pattern) // it has matched a key
		prefix := strings.TrimSuffix(filter.Prefix(), ".")
		isInside := prefix == t.root || isUnder(prefix, t.root) // otherwise it also matches the keys of others
		return !isInside || t.statesEmptiness(prefix, remaining)
	})
}

// movedKeys returns the keys that a plan deletes, and creates elsewhere with the same last name.
// Removing the files of a stopped service is routine, whereas renaming them is an accident.
func movedKeys(plan *planner.Plan) keySet {
	lastName := func(key string) string { return key[strings.LastIndexByte(key, '.'):] }
	created := make(map[string]bool)
	for _, c := range plan.Changes {
		if !c.Exists {
			created[lastName(c.Key)] = true
		}
	}
	return changedKeys(plan, func(c planner.Change) bool { return c.Delete && created[lastName(c.Key)] })
}

// statesEmptiness reports whether a file or a section with only {} or comments stands at a prefix,
// under it or above it. One above it says nothing if a folder of the same name continues it.
func (t *tree) statesEmptiness(prefix string, keys keySet) bool {
	for _, f := range t.parsed {
		isAbove := strings.HasPrefix(prefix+".", f.prefix) && !keys.has(fanout.SubjectForm(strings.TrimSuffix(f.prefix, "."))+".>")
		if len(f.keys) == 0 && (isAbove || strings.HasPrefix(f.prefix, prefix+".")) {
			return true
		}
	}
	for key := prefix; isUnder(key, t.root); key = key[:strings.LastIndexByte(key, '.')] {
		if e, exists := t.entries[key]; exists && typed.Plain.Read(e.Value, e.Type).IsPlaceholder() {
			return true
		}
	}
	return false
}
