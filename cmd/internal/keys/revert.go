package keys

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/linediff"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

const revertText = `Returns a key to its previous value, or all keys that match a pattern to their state at a revision.

    watchcast revert app.db.host                   undo the last change, even a delete
    watchcast revert 'app.>' --to 41 --dry-run     show the diff, and change nothing
    watchcast revert 'app.>' --to 41

Keys that did not exist then are deleted. Keys that have only had a TTL, or were purged since, are left alone. Puts of an unchanged value do not count as changes. A revert is an ordinary conditional write, so watchers receive it, and it can be reverted in turn. If a needed version is gone, nothing is changed.

Exit codes: 0 done; 1 failed or a version is gone; 2 usage error; 3 no such key; 4 a key changed during the revert.`

type revertFlags struct {
	To     *uint64 `env:"-" placeholder:"REVISION" help:"Return to the state at this revision. Required for a pattern."`
	DryRun bool    `env:"-" help:"Print the changes as a diff instead of making them."`
	Key    string  `arg:"" help:"Key or pattern."`
	request
}

// Revert is the command watchcast revert.
func Revert(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	const name = "watchcast revert"
	f := &revertFlags{}
	if code, done := connect.ParseFlags(f, name, revertText, connect.KeyAdvice, args, stdout, stderr); done {
		return code
	}
	err := connect.CheckPattern(f.Key)
	if err == nil && f.To == nil && !connect.IsKey(f.Key) {
		err = errors.New("a pattern needs --to REVISION; watchcast history KEY lists revisions")
	}
	if err != nil {
		return connect.ExitCode(name, connect.UsageErrorf("%s", connect.ErrorText(err)), stderr)
	}
	return f.send(ctx, name, stderr, func(c *nats.Client) error {
		plan, purged, err := f.plan(ctx, c)
		if err != nil {
			return err
		}
		for _, key := range purged {
			fmt.Fprintf(stderr, "%s: %s was purged after revision %d, so it is not restored\n", name, fanout.SubjectForm(key), *f.To)
		}
		if len(plan) == 0 {
			fmt.Fprintf(stderr, "%s: nothing to change\n", name)
		}
		if f.DryRun {
			return f.print(stdout, plan)
		}
		written, err := c.Revert(ctx, plan)
		printed := f.print(stdout, plan[:written])
		if written == 0 && (errors.Is(err, nats.ErrConflict) || errors.Is(err, nats.ErrNotFound)) {
			return &nats.Error{Code: nats.CodeConflict, Description: "a key changed during the revert, so nothing was written; check it and try again (" + connect.ErrorText(err) + ")"}
		}
		if err != nil {
			return partialFailure(ctx, written, "reverted", err)
		}
		return printed
	})
}

func (f *revertFlags) plan(ctx context.Context, c *nats.Client) (plan []nats.Reversion, purged []string, err error) {
	if f.To == nil {
		key, err := connect.ParseKey(f.Key)
		if err == nil {
			plan, err = c.PlanUndo(ctx, key)
		}
		return plan, nil, err
	}
	plan, purged, err = c.PlanRevertWithPurged(ctx, f.Key, *f.To)
	if _, missing := errors.AsType[*nats.MissingVersionsError](err); missing {
		return nil, nil, errors.New("nothing was changed: " + connect.ErrorText(err))
	}
	return plan, purged, err
}

func (f *revertFlags) print(stdout io.Writer, plan []nats.Reversion) error {
	out := bufio.NewWriter(stdout) // keeps the first error for Flush
	for _, r := range plan {
		key := fanout.SubjectForm(r.Key)
		switch {
		case f.JSON:
			printReversionJSON(out, r)
		case f.DryRun && r.Target.Revision == 0:
			fmt.Fprintf(out, "would delete %s\n%s", key, linediff.Unified("", "", r.Current.Value, nil))
		case f.DryRun:
			fmt.Fprintf(out, "would restore %s from revision %d\n%s", key, r.Target.Revision, linediff.Unified("", "", r.Current.Value, r.Target.Value))
		case r.Target.Revision == 0:
			fmt.Fprintf(out, "deleted %s\n", key)
		default:
			fmt.Fprintf(out, "restored %s from revision %d\n", key, r.Target.Revision)
		}
	}
	return connect.PrintError(out.Flush())
}

func printReversionJSON(out io.Writer, r nats.Reversion) {
	line := struct {
		Key   string `json:"key"`
		Op    string `json:"op"`
		IfRev uint64 `json:"if_rev"`
		From  uint64 `json:"from_revision,omitempty"`
		jsonValue
	}{Key: fanout.SubjectForm(r.Key), Op: "delete", IfRev: r.Current.Revision, From: r.Target.Revision}
	if r.Target.Revision != 0 {
		line.Op, line.jsonValue = "put", jsonValueOf(r.Target.Value)
	}
	encoder := json.NewEncoder(out)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(line) // only the writer can fail, and the caller checks it
}
