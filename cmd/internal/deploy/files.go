package deploy

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
)

// A file of the tree can move although nobody has renamed it: to another prefix, because a neighbor
// has come or gone, between keys and one key for the whole file, or to another path on a host,
// because its key is first marked as a whole file.
// Its consumers expect the old place, so a deploy stops until it gets --retype.

// checkFiles is the fourth rule: a host gets the tree's files, or the deploy says why not. patterns
// are those of the reporting consumers.
func checkFiles(t *tree, plan *planner.Plan, patterns []string, retype bool) error {
	return cmp.Or(checkMovedKeys(t, plan, retype), checkSwitchedFiles(t, plan, retype), checkMovedFiles(plan, patterns, retype))
}

// checkSwitchedFiles rejects a plan that replaces the keys of a file with the whole file, or the reverse.
func checkSwitchedFiles(t *tree, plan *planner.Plan, retype bool) error {
	if retype {
		return nil
	}
	const advice = "so nothing was written; if its consumers expect that, pass --retype once"
	arriving := make(map[string]string)   // the new whole files, by their prefixes with dots
	leaving := make(map[string]form.Form) // the stored entries that no parsed file has any more
	for _, c := range plan.Changes {
		f, isSwitchable := t.switchable[c.Key]
		switch wasWhole := heldWholeFile(c); {
		case isSwitchable && wasWhole && !f.isWhole:
			return connect.UsageErrorf("%s is stored whole in %s, and would become keys, %s, or else keep it whole with --raw", f.file, fanout.SubjectForm(c.Key), advice)
		case !wasWhole && f.isWhole:
			arriving[keyfile.WithDots(f.prefix)], leaving[c.Key] = f.file, c.OldForm
		case !wasWhole && c.Delete:
			leaving[c.Key] = c.OldForm
		}
	}
	for _, sealed := range plan.Sealed {
		if t.files[sealed.Key] == "" && sealed.Place() != form.WholeFile {
			leaving[sealed.Key] = sealed.Form
		}
	}
	isParsed := make(map[string]bool)
	for _, f := range t.parsed {
		isParsed[f.prefix] = true
	}
	for _, key := range slices.Sorted(maps.Keys(leaving)) {
		if !planner.IsFromFile(leaving[key]) {
			continue
		}
		for _, prefix := range planner.Parents("", key, leaving[key].Spelling) {
			if file := arriving[keyfile.WithDots(prefix)]; file != "" {
				return connect.UsageErrorf("%s is stored as keys under %s, and would become one key with the whole file, "+
					"as with --raw, several documents or a list at the top, %s", file, fanout.SubjectForm(prefix), advice)
			}
			if isParsed[prefix+"."] { // the key has left that file
				break
			}
		}
	}
	return nil
}

// heldWholeFile reports whether the stored key of a change holds a file. Without a place, the dot of
// an extension shows that. A key that put or the import of a directory has stored lacks even that.
func heldWholeFile(c planner.Change) bool {
	old := c.OldForm
	return old.Place() == form.WholeFile || old.Place() == 0 && (old.Spelling.IsInnerDot(1) || c.Delete && old.Spelling == 0)
}

// checkMovedKeys rejects a plan that moves the keys of a file or folder with a dot in its name; see
// [keyfile.KeyNames].
func checkMovedKeys(t *tree, plan *planner.Plan, retype bool) error {
	created := make(map[string]bool)
	var leaving []string
	for _, c := range plan.Changes {
		if c.Delete {
			leaving = append(leaving, c.Key)
		} else if !c.Exists {
			created[c.Key] = true
		}
	}
	moves := make(map[string]string) // from one prefix to another
	var first string
	for _, key := range slices.Concat(leaving, plan.KeptSealed) {
		from, to := t.successorOf(key)
		_, isSealed := slices.BinarySearch(plan.KeptSealed, key)
		if from != "" && (isSealed || created[to+key[len(from):]]) {
			moves[from], first = to, cmp.Or(first, from)
		}
	}
	for _, key := range plan.KeptSealed { // also one that was sealed by hand, and is not in the tree
		for from, to := range moves {
			if strings.HasPrefix(key, from+".") {
				return connect.UsageErrorf("the sealed key %s would move to %s, but opens only under its own key, so nothing was written; "+
					"seal its value for the new key with watchcast put --seal, and delete the old key", fanout.SubjectForm(key), fanout.SubjectForm(to+key[len(from):]))
			}
		}
	}
	if first == "" || retype {
		return nil
	}
	others := ""
	if len(moves) > 1 {
		others = ", as would those of " + show.Count(len(moves)-1, "other path")
	}
	return connect.UsageErrorf("the keys under %s would move to %s%s, because a dot in a name stays only if no neighbor has the name before it; "+
		"nothing was written; point the consumers at the new prefix, then pass --retype once", fanout.SubjectForm(first), fanout.SubjectForm(moves[first]), others)
}

// successorOf looks for an entry that has a stored key's name in a file or folder whose dots are now
// spelled differently. It returns the old and the new prefix of that file or folder, or "".
func (t *tree) successorOf(key string) (from, to string) {
	for i := range len(key) {
		if key[i] != '.' {
			continue
		}
		if prefix, dotted := t.dotted[keyfile.WithDots(key[:i])]; dotted && prefix != key[:i] && t.files[prefix+key[i:]] != "" {
			return key[:i], prefix
		}
	}
	return "", ""
}

// checkMovedFiles rejects a plan that moves a stored file into a subfolder on the host of a consumer.
func checkMovedFiles(plan *planner.Plan, patterns []string, retype bool) error {
	if retype {
		return nil
	}
	for _, pattern := range slices.Compact(slices.Sorted(slices.Values(patterns))) {
		filter, _ := fanout.PatternFilter(pattern) // the report was checked
		for _, c := range plan.Changes {
			if !c.Exists || c.Place() != form.WholeFile || !filter.Match(c.Key) || keyfile.IsNeighborsFile(pattern, c.Key, c.NewForm()) {
				continue
			}
			short := keyfile.Short(pattern, c.Key)
			if from, to := keyfile.FilePath(short, c.OldForm), keyfile.FilePath(short, c.NewForm()); path.Dir(to) != "." {
				return connect.UsageErrorf("a consumer that syncs %s to a directory would get %s in place of %s, so nothing was written; "+
					"if its program expects that, or it syncs no directory, pass --retype once", pattern, to, from)
			}
		}
	}
	return nil
}
