package deploy

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/rollout"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/authorname"
	"github.com/watchcast/watchcast/internal/kv/deploykey"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
)

const deployText = `Makes the keys under a prefix equal a tree of files, in one revision. With --rollout, it waits for the consumers, and rolls back if one fails.

    watchcast deploy config/ --prefix shop --dry-run  # env/prod.yaml holds the keys under shop.env.prod
    watchcast deploy config/ --prefix shop -m "$GIT_COMMIT" --rollout status.shop
    watchcast deploy shop.yaml --prefix shop          # a single file holds the keys under shop

A file that is not JSON, YAML, TOML, .env or .properties becomes one key with its whole name. Hidden files are skipped. Deploys take turns, under the lock locks.FIRST_TOKEN.deploy.

Keys that the tree lacks are deleted, except those that have a TTL, were sealed by hand, or are under a longer prefix with its own deploy. It stops before it undoes what somebody has changed since the last deploy, or loses the keys of an empty file. With --rollout, it also stops if the file of a consumer's layer is gone.

It waits for the consumers that read a changed key, or for all consumers of the prefix if nothing changes. If one rejects the change or is late, it undoes its own revision, except for keys that somebody has changed since, and waits again. If it is interrupted, it prints the command that undoes it.

Exit codes: 0 deployed; 1 failed or interrupted; 2 usage error, or the tree is rejected and nothing was written; 4 it would undo somebody's change, or keys have changed since --if-rev or kept changing; 5 a dry run with --exit-code found changes; 6 a consumer rejected the change, which was rolled back; 7 a consumer was late, gone or missing, and the change was rolled back; 8 the rollback failed or was not confirmed; 9 deployed but not confirmed, and a rollback would not help.`

type deployFlags struct {
	Prefix   string  `env:"-" placeholder:"KEY" help:"The prefix whose keys the tree replaces. Required."`
	DryRun   bool    `name:"dry-run" short:"n" env:"-" help:"Write nothing; print each key that would be set (+), changed (~) or deleted (-), with a diff of long values."`
	ExitCode bool    `name:"exit-code" env:"-" help:"With --dry-run, exit with code 5 if anything would change."`
	IfRev    *uint64 `name:"if-rev" env:"-" placeholder:"REVISION" help:"Write nothing if a key that the deploy would touch has changed since this revision, which --dry-run prints."`
	Force    bool    `env:"-" help:"Deploy even if that undoes somebody's change, takes over a longer prefix, or empties a file or a layer."`
	treeFlags
	rollout.DeployFlags
	planner.RetypeFlag
	request.MessageFlag
	request.Request
}

// deployLockTTL is how long a deploy that was killed delays the next one.
const deployLockTTL = 15 * time.Second

// deployAdvice does not offer parts, because a deploy is always one revision.
var deployAdvice = request.Advice{
	TooLarge:  "change less at a time, or deploy each folder under its own prefix",
	Forbidden: "allow this user to send batches",
	Contended: "try again",
}

// deployment is one run of watchcast deploy: an import with --delete, under a lock and with a record
// of the last one, and a rollout.
type deployment struct {
	flags *deployFlags
	*planner.Planner
	tree   *tree
	stdout io.Writer

	client    *nats.Client
	held      *lock.Lock // nil in a dry run
	records   *recordStore
	last      deployRecord       // as this deploy found it
	findings                     // of the latest plan
	consumers *rollout.Consumers // nil without --rollout
	written   *planner.Plan
}

// Deploy is the command watchcast deploy.
func Deploy(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	const name = "watchcast deploy"
	f := &deployFlags{}
	if code, done := connect.ParseFlags(f, name, deployText, connect.KeyAdvice, args, stdout, stderr); done {
		return code
	}
	stdout, stderr = connect.WithoutSIGPIPE(stdout), connect.WithoutSIGPIPE(stderr) // a reader that exits must not prevent a rollback
	f.Watches = !f.DryRun
	d := &deployment{flags: f, stdout: stdout, Planner: &planner.Planner{
		Request: &f.Request, Deletes: true, Retype: f.Retype, IfRev: f.IfRev, Advice: deployAdvice,
		Progress: show.NewProgress(stderr), Reporter: connect.NewReporter(name, stderr),
	}}
	d.Review = d.applyRules
	if err := d.read(ctx); err != nil {
		return connect.ExitCode(name, err, stderr)
	}
	ctx, stop := connect.CancelOnHangup(ctx)
	defer stop()
	var outcome atomic.Int32 // send may abandon its goroutine
	failure := f.Send(ctx, name, stderr, func(c *nats.Client) error {
		d.client, d.records = c, &recordStore{client: c, root: d.Root}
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
	if d.Root, err = request.ParsePrefix(f.Prefix); err != nil {
		return err
	}
	if d.tree, err = f.readTree(ctx, d.Root, d.Reporter); err != nil {
		return err
	}
	d.Wanted, d.Parsed = d.tree.entries, d.tree.keysInOrder()
	return nil
}

func (d *deployment) dryRun(ctx context.Context) (code int, err error) {
	defer d.Progress.End()
	if d.last, err = d.records.load(ctx); err != nil {
		return 0, err
	}
	plan, err := d.Plan(ctx)
	if err != nil {
		return 0, err
	}
	d.printKept(d.Reporter)
	plan.Undoes = make(map[string]planner.Hotfix)
	for _, h := range d.hotfixes {
		plan.Undoes[h.Key] = h
	}
	err = connect.PrintError(d.PrintPlan(plan, d.stdout))
	if conflict := d.conflict(); conflict != nil && !d.flags.Force {
		d.Reporter.Printf("a deploy would stop: %s", conflict.Description)
	}
	err = cmp.Or(err, d.checkLargestValue(plan), d.CheckDryRun(ctx, plan), d.checkRollbackFits(plan))
	if err == nil && d.flags.ExitCode && plan.Differs() {
		code = cli.Differs
	}
	return code, err
}

// run deploys the tree. Unless code is 0, it takes the place of the error's exit code.
func (d *deployment) run(ctx context.Context) (code int, err error) {
	if d.held, err = d.takeTurn(ctx); err != nil {
		return 0, err
	}
	defer func() { connect.WaitAtMost(connect.ReleaseTimeout, d.held.Release) }() // a rollback may take it again
	if len(d.flags.Rollout) > 0 {
		var stop func()
		d.consumers, stop = d.flags.Follow(ctx, d.client, d.flags.Timeout, d.Reporter) // it loads while the plan is made
		defer stop()
	}
	if d.last, err = d.records.load(ctx); err != nil {
		return 0, err
	}
	if err := d.write(ctx); err != nil {
		return 0, err
	}
	record := d.nextRecord(d.written).at(d.written.WrittenAt)
	if d.consumers == nil {
		d.finish(ctx, record)
		return cli.OK, nil
	}
	return d.confirm(ctx, record)
}

// confirm waits for the consumers of the deploy that record describes, and rolls it back if that
// would help them.
func (d *deployment) confirm(ctx context.Context, record deployRecord) (code int, _ error) {
	revision := d.written.WrittenAt
	d.saveRecord(ctx, record)
	if revision != 0 {
		d.Reporter.Printf("wrote revision %d; waiting for the consumers", revision)
	}
	result, err := d.consumers.Await(ctx, d.change(d.written), d.earlierChanges(ctx))
	switch {
	case ctx.Err() != nil:
		d.printUndo(ctx, ctx.Err())
		return 0, request.Partial(errors.New("interrupted; the tree is deployed, but its consumers have not confirmed it"))
	case err != nil:
		d.Reporter.Printf("%s", connect.ErrorText(err))
	case result.Awaited > 0:
		d.printResult(result.Text)
	case result.Code != cli.OK:
		d.Reporter.Printf("every affected consumer has stopped, and none has confirmed the change")
	case revision == 0:
		d.Reporter.Printf("no reporting consumer reads a key under %s", fanout.SubjectForm(d.Root))
	default:
		d.Reporter.Printf("no reporting consumer reads a changed key")
	}
	switch {
	case result.Code == cli.OK:
		record.Unconfirmed, record.Interrupted = 0, nil
		d.finish(ctx, record)
		return cli.OK, nil
	case revision == 0:
		d.finish(ctx, record)
		d.printEarlierUndos(remember(d.last.Interrupted, d.last.Unconfirmed))
		return cli.Unconfirmed, errors.New("the tree was already deployed, but its consumers have not confirmed it")
	case result.Code == cli.Unconfirmed:
		if result.OnlyEarlier {
			record.Unconfirmed, record.Interrupted = 0, d.last.Interrupted
		}
		d.finish(ctx, record)
		d.printEarlierUndos(d.last.Interrupted)
		return cli.Unconfirmed, errors.New("the tree is deployed, but not confirmed; a rollback would not help these consumers, which had failed before it")
	}
	if err := d.rollBack(ctx); err != nil {
		return cli.NoRollback, request.Partial(err)
	}
	d.printEarlierUndos(d.last.Interrupted)
	return result.Code, nil
}

// earlierChanges returns what earlier deploys have left unconfirmed. If the history does not
// know the keys of one, the whole prefix stands in for them.
func (d *deployment) earlierChanges(ctx context.Context) (changes []rollout.Change) {
	if !d.written.Differs() { // it may have added ranks, but still has to check every consumer
		return []rollout.Change{{Prefix: fanout.SubjectForm(d.Root)}}
	}
	for _, revision := range d.last.Interrupted {
		change := rollout.Change{Prefix: fanout.SubjectForm(d.Root), Keys: make(map[string]uint64)}
		if keys, known, _ := keysOfRevision(ctx, d.client, d.written.Pattern, revision); known {
			for _, key := range keys {
				change.Keys[key] = revision
			}
		}
		changes = append(changes, change)
	}
	return changes
}

// printEarlierUndos prints the commands that undo earlier deploys, newest first.
func (d *deployment) printEarlierUndos(revisions []uint64) {
	for _, revision := range slices.Backward(slices.Compact(revisions)) {
		if revision != 0 {
			d.Reporter.Printf("to undo the unconfirmed deploy of revision %d: %s", revision, d.RevertCommand(d.written.Pattern, "--only", fmt.Sprint(revision)))
		}
	}
}

// takeTurn waits for any other deploy of the team, for as long as that takes.
func (d *deployment) takeTurn(ctx context.Context) (*lock.Lock, error) {
	name := deploykey.Lock(d.Root)
	trying, cancel := context.WithTimeout(ctx, d.flags.Timeout)
	defer cancel()
	held, err := connect.AcquireLock(trying, d.client, name, deployLockTTL, true)
	if errors.Is(err, lock.ErrHeld) {
		d.Reporter.Printf("waiting for the lock %s, which is held by %s", fanout.SubjectForm(name), connect.LockHolder(ctx, d.client, name))
		held, err = connect.AcquireLock(ctx, d.client, name, deployLockTTL, false)
	} else if err != nil && trying.Err() != nil {
		err = fmt.Errorf("no node replied within %v; nothing was written", d.flags.Timeout)
	}
	if err != nil && ctx.Err() != nil {
		err = request.Partial(errors.New("interrupted; nothing was written"))
	}
	return held, err
}

// write makes the keys equal the tree, prints the summary, and sets d.written.
func (d *deployment) write(ctx context.Context) error {
	defer d.Progress.End()
	plan, err := d.Plan(ctx)
	if err == nil {
		err = d.prepare(ctx, plan)
	}
	if err != nil {
		return err
	}
	d.written = plan
	d.printKept(d.Reporter)
	written, err := d.Planner.Write(d.flags.WithMessage(ctx), plan, func(ctx context.Context) (*planner.Plan, error) {
		next, err := d.Replan(ctx)
		if err != nil {
			return nil, err
		}
		return next, d.prepare(ctx, next)
	})
	switch {
	case err == nil:
		// Unlike an import, a deploy does not verify a write that had no guard. The lock excludes other
		// deploys, and a simultaneous change by hand must not prevent the wait and the rollback.
		plan.Settled = cmp.Or(plan.Settled, plan.WrittenAt)
		d.printSummary()
	case written:
		d.printUndo(ctx, err)
	default: // or the next deploy could mistake somebody's change for this one's write
		d.warn(ctx, d.records.restore(context.WithoutCancel(ctx), d.held))
	}
	return err
}

// prepare checks a plan, and announces its write in the record.
func (d *deployment) prepare(ctx context.Context, plan *planner.Plan) error {
	if err := cmp.Or(d.checkLargestValue(plan), d.CheckFits(ctx, plan.Batch()), d.checkRollbackFits(plan)); err != nil {
		return err
	}
	if conflict := d.conflict(); conflict != nil && !d.flags.Force {
		return conflict
	}
	if d.consumers != nil {
		if err := d.consumers.Prepare(ctx, d.change(plan)); err != nil {
			return fmt.Errorf("nothing was written: %s", connect.ErrorText(err))
		}
		if err := cmp.Or(d.checkLayers(plan), checkFiles(d.tree, plan, slices.Concat(d.consumers.Layers()...), d.Retype)); err != nil {
			return err
		}
	}
	if len(plan.Changes) == 0 {
		return nil
	}
	marked := d.last
	marked.Writing = &intent{Key: fanout.SubjectForm(plan.Changes[0].Key), After: plan.Revision, Then: d.nextRecord(plan)}
	// A quota leaves extra room for the lock, but not for the record, which must not block deploys.
	if err := d.records.save(ctx, d.held, marked); err != nil && !errors.Is(err, nats.ErrQuotaExceeded) {
		return fmt.Errorf("nothing was written: %s; try again", connect.ErrorText(err))
	}
	return nil
}

func (d *deployment) nextRecord(plan *planner.Plan) deployRecord {
	return d.last.afterDeploy(plan, d.Wanted, d.consumers != nil)
}

// saveRecord updates the record after a write. If that fails, the next deploy relies on the intent.
func (d *deployment) saveRecord(ctx context.Context, record deployRecord, replaced ...string) {
	d.warn(ctx, d.records.save(ctx, d.held, record, replaced...))
}

// warn prints an error that does not change the deploy's outcome.
func (d *deployment) warn(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil {
		d.Reporter.Printf("the deploy's record is not up to date: %s", connect.ErrorText(err))
	}
}

// finish records a tree that stays deployed, and prints the commands that may follow.
func (d *deployment) finish(ctx context.Context, record deployRecord) {
	taken := slices.Sorted(maps.Keys(d.shared))
	for _, prefix := range taken {
		d.Reporter.Printf("took over %s, which had its own deploy, because the tree has entries there", fanout.SubjectForm(prefix))
	}
	d.saveRecord(ctx, record, taken...)
	d.printUndo(ctx, ctx.Err())
	planner.PrintPurgeHints(ctx, d.Request, d.Reporter, d.written.Changes...)
}

// maxNamedKeys is how many created, changed and deleted keys a deploy names, each.
const maxNamedKeys = 20

// printSummary prints what the deploy has written, without values, because CI logs are widely read.
func (d *deployment) printSummary() {
	if err := d.written.PrintCounts(d.stdout, d.JSON, d.Reporter.Printf); err != nil { // the consumers matter more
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
	if len(d.hotfixes) > 0 {
		d.Reporter.Printf("replaced what somebody had changed since the last deploy: %s", someHotfixes(d.hotfixes))
	}
}

// checkLargestValue names the file with a value that would not fit in a request even by itself.
func (d *deployment) checkLargestValue(plan *planner.Plan) error {
	i, limit := plan.Largest(), d.MaxPayload()
	if i < 0 || len(plan.Changes[i].Value) <= limit {
		return nil
	}
	c := plan.Changes[i]
	return &nats.Error{Code: nats.CodeTooLarge, Description: fmt.Sprintf(
		"%s: the value of %s is %d bytes, more than the NATS server accepts; nothing was written; remove it from the tree, or raise the nodes' --max-payload",
		location(d.tree.files[c.Key], d.tree.entries[c.Key]), fanout.SubjectForm(c.Key), len(c.Value))}
}

// checkRollbackFits rejects a plan whose old values would not fit in one request.
func (d *deployment) checkRollbackFits(plan *planner.Plan) error {
	if len(d.flags.Rollout) == 0 || len(plan.Changes) == 0 {
		return nil
	}
	size, limit := request.PayloadSize(planner.RollbackOperations(planner.UndoSteps(plan.Changes, math.MaxInt64))), d.MaxPayload()-authorname.MaxMessageBytes
	if size <= limit {
		return nil
	}
	return &nats.Error{Code: nats.CodeTooLarge, Description: fmt.Sprintf(
		"a rollback would not fit in one revision (the old values take %d bytes; the limit is %d); nothing was written; change less at a time, or omit --rollout", size, limit)}
}

func (d *deployment) change(plan *planner.Plan) rollout.Change {
	change := rollout.Change{Prefix: fanout.SubjectForm(d.Root), Keys: make(map[string]uint64, len(plan.Changes)), Incidental: make(map[string]bool)}
	for _, c := range plan.Changes {
		change.Keys[c.Key], change.Incidental[c.Key] = plan.WrittenAt, c.OnlyAddsRank()
	}
	return change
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
