package deploy

import (
	"bytes"
	"maps"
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
	lost := make(map[string][]string) // by file
	for _, c := range plan.Changes {
		if t.entries[c.Key].Place() == form.WholeFile && isBlank(c.Value) && !isBlank(c.Old) {
			return emptyFileError(t.files[c.Key], "its content would be lost", "a comment")
		}
		for prefix, file := range t.empty {
			// The file may have been stored whole, as one with a list is.
			wasItself := strings.HasPrefix(c.Key, prefix+".") && strings.HasSuffix(file, c.Key[len(prefix):])
			if c.Delete && isUnder(c.Key, prefix) && (c.OldForm.Place() != form.WholeFile || wasItself) {
				lost[file] = append(lost[file], c.Key)
			}
		}
	}
	if len(lost) == 0 {
		return nil
	}
	file := slices.Min(slices.Collect(maps.Keys(lost)))
	return emptyFileError(file, show.Keys(lost[file])+" would be deleted", "{} or a comment")
}

func emptyFileError(file, consequence, statement string) error {
	return connect.UsageErrorf("%s is empty, so %s; nothing was written; if that is intended, put %s in the file, or pass --force", file, consequence, statement)
}

// checkEmptiedPatterns rejects a plan that deletes the tree's last key for one of the consumers'
// patterns. Sealed keys and those with a TTL may stay, but would hide the loss.
func checkEmptiedPatterns(t *tree, plan *planner.Plan, patterns []string) error {
	deleted, remaining := changedKeys(plan, func(c planner.Change) bool { return c.Delete }), treeKeys(t)
	for _, pattern := range patterns {
		filter, _ := fanout.PatternFilter(pattern) // the report was checked
		prefix := strings.TrimSuffix(filter.Prefix(), ".")
		isInside := prefix == t.root || isUnder(prefix, t.root) // otherwise it also matches the keys of others
		if isInside && deleted.has(pattern) && !remaining.has(pattern) && !t.statesEmptiness(prefix) {
			return connect.UsageErrorf("this would delete every key of %s, which a consumer reads; nothing was written; "+
				"restore its file or section, or to empty it, leave {} or a comment there, or pass --force", pattern)
		}
	}
	return nil
}

// statesEmptiness reports whether a file or a section with only {} or comments stands at a prefix,
// under it or above it.
func (t *tree) statesEmptiness(prefix string) bool {
	for _, f := range t.parsed {
		if len(f.keys) == 0 && (strings.HasPrefix(prefix+".", f.prefix) || strings.HasPrefix(f.prefix, prefix+".")) {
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
