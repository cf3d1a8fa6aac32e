package planner

import (
	"context"
	"io"
	"slices"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/nats"
)

// Planner finds, checks and writes the changes that make the stored keys equal some entries. import
// and deploy share it. Its methods need the session that [request.Request.Send] opens.
type Planner struct {
	*request.Request
	Root   string // the prefix of all entries; may be empty unless Deletes is set
	Wanted map[string]keyfile.Entry
	Parsed [][]string // the wanted keys of each file whose order is kept, in that order

	Deletes bool    // the other keys under Root
	Missing bool    // only create keys
	Retype  bool    // see [RetypeFlag]
	InParts bool    // several revisions are allowed
	IfRev   *uint64 // no key that the plan touches may have changed since
	TTL     TTLRule
	Advice  request.Advice

	// KeepsFiles leaves the mark on a whole file that an entry overwrites, so it stays in its folder.
	KeepsFiles bool

	// Review applies the command's own rules to each plan, and may change it. It may be nil.
	Review func(context.Context, *Plan) error

	Progress *show.Progress
	Reporter *connect.Reporter
}

// Plan compares the entries with the stored keys, checks the result, and reports the keys that it
// skips.
func (p *Planner) Plan(ctx context.Context) (*Plan, error) {
	return p.planReporting(ctx, p.Reporter)
}

// Replan is like Plan, but does not repeat its messages.
func (p *Planner) Replan(ctx context.Context) (*Plan, error) {
	return p.planReporting(ctx, connect.NewReporter("", io.Discard))
}

func (p *Planner) planReporting(ctx context.Context, reporter *connect.Reporter) (*Plan, error) {
	c := p.Session.Client
	d, err := p.compare(ctx)
	if err != nil {
		return nil, err
	}
	p.Progress.End()
	if p.Missing {
		if err := d.onlyMissing(ctx, p.Session, p.Root, p.Wanted); err != nil {
			return nil, err
		}
	}
	keys := d.unsealedKeys()
	if len(keys) == 0 {
		if keys, err = d.shadowedKeys(ctx, c); err != nil {
			return nil, err
		}
	}
	if len(keys) > 0 { // unlike a wrong value, that could not be undone
		return nil, connect.UsageErrorf("this would replace the sealed value of %s with clear text, so nothing was written; "+
			"copy the sealed form from watchcast export into the file, or set the key with watchcast put --seal and import only the others", show.Keys(keys))
	}
	if err := d.checkSealed(); err != nil {
		return nil, err
	}
	if !p.Missing {
		if err := p.checkRetype(ctx, d); err != nil {
			return nil, err
		}
	}
	if p.Review != nil {
		if err := p.Review(ctx, d); err != nil {
			return nil, err
		}
	}
	if err := p.addPlaces(ctx, d, reporter); err != nil {
		return nil, err
	}
	d.ReportSkipped(reporter.Printf)
	if p.IfRev != nil {
		err = d.requireNoRestore(ctx, c, *p.IfRev)
	}
	if err == nil && p.IfRev != nil {
		err = d.requireUnchanged(ctx, c, *p.IfRev)
	}
	return d, err
}

func (p *Planner) compare(ctx context.Context) (*Plan, error) {
	deleteUnder := ""
	if p.Deletes {
		deleteUnder = p.Root
	}
	return compare(ctx, p.Session.Client, p.Wanted, deleteUnder, p.TTL, p.Progress)
}

// CheckFits rejects operations that cannot be sent in one request, unless several are allowed.
func (p *Planner) CheckFits(ctx context.Context, operations []nats.Operation) error {
	if err := p.CheckOneRequest(operations); err != nil && !p.InParts {
		return p.Advice.Explain(ctx, err)
	}
	return nil
}

// CheckDryRun is CheckFits for a dry run. A plan is usually applied with --if-rev, whose conditions
// also take room.
func (p *Planner) CheckDryRun(ctx context.Context, d *Plan) error {
	operations := d.Batch()
	if err := p.CheckFits(ctx, operations); err != nil {
		return err
	}
	for i, change := range d.Changes {
		operations[i].IfRevision = new(change.OldRevision)
	}
	if p.CheckFits(ctx, operations) != nil {
		p.Reporter.Printf("with --if-rev, this change would be too large for one revision")
	}
	return nil
}

// PrintPlan prints the result of a dry run. Scripts capture both streams, so unless a person is
// watching, a first import, which finds none of its keys, prints only the plan.
func (p *Planner) PrintPlan(d *Plan, stdout io.Writer) error {
	if p.JSON {
		return d.printJSON(stdout)
	}
	if len(d.Changes) == 0 {
		p.Reporter.Printf("nothing would change; %s unchanged%s", show.Count(d.Unchanged, "key"), d.andKept())
		return nil
	}
	if err := d.Print(stdout); err != nil {
		return err
	}
	changesExistingKey := slices.ContainsFunc(d.Changes, func(c Change) bool { return c.Exists })
	if show.IsTerminal(p.Reporter.Output) || p.Missing || d.Unchanged > 0 || changesExistingKey {
		p.Reporter.Printf("%s planned at revision %d; apply with --if-rev %[2]d", show.Count(len(d.Changes), "change"), d.Revision)
	}
	return nil
}
