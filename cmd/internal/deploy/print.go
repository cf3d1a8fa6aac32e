package deploy

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

// maxNamedKeys is how many created, changed and deleted keys a deploy names, each.
const maxNamedKeys = 20

// printSummary prints what the deploy has written, without values, because CI logs are widely read.
func (d *deployment) printSummary() {
	if err := d.written.PrintCounts(d.stdout, d.JSON); err != nil { // the consumers matter more
		d.Reporter.Printf("%v", connect.PrintError(err))
	}
	const onlyForm = "changed only the type, spelling or position of"
	keys := make(map[string][]string)
	for _, c := range d.written.Changes {
		verb := "changed"
		switch {
		case c.Delete:
			verb = "deleted"
		case !c.Exists:
			verb = "created"
		case bytes.Equal(c.Old, c.Value) && c.OldTTL == c.TTL:
			verb = onlyForm
		}
		keys[verb] = append(keys[verb], c.Key)
	}
	for _, verb := range []string{"created", "changed", "deleted"} {
		named := keys[verb][:min(len(keys[verb]), maxNamedKeys)]
		for _, key := range named {
			d.Reporter.Printf("%s %s", verb, fanout.SubjectForm(key))
		}
		if rest := len(keys[verb]) - len(named); rest > 0 {
			d.Reporter.Printf("%s %d more", verb, rest)
		}
	}
	if len(keys[onlyForm]) > 0 {
		d.Reporter.Printf("%s %s", onlyForm, show.Keys(keys[onlyForm]))
	}
	if len(d.conflicts) > 0 {
		d.Reporter.Printf("replaced what somebody had changed since the last deploy: %s", someConflicts(d.conflicts))
	}
}

func (d *deployment) printUndo(ctx context.Context, failure error) {
	d.PrintUndoOfPlan(ctx, d.written, failure)
}

// printResult prints what watchcast rollout would. With --json, standard output has only the summary
// of the write.
func (d *deployment) printResult(text string) {
	out := d.stdout
	if d.flags.JSON {
		out = d.Reporter.Output
	}
	fmt.Fprint(out, text) // the exit code is about the keys, so a closed output must not change it
}

// warn prints a failure to update the record, which does not change the deploy's outcome.
func (d *deployment) warn(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil {
		d.Reporter.Printf("the deploy's record is not up to date: %s", connect.ErrorText(err))
	}
}

func (d *deployment) printMissingRecord() {
	switch root := fanout.SubjectForm(d.Root); {
	case !d.records.hasKeys:
		d.Reporter.Printf("%s has no keys, so this deploy starts its record", root)
	case !d.records.coversRoot():
		d.Reporter.Printf("there is no record of an earlier deploy of %s, so changes by hand are not detected", root)
	}
}

// printSpared names the prefixes whose keys the plan leaves to their own deploys.
func (d *deployment) printSpared() {
	for _, prefix := range slices.Sorted(maps.Keys(d.nested.spared)) {
		d.Reporter.Printf("keeping %s under %s, which has its own deploy", show.Count(d.nested.spared[prefix], "key"), fanout.SubjectForm(prefix))
	}
}

// conflictError names some conflicts, and ends with the command that allows them.
func (d *deployment) conflictError(conflicts []conflict) error {
	advice := "make the same change in the tree"
	if i := slices.IndexFunc(conflicts, func(c conflict) bool { return c.owner != "" }); i >= 0 {
		advice = "remove the tree's entries under " + fanout.SubjectForm(conflicts[i].owner)
	} else if slices.ContainsFunc(conflicts, func(c conflict) bool { return c.isExtra }) {
		advice += " (if the pipeline itself puts a key, move that into the tree or out of the prefix)"
	}
	return &nats.Error{Code: nats.CodeConflict, Description: fmt.Sprintf(
		"this would overwrite what somebody has changed since the last deploy: %s; nothing was written; %s, or to overwrite it, run this once and rerun the deploy: %s",
		someConflicts(conflicts), advice, d.overwriteCommand(conflicts))}
}

// someConflicts names the keys of some writes, and counts the others. Small writes come first, because
// a hotfix must not hide behind the parts of an import.
func someConflicts(conflicts []conflict) string {
	var origins []string
	keys := make(map[string][]string) // by origin
	for _, c := range conflicts {
		origin := c.Write.String()
		if c.owner != "" {
			origin = "the deploy of " + fanout.SubjectForm(c.owner)
		}
		if keys[origin] == nil {
			origins = append(origins, origin)
		}
		keys[origin] = append(keys[origin], c.key)
	}
	slices.SortStableFunc(origins, func(a, b string) int { return len(keys[a]) - len(keys[b]) })
	var parts []string
	rest := len(conflicts)
	for _, origin := range origins[:min(len(origins), maxNamedKeys)] {
		parts, rest = append(parts, fmt.Sprintf("%s (%s)", show.Keys(keys[origin]), origin)), rest-len(keys[origin])
	}
	if rest > 0 {
		parts = append(parts, fmt.Sprintf("and %d more, which --dry-run lists", rest))
	}
	return strings.Join(parts, ", ")
}

// printMissingConsumers names those that have no report to show. silent is a prefix that has never
// had any, or "".
func (d *deployment) printMissingConsumers(v verdict, silent string) {
	if silent != "" {
		d.Reporter.Printf("no consumer reports under %s yet; start them with --report %[1]s, and rerun the deploy", silent)
	}
	if len(v.gone) > 0 {
		d.Reporter.Printf("gone, and not replaced: %s; later deploys will not name them again", someNames(v.gone))
	}
	if len(v.deserted) > 0 {
		of := " of " + v.deserted[0]
		if len(v.deserted) > 1 {
			of += " and " + show.Count(len(v.deserted)-1, "other pattern")
		} else if v.deserted[0] == unknownPattern {
			of = ""
		}
		d.Reporter.Printf("no consumer%s is running; start one, or if the service is retired, run this once: %s", of, d.noteCommand("--retire", v.deserted))
	}
}

// printEarlierUndos prints the commands that undo the deploys before this one, newest first.
func (d *deployment) printEarlierUndos(revisions []uint64) {
	for _, revision := range slices.Backward(slices.Compact(slices.Clone(revisions))) {
		if revision != 0 && revision != d.written.WrittenAt {
			d.Reporter.Printf("to undo the unconfirmed deploy of revision %d: %s", revision, d.RevertCommand(d.written.Pattern, "--only", fmt.Sprint(revision)))
		}
	}
}

// someNames lists the first names, and counts the others.
func someNames(names []string) string {
	if rest := len(names) - maxNamedKeys; rest > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamedKeys], ", "), rest)
	}
	return strings.Join(names, ", ")
}
