package deploy

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync/atomic"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/rollout"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/deploykey"
	"github.com/watchcast/watchcast/nats"
)

const deployText = `Makes the keys under a prefix equal a tree of files, in one revision. With --rollout, it waits for the consumers, and rolls back if one fails.

    watchcast deploy config/ --prefix shop --dry-run  # env/prod.yaml holds the keys under shop.env.prod
    watchcast deploy config/ --prefix shop -m "$GIT_COMMIT" --rollout status.shop
    watchcast deploy shop.yaml --prefix shop          # a single file holds the keys under shop

A map in JSON, YAML, TOML, .env or .properties becomes one key per entry, and any other file is stored unchanged in one key. Keys under the prefix that the tree lacks are deleted.

A deploy stops before it overwrites a change by hand, or empties a file. If it prints a command with --overwrite or --retire, run that once, without a path, and then rerun the deploy. The exact rules are in the manual, in docs/reference/deploy-rules.md.

Exit codes: 0 deployed; 1 failed or interrupted; 2 usage error, or the tree is rejected and nothing was written; 4 a conflict, or keys have changed since --if-rev or kept changing; 5 a dry run with --exit-code found changes; 6 a consumer rejected the change, which was rolled back; 7 a consumer was late or crashed, and the change was rolled back; 8 the rollback failed or was not confirmed; 9 deployed but not confirmed, and a rollback would not help.`

type deployFlags struct {
	Prefix   string  `env:"-" placeholder:"KEY" help:"The prefix whose keys the tree replaces. Required."`
	DryRun   bool    `name:"dry-run" short:"n" env:"-" help:"Write nothing; print each key that would be set (+), changed (~) or deleted (-), and what would stop the deploy."`
	ExitCode bool    `name:"exit-code" env:"-" help:"With --dry-run, exit with code 5 if anything would change."`
	IfRev    *uint64 `name:"if-rev" env:"-" placeholder:"REVISION" help:"Write nothing if a key that the deploy would touch has changed since this revision, which --dry-run prints."`
	Force    bool    `env:"-" help:"Deploy even if that overwrites somebody's change, or empties a file or a consumer's pattern."`
	InParts  bool    `name:"in-parts" env:"-" help:"Use several revisions if the change does not fit in one. That has no rollback, so it excludes --rollout."`
	treeFlags
	rollout.DeployFlags
	noteFlags
	planner.RetypeFlag
	request.MessageFlag
	request.Request
}

var deployAdvice = request.Advice{
	TooLarge:  "change less at a time, or deploy once with --in-parts and without --rollout",
	Forbidden: "allow this user to send batches",
	Contended: "try again",
}

// Deploy is the command watchcast deploy.
func Deploy(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	const name = "watchcast deploy"
	f := &deployFlags{}
	if code, done := connect.ParseFlags(f, name, deployText, connect.KeyAdvice, args, stdout, stderr); done {
		return code
	}
	stdout, stderr = connect.WithoutSIGPIPE(stdout), connect.WithoutSIGPIPE(stderr) // a reader that exits must not prevent a rollback
	f.Watches = !f.DryRun || len(f.Rollout) > 0
	d := &deployment{flags: f, stdout: stdout, Planner: &planner.Planner{
		Request: &f.Request, Deletes: true, Retype: f.Retype, IfRev: f.IfRev, InParts: f.InParts, Advice: deployAdvice,
		Progress: show.NewProgress(stderr), Reporter: connect.NewReporter(name, stderr),
	}}
	d.Review = d.review
	if err := d.read(ctx); err != nil {
		return connect.ExitCode(name, err, stderr)
	}
	run := d.run
	switch {
	case f.hasNotes():
		run = d.writeNotes
	case f.DryRun:
		run = d.dryRun
	}
	ctx, stop := connect.CancelOnHangup(ctx)
	defer stop()
	var outcome atomic.Int32 // Send may abandon its goroutine
	failure := f.Send(ctx, name, stderr, func(c *nats.Client) error {
		d.client, d.store = c, &recordStore{session: f.Session, root: d.Root}
		code, err := run(ctx)
		outcome.Store(int32(code))
		return err
	})
	return cmp.Or(int(outcome.Load()), failure)
}

// read checks the flags, and reads the tree.
func (d *deployment) read(ctx context.Context) (err error) {
	f := d.flags
	if err := cmp.Or(cli.CheckNoSeal(), f.Check(), f.checkCombination()); err != nil {
		return connect.UsageErrorf("%w", err)
	}
	if d.Root, err = request.ParsePrefix(f.Prefix); err != nil {
		return err
	}
	if key := deploykey.Record(d.Root); fanout.CheckKey(key) != nil || isUnder(key, d.Root) {
		return connect.UsageErrorf("--prefix is too long, or contains the deploy's own lock; pass another one")
	}
	if f.hasNotes() {
		d.notes, err = f.parseNotes(d.Root)
		return err
	}
	if d.tree, err = f.readTree(ctx, d.Root, d.Reporter); err != nil {
		return err
	}
	d.Wanted, d.Parsed = d.tree.entries, d.tree.keysInOrder()
	return nil
}

func (f *deployFlags) checkCombination() error {
	switch {
	case f.Prefix == "" || f.Prefix == ">":
		return errors.New("pass --prefix with a key, such as shop; a deploy deletes the keys under it that the tree lacks")
	case f.hasNotes() && (f.From != "" || f.DryRun):
		return errors.New("--overwrite and --retire deploy nothing, so they take neither a path nor --dry-run; run the command as it was printed, and then rerun the deploy")
	case !f.hasNotes() && f.From == "":
		return errors.New("pass the directory or the file to deploy")
	case f.ExitCode && !f.DryRun:
		return errors.New("--exit-code needs --dry-run")
	case f.InParts && len(f.Rollout) > 0:
		return errors.New("--in-parts has no rollback, so it excludes --rollout; deploy once without --rollout, and then once without --in-parts")
	}
	return nil
}
