package keys

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/rollout"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/authorname"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
)

const deployText = `Makes the keys under a prefix equal a tree of files, in one revision. With --rollout, it waits for the consumers, and rolls back if one fails.

    watchcast deploy config/ --prefix shop --dry-run  # env/prod.yaml holds the keys under shop.env.prod
    watchcast deploy config/ --prefix shop -m "$GIT_COMMIT" --rollout status.shop
    watchcast deploy shop.yaml --prefix shop          # a single file holds the keys under shop

A file that is not JSON, YAML, TOML, .env or .properties becomes one key with its whole name. Hidden files are skipped. Keys that the tree lacks are deleted, except those that are sealed or have a TTL. Deploys take turns, under the lock locks.FIRST_TOKEN.deploy.

It waits for the consumers that read a changed key, or for all consumers of the prefix if nothing changes. If one rejects the change or is late, it undoes its own revision, except for keys that somebody has changed since, and waits again. If it is interrupted, it prints the command that undoes it.

Exit codes: 0 deployed; 1 failed or interrupted; 2 usage error, or the tree is rejected and nothing was written; 4 keys have changed since --if-rev, or kept changing; 5 a dry run with --exit-code found changes; 6 a consumer rejected the change, which was rolled back; 7 a consumer was late, gone or missing, and the change was rolled back; 8 the rollback failed or was not confirmed.`

type deployFlags struct {
	Prefix   string   `env:"-" placeholder:"KEY" help:"The prefix whose keys the tree replaces. Required."`
	Raw      []string `env:"-" sep:"none" placeholder:"GLOB" help:"Store each file whose path in the tree or base name matches as one key, whatever its format. May be repeated."`
	DryRun   bool     `name:"dry-run" short:"n" env:"-" help:"Write nothing; print each key that would be set (+), changed (~) or deleted (-), with a diff of long values."`
	ExitCode bool     `name:"exit-code" env:"-" help:"With --dry-run, exit with code 5 if anything would change."`
	IfRev    *uint64  `name:"if-rev" env:"-" placeholder:"REVISION" help:"Write nothing if a key that the deploy would touch has changed since this revision, which --dry-run prints."`
	From     string   `arg:"" name:"path" help:"Directory or file."`
	rollout.DeployFlags
	retypeFlag
	messageFlag
	request
}

// deployLockTTL is how long a deploy that was killed delays the next one.
const deployLockTTL = 15 * time.Second

// deployAdvice does not offer parts, because a deploy is always one revision.
var deployAdvice = batchAdvice{
	tooLarge:  "change less at a time, or deploy each folder under its own prefix",
	forbidden: "allow this user to send batches",
	contended: "try again",
}

// deployment is one run of watchcast deploy: an import with --delete, under a lock, and a rollout.
type deployment struct {
	flags *deployFlags
	*planner
	tree   *tree
	stdout io.Writer

	client    *nats.Client
	consumers *rollout.Consumers // nil without --rollout
	written   *Differences
}

// Deploy is the command watchcast deploy.
func Deploy(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	const name = "watchcast deploy"
	f := &deployFlags{}
	if code, done := connect.ParseFlags(f, name, deployText, connect.KeyAdvice, args, stdout, stderr); done {
		return code
	}
	stdout, stderr = connect.WithoutSIGPIPE(stdout), connect.WithoutSIGPIPE(stderr) // a reader that exits must not prevent a rollback
	f.watches = !f.DryRun
	d := &deployment{flags: f, stdout: stdout, planner: &planner{
		request: &f.request, deletes: true, retype: f.Retype, ifRev: f.IfRev, advice: deployAdvice,
		progress: newProgress(stderr), reporter: connect.NewReporter(name, stderr),
	}}
	if err := d.read(ctx); err != nil {
		return connect.ExitCode(name, err, stderr)
	}
	ctx, stop := connect.CancelOnHangup(ctx)
	defer stop()
	var outcome atomic.Int32 // send may abandon its goroutine
	failure := f.send(ctx, name, stderr, func(c *nats.Client) error {
		d.client = c
		run := d.run
		if f.DryRun {
			run = d.dryRun
		}
		code, err := run(ctx)
		outcome.Store(int32(code))
		return err
	})
	return cmp.Or(int(outcome.Load()), failure)
}

// read checks the flags, and reads the tree.
func (d *deployment) read(ctx context.Context) (err error) {
	f := d.flags
	if err := cmp.Or(cli.CheckNoSeal(), f.Check()); err != nil {
		return connect.UsageErrorf("%w", err)
	}
	if f.Prefix == "" || f.Prefix == ">" {
		return connect.UsageErrorf("pass --prefix with a key, such as shop; a deploy deletes the keys under it that the tree lacks")
	}
	if f.ExitCode && !f.DryRun {
		return connect.UsageErrorf("--exit-code needs --dry-run")
	}
	if d.root, err = parsePrefix(f.Prefix); err != nil {
		return err
	}
	d.tree, err = readTree(ctx, f.From, d.root, f.Raw)
	if ctx.Err() != nil {
		return errors.New("interrupted; nothing was written")
	}
	if err != nil {
		return connect.UsageErrorf("%w", err)
	}
	d.wanted, d.parsed = d.tree.entries, d.tree.keysInOrder()
	for _, glob := range d.tree.unmatched {
		d.reporter.Printf("--raw %s matches no file; pass a base name, or a path inside %s", cli.ShellQuote(glob), f.From)
	}
	return nil
}

func (d *deployment) dryRun(ctx context.Context) (code int, _ error) {
	defer d.progress.end()
	plan, err := d.plan(ctx)
	if err != nil {
		return 0, err
	}
	err = connect.PrintError(d.printPlan(plan, d.stdout))
	err = cmp.Or(err, d.checkLargestValue(plan), d.checkDryRun(ctx, plan), d.checkRollbackFits(plan))
	if err == nil && d.flags.ExitCode && plan.differs() {
		code = cli.Differs
	}
	return code, err
}

// run deploys the tree. Unless code is 0, it takes the place of the error's exit code.
func (d *deployment) run(ctx context.Context) (code int, _ error) {
	held, err := d.takeTurn(ctx)
	if err != nil {
		return 0, err
	}
	defer connect.WaitAtMost(connect.ReleaseTimeout, held.Release)
	if len(d.flags.Rollout) > 0 {
		var stop func()
		d.consumers, stop = d.flags.Follow(ctx, d.client, d.flags.Timeout, d.reporter) // it loads while the plan is made
		defer stop()
	}
	if err := d.write(ctx, held); err != nil {
		return 0, err
	}
	if d.consumers == nil {
		d.printAdvice(ctx)
		return cli.OK, nil
	}
	revision := d.written.writtenAt
	if revision != 0 {
		d.reporter.Printf("wrote revision %d; waiting for the consumers", revision)
	}
	result, err := d.consumers.Await(ctx, d.change(d.written))
	switch {
	case ctx.Err() != nil:
		d.printUndo(ctx, ctx.Err())
		return 0, partialError{errors.New("interrupted; the tree is deployed, but its consumers have not confirmed it")}
	case err != nil:
		d.reporter.Printf("%s", connect.ErrorText(err))
	case result.Awaited > 0:
		d.printResult(result.Text)
	case result.Code != cli.OK:
		d.reporter.Printf("every affected consumer has stopped, and none has confirmed the change")
	case revision == 0:
		d.reporter.Printf("no reporting consumer reads a key under %s", fanout.SubjectForm(d.root))
	default:
		d.reporter.Printf("no reporting consumer reads a changed key")
	}
	switch {
	case result.Code == cli.OK:
		d.printAdvice(ctx)
	case revision == 0:
		d.reporter.Printf("this deploy has changed nothing, so there is nothing to roll back")
	default:
		if err := d.rollBack(ctx); err != nil {
			return cli.NoRollback, partialError{err}
		}
	}
	return result.Code, nil
}

// takeTurn waits for any other deploy of the team, for as long as that takes.
func (d *deployment) takeTurn(ctx context.Context) (*lock.Lock, error) {
	team, _, _ := strings.Cut(d.root, ".")
	name := "locks." + team + ".deploy"
	trying, cancel := context.WithTimeout(ctx, d.flags.Timeout)
	defer cancel()
	held, err := connect.AcquireLock(trying, d.client, name, deployLockTTL, true)
	if errors.Is(err, lock.ErrHeld) {
		d.reporter.Printf("waiting for the lock %s, which is held by %s", fanout.SubjectForm(name), connect.LockHolder(ctx, d.client, name))
		held, err = connect.AcquireLock(ctx, d.client, name, deployLockTTL, false)
	} else if err != nil && trying.Err() != nil {
		err = fmt.Errorf("no node replied within %v; nothing was written", d.flags.Timeout)
	}
	if err != nil && ctx.Err() != nil {
		err = partialError{errors.New("interrupted; nothing was written")}
	}
	return held, err
}

// write makes the keys equal the tree, prints the summary, and sets d.written.
func (d *deployment) write(ctx context.Context, held *lock.Lock) (err error) {
	defer d.progress.end()
	check := func(plan *Differences, err error) (*Differences, error) {
		if err != nil {
			return nil, err
		}
		if err := cmp.Or(d.checkLargestValue(plan), d.checkFits(ctx, plan.Batch()), d.checkRollbackFits(plan)); err != nil {
			return nil, err
		}
		if d.consumers != nil {
			if err := d.consumers.Prepare(ctx, d.change(plan)); err != nil {
				return nil, fmt.Errorf("nothing was written: %s", connect.ErrorText(err))
			}
		}
		if held.Context().Err() != nil {
			return nil, errors.New("nothing was written, because the lock was lost; try again")
		}
		return plan, nil
	}
	if d.written, err = check(d.plan(ctx)); err != nil {
		return err
	}
	written, err := d.planner.write(d.flags.withMessage(ctx), d.written, func(ctx context.Context) (*Differences, error) {
		return check(d.replan(ctx))
	})
	if err == nil {
		// Unlike an import, a deploy does not verify a write that had no guard. The lock excludes other
		// deploys, and a simultaneous change by hand must not prevent the wait and the rollback.
		d.written.written = cmp.Or(d.written.written, d.written.writtenAt)
		if err := d.written.Summary(d.stdout, d.JSON, d.reporter.Printf); err != nil { // the consumers matter more
			d.reporter.Printf("%v", connect.PrintError(err))
		}
	} else if written {
		d.printUndo(ctx, err)
	}
	return err
}

// checkLargestValue names the file with a value that would not fit in a request even by itself.
func (d *deployment) checkLargestValue(plan *Differences) error {
	i, limit := plan.largest(), d.maxPayload()
	if i < 0 || len(plan.Changes[i].Value) <= limit {
		return nil
	}
	c := plan.Changes[i]
	return &nats.Error{Code: nats.CodeTooLarge, Description: fmt.Sprintf(
		"%s: the value of %s is %d bytes, more than the NATS server accepts; nothing was written; remove it from the tree, or raise the nodes' --max-payload",
		location(d.tree.files[c.Key], d.tree.entries[c.Key]), fanout.SubjectForm(c.Key), len(c.Value))}
}

// checkRollbackFits rejects a plan whose old values would not fit in one request.
func (d *deployment) checkRollbackFits(plan *Differences) error {
	if len(d.flags.Rollout) == 0 || len(plan.Changes) == 0 {
		return nil
	}
	size, limit := payloadSize(rollbackOperations(undoSteps(plan.Changes, math.MaxInt64))), d.maxPayload()-authorname.MaxMessageBytes
	if size <= limit {
		return nil
	}
	return &nats.Error{Code: nats.CodeTooLarge, Description: fmt.Sprintf(
		"a rollback would not fit in one revision (the old values take %d bytes; the limit is %d); nothing was written; change less at a time, or omit --rollout", size, limit)}
}

func (d *deployment) change(plan *Differences) rollout.Change {
	change := rollout.Change{Prefix: fanout.SubjectForm(d.root), Keys: make(map[string]uint64, len(plan.Changes))}
	for _, c := range plan.Changes {
		change.Keys[c.Key] = plan.writtenAt
	}
	return change
}

// printAdvice prints the commands that may follow a successful deploy.
func (d *deployment) printAdvice(ctx context.Context) {
	d.printUndo(ctx, nil)
	d.printPurgeHints(ctx, d.client, d.reporter, d.written.Changes...)
}

func (d *deployment) printUndo(ctx context.Context, failure error) {
	d.printUndoOfPlan(ctx, d.written, failure)
}

// printResult prints what watchcast rollout would. With --json, standard output has only the summary
// of the write.
func (d *deployment) printResult(text string) {
	out := d.stdout
	if d.flags.JSON {
		out = d.reporter.Output
	}
	fmt.Fprint(out, text) // the exit code is about the keys, so a closed output must not change it
}
