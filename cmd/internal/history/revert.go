package history

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/jsonline"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/nats"
)

const revertText = `Returns a key to its previous value, undoes one revision, or returns all keys that match a pattern to their state at a revision or time.

    watchcast revert app.db.host                # undo the last change, even a delete
    watchcast revert 'app.>' --only 42          # undo that revision, and keep later ones
    watchcast revert 'app.>' --to 41 --dry-run  # show the diff, and change nothing
    watchcast revert 'app.>' --to 41            # all changes in one revision, or none
    watchcast revert 'app.>' --to 15m           # the state of 15 minutes ago
    watchcast revert 'app.>' --to '2026-12-21 10:00'

With --only, nothing is changed if a key of that revision has changed since. Keys of that revision that do not match the pattern stay.

A time without a zone is local, and a duration counts back from this host's clock. The time that history prints is rounded down to the second, so it selects the state before that change.

Keys get the types that they had then, and those that did not exist are deleted. A pattern skips keys that have a TTL or had one then, and keys that were purged since. If such a key has become permanent, the command reverts the others, and fails. Puts of an unchanged value do not count as changes. Except with --to, a key that has only moved in its file since keeps its new place. A revert is an ordinary conditional write, so watchers receive it, and it prints the command that undoes it on standard error. If a needed version is gone, nothing is changed.

Exit codes: 0 done; 1 failed or a version is gone; 2 usage error, too large for one revision, or clear text for a sealed key; 3 no such key; 4 a key changed during the revert, or since the revision of --only.`

type revertFlags struct {
	Only   *uint64 `env:"-" xor:"target" placeholder:"REVISION" help:"Undo this revision, and keep later ones."`
	To     string  `env:"-" xor:"target" placeholder:"REVISION|TIME" help:"Return to the state at this revision or time, such as 41, 15m, 2026-12-21 or 2026-12-21T10:00:00Z. A pattern needs this or --only."`
	DryRun bool    `short:"n" env:"-" help:"Print the changes as a diff instead of making them."`
	Key    string  `arg:"" help:"Key or pattern."`
	planner.UnsealFlag
	request.Bulk
}

// Revert is the command watchcast revert.
func Revert(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	const name = "watchcast revert"
	f := &revertFlags{}
	if code, done := connect.ParseFlags(f, name, revertText, connect.KeyAdvice, args, stdout, stderr); done {
		return code
	}
	ctx = f.WithMessage(ctx)
	err := connect.CheckPattern(f.Key)
	var to point
	switch {
	case err != nil:
	case f.Only != nil && *f.Only == 0:
		err = errors.New("--only is 0; pass a revision from watchcast history")
	case f.Only != nil:
		to.revision = *f.Only - 1
	case f.To != "":
		to, err = parsePoint(f.To, time.Now())
	case !connect.IsKey(f.Key):
		err = fmt.Errorf("a pattern needs --to with a revision or a time, or --only with a revision; to find one, run: watchcast history %s", cli.ShellQuote(f.Key))
	}
	if err != nil {
		return connect.ExitCode(name, connect.UsageErrorf("%s", connect.ErrorText(err)), stderr)
	}
	return f.Send(ctx, name, stderr, func(c *nats.Client) (err error) {
		reporter := connect.NewReporter(name, stderr)
		if !to.time.IsZero() {
			if to.revision, err = c.RevisionAt(ctx, f.Key, to.time); err != nil {
				return err
			}
		}
		plan, withTTL, err := f.plan(ctx, c, to, reporter.Printf)
		if err != nil {
			return err
		}
		if f.Only != nil {
			f.reportRest(ctx, c, reporter)
		}
		unknown := reportSkipped(reporter, withTTL, to.revision)
		defer func() { err = cmp.Or(err, unknown) }() // it does not stand in the way of the other keys
		if len(plan) == 0 {
			reporter.Printf("nothing to change")
			return nil
		}
		if err := f.CheckUnsealedKeys(planner.UnsealedBy(plan)); err != nil {
			return err
		}
		if f.DryRun {
			return cmp.Or(f.print(stdout, plan), f.CheckRequest(ctx, planner.RevertOperations(plan)))
		}
		before := plan[0].Current.Revision
		if !connect.IsKey(f.Key) {
			if before, err = c.RevisionAt(ctx, f.Key, time.Time{}); err != nil {
				return err
			}
		}
		if !f.InParts && (f.Only != nil || !connect.IsKey(f.Key)) {
			return f.revertAtomically(ctx, c, plan, to, before, stdout, reporter)
		}
		written, err := revertInParts(ctx, c, plan)
		printed := f.print(stdout, plan[:written])
		if request.MayHaveWritten(written, err) {
			f.printUndoOfRevert(ctx, c, reporter, plan[:max(written, 1)], request.UndoPoint{Before: before}, err)
		}
		if errors.Is(err, nats.ErrConflict) || errors.Is(err, nats.ErrNotFound) {
			return revertConflict(err, written)
		}
		if err != nil {
			return request.PartialFailure(ctx, written, "reverted", err)
		}
		return printed
	})
}

// reportRest says which keys of the revision of --only the pattern leaves out.
func (f *revertFlags) reportRest(ctx context.Context, c *nats.Client, reporter *connect.Reporter) {
	outside, _, searched := f.RestOfRevision(ctx, c, f.Key, *f.Only)
	if len(outside) > 0 {
		reporter.Printf("revision %d also changed %s, outside %s; this does not undo that", *f.Only, show.Keys(outside), f.Key)
	}
	if searched != ">" {
		reporter.Printf("if revision %d also changed keys outside %s, this does not undo that", *f.Only, searched)
	}
}

// reportSkipped names the keys that a revert skips because of a TTL. It returns an error for those
// that have become permanent, because they keep a value that the revert should have removed.
func reportSkipped(reporter *connect.Reporter, withTTL []nats.Reversion, revision uint64) error {
	var permanent []string
	for _, r := range withTTL {
		if r.Current.Revision != 0 && r.Current.TTL == 0 {
			permanent = append(permanent, r.Key)
		} else {
			reporter.Printf("skipping %s, which has a TTL or had one at revision %d", fanout.SubjectForm(r.Key), revision)
		}
	}
	if len(permanent) == 0 {
		return nil
	}
	return fmt.Errorf("cannot revert %s, because values with a TTL are not in the history; use put or delete instead", show.Keys(permanent))
}

func revertInParts(ctx context.Context, c *nats.Client, plan []nats.Reversion) (written int, _ error) {
	for part := range slices.Chunk(plan, nats.MaxOperations) {
		n, err := c.Revert(ctx, part)
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// revertConflict does not advise a plain rerun, which would overwrite the other change unseen.
func revertConflict(err error, written int) error {
	outcome := "so nothing was written"
	if written > 0 {
		outcome = fmt.Sprintf("which stopped after %s", show.Count(written, "key"))
	}
	return &nats.Error{Code: nats.CodeConflict, Description: fmt.Sprintf(
		"a key changed during the revert, %s; another revert would overwrite that change, so review a --dry-run (%s)", outcome, connect.ErrorText(err))}
}

// revertAtomically applies a plan as one revision. If a key to delete has vanished, it plans again,
// but only to drop steps. The others keep their conditions, so that a change since the first plan
// is still a conflict.
func (f *revertFlags) revertAtomically(
	ctx context.Context, c *nats.Client, plan []nats.Reversion, to point, before uint64, stdout io.Writer, reporter *connect.Reporter,
) error {
	at := request.UndoPoint{Before: before}
	write := func(plan []nats.Reversion) (err error) {
		at.Only, err = f.SendAsOne(ctx, c, planner.RevertOperations(plan))
		return err
	}
	plan, err := request.WriteOneRevision(plan, write, request.Vanished, func(previous []nats.Reversion) ([]nats.Reversion, error) {
		again, _, err := f.plan(ctx, c, to, func(string, ...any) {})
		if err != nil {
			return nil, err
		}
		needed := make(map[string]bool, len(again))
		for _, r := range again {
			needed[r.Key] = true
		}
		return slices.DeleteFunc(previous, func(r nats.Reversion) bool { return !needed[r.Key] }), nil
	})
	if failure, ok := errors.AsType[request.PlanError](err); ok {
		return failure.Err
	}
	switch {
	case request.Rejected(err, nats.ErrConflict):
		return revertConflict(err, 0)
	case len(plan) == 0:
		reporter.Printf("nothing to change")
		return nil
	case err == nil || errors.Is(err, nats.ErrUnknownOutcome):
		defer f.printUndoOfRevert(ctx, c, reporter, plan, at, err)
	}
	if err != nil {
		return request.AtomicFailure(ctx, err)
	}
	return f.print(stdout, plan)
}

// point is the state to return to: a time, or if that is zero, a revision.
type point struct {
	revision uint64
	time     time.Time
}

// localLayouts are the accepted forms of a time without a zone.
var localLayouts = []string{"2006-01-02T15:04:05", "2006-01-02T15:04", time.DateOnly}

// meansUTC matches the values of TZ that mean UTC even without a time zone database, such as
// Etc/UTC and UTC0. As without TZ, that includes a missing /etc/localtime.
var meansUTC = regexp.MustCompile(`(?i)^:?(|/etc/localtime|(.*/)?(UTC|UCT|GMT|Greenwich|Universal|Zulu|Z|([a-z]{3,}|<.+>)[+-]?0+(:?0+)*))$`)

func parsePoint(text string, now time.Time) (point, error) {
	if revision, err := strconv.ParseUint(text, 10, 64); err == nil {
		return point{revision: revision}, nil
	}
	if ago, err := time.ParseDuration(text); err == nil && ago > 0 {
		return point{time: now.Add(-ago)}, nil
	}
	for _, layout := range localLayouts {
		for _, zone := range []string{"", "Z07:00"} {
			at, err := time.ParseInLocation(layout+zone, strings.Replace(text, " ", "T", 1), now.Location())
			switch {
			case err != nil || at.IsZero():
			case zone == "" && now.Location().String() == "UTC" && !meansUTC.MatchString(os.Getenv("TZ")): // Go's silent fallback
				return point{}, fmt.Errorf("--to is a local time, but the zone %q in TZ cannot be loaded; add the offset from UTC, as in %s+01:00, or install tzdata and set TZ to a name such as Europe/Paris",
					os.Getenv("TZ"), at.Format(localLayouts[0]))
			case at.After(now):
				return point{}, fmt.Errorf("--to is %s, which is in the future; pass an earlier time, or check its zone", at.Format(time.RFC3339))
			default:
				return point{time: at}, nil
			}
		}
	}
	return point{}, fmt.Errorf("--to is %q; pass a revision such as 41, a time such as 2026-12-21T10:00:00Z, or a duration such as 15m", text)
}

// printUndoOfRevert prints the command that undoes the written steps. at.before is 0 for a single
// key that did not exist.
func (f *revertFlags) printUndoOfRevert(
	ctx context.Context, c *nats.Client, reporter *connect.Reporter, written []nats.Reversion, at request.UndoPoint, failure error,
) {
	switch hadTTL := func(r nats.Reversion) bool { return r.Current.TTL != 0 }; {
	case slices.ContainsFunc(written, hadTTL): // the history does not keep such values
	case at.Before == 0:
		reporter.Printf("to undo this: %s", f.RevertCommand(f.Key))
	case errors.Is(request.CheckUndo(ctx, c, f.Key, written[0].Key, at.Before, failure), nats.ErrGone):
		reporter.Printf(request.TooLargeToUndo)
	default:
		f.PrintUndo(reporter, f.Key, at)
	}
}

// plan returns the steps of the revert, and the keys that it skips because of a TTL. It reports the
// others that it skips.
func (f *revertFlags) plan(ctx context.Context, c *nats.Client, to point, report func(string, ...any)) (plan, withTTL []nats.Reversion, err error) {
	if f.To == "" && f.Only == nil {
		key, err := connect.ParseKey(f.Key)
		if err == nil {
			plan, err = c.PlanUndo(ctx, key)
		}
		return plan, nil, err
	}
	p, err := nats.Internal(private.Key{}).PlanRevert(ctx, c, f.Key, *cmp.Or(f.Only, &to.revision), f.Only != nil)
	if len(p.Changed) > 0 {
		return nil, nil, &nats.Error{Code: nats.CodeConflict, Description: fmt.Sprintf(
			"%s changed again after revision %d, so nothing was changed; undo the later change first, or pass a narrower pattern", show.Keys(p.Changed), *f.Only)}
	}
	if err != nil {
		return nil, nil, f.explainGone(err, to)
	}
	if !to.time.IsZero() {
		report("the state at %s is that of revision %d", to.time.UTC().Format(time.RFC3339), to.revision)
	}
	for _, key := range p.Purged {
		report("%s was purged after revision %d, so it is not restored", fanout.SubjectForm(key), to.revision)
	}
	if len(p.Unknown) > 0 {
		report("keeping the later changes to %s, whose history does not reach back to revision %d", show.Keys(p.Unknown), *f.Only)
	}
	return p.Steps, p.WithTTL, nil
}

// explainGone restates the error of a plan that needs versions which are gone.
func (f *revertFlags) explainGone(err error, to point) error {
	missing, isMissing := errors.AsType[*nats.MissingVersionsError](err)
	if errors.Is(err, nats.ErrGone) && !to.time.IsZero() {
		// Omit the revision. It was derived from the versions that are left, so it may not be the
		// one of that time.
		what := f.Key
		if isMissing {
			what = fanout.SubjectForm(missing.Keys[0])
		}
		if isMissing && len(missing.Keys) > 1 {
			what += " and " + show.Count(len(missing.Keys)-1, "other key")
		}
		return fmt.Errorf("nothing was changed: the history no longer holds the state of %s at %s; choose a later time",
			what, to.time.UTC().Format(time.RFC3339))
	}
	switch {
	case isMissing && f.Only != nil:
		return fmt.Errorf("nothing was changed: the history no longer holds the state of %s before revision %d; pass a narrower pattern", show.Keys(missing.Keys), *f.Only)
	case isMissing:
		return errors.New("nothing was changed: " + connect.ErrorText(err))
	}
	return err
}

func (f *revertFlags) print(stdout io.Writer, plan []nats.Reversion) error {
	out := bufio.NewWriter(stdout) // keeps the first error for Flush
	for _, r := range plan {
		key := fanout.SubjectForm(r.Key)
		switch {
		case f.JSON:
			printReversionJSON(out, r)
		case f.DryRun && r.Target.Revision == 0:
			fmt.Fprintf(out, "would delete %s\n%s", key, show.Diff(r.Current.Value, nil))
		case f.DryRun:
			fmt.Fprintf(out, "would restore %s from revision %d%s\n%s", key, r.Target.Revision, formChange(r), show.Diff(r.Current.Value, r.Target.Value))
		case r.Target.Revision == 0:
			fmt.Fprintf(out, "deleted %s\n", key)
		default:
			fmt.Fprintf(out, "restored %s from revision %d\n", key, r.Target.Revision)
		}
	}
	return connect.PrintError(out.Flush())
}

// formChange describes what a step does to the form of an existing key, which a diff does not show.
func formChange(r nats.Reversion) string {
	switch {
	case r.Current.Revision == 0 || r.Current.Form == r.Target.Form:
		return ""
	case show.TypeName(r.Current.Form) == show.TypeName(r.Target.Form) && r.Current.Spelling == r.Target.Spelling:
		return " (its place in its file changes)"
	case show.TypeName(r.Current.Form) == show.TypeName(r.Target.Form):
		return " (the spelling of its name changes)"
	}
	return fmt.Sprintf(" (type: %s → %s)", show.TypeName(r.Current.Form), show.TypeName(r.Target.Form))
}

func printReversionJSON(out io.Writer, r nats.Reversion) {
	line := struct {
		Key   string `json:"key"`
		Op    string `json:"op"`
		IfRev uint64 `json:"if_rev"`
		From  uint64 `json:"from_revision,omitempty"`
		show.JSONValue
		form.Fields
	}{Key: fanout.SubjectForm(r.Key), Op: "delete", IfRev: r.Current.Revision, From: r.Target.Revision}
	if r.Target.Revision != 0 {
		line.Op, line.JSONValue, line.Fields = "put", show.JSONValueOf(r.Target.Value), r.Target.Fields()
	}
	_ = jsonline.NewEncoder(out).Encode(line) // only the writer can fail, and the caller checks it
}
