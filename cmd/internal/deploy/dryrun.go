package deploy

import (
	"cmp"
	"context"
	"errors"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/deploykey"
	"github.com/watchcast/watchcast/nats"
)

// dryRun prints the plan, and each reason for which a deploy would stop. Only a fault of the tree
// itself makes it fail, because the others can be gone by the time of the deploy.
func (d *deployment) dryRun(ctx context.Context) (code int, err error) {
	defer d.Progress.End()
	defer d.followReports(ctx)()
	if d.records, err = d.store.load(ctx); errors.Is(err, nats.ErrRequestForbidden) && d.store.denied != nil {
		d.Reporter.Printf("not checking for conflicts: %s", connect.ErrorText(err))
	} else if err != nil {
		return 0, err
	} else if d.records.hasKeys {
		d.printMissingRecord()
	}
	if d.store.denied == nil && d.Session.LacksRightToPut(ctx, deploykey.Record(d.Root)) {
		d.Reporter.Printf("a deploy by this user would stop, because it may not write the record %s", fanout.SubjectForm(deploykey.Record(d.Root)))
	}
	plan, err := d.Plan(ctx)
	if err == nil {
		err = d.readPast(ctx, plan)
	}
	if err != nil {
		return 0, err
	}
	d.printSpared()
	plan.Undoes = make(map[string]planner.Write)
	for _, c := range d.conflicts {
		plan.Undoes[c.key] = c.Write
	}
	printing := connect.PrintError(d.PrintPlan(plan, d.stdout))
	faults := []error{d.checkTree(plan), d.checkSize(ctx, plan), d.checkConflicts()}
	failure := cmp.Or(printing, faults[0], faults[1])
	if d.consumers != nil {
		if d.reports, err = d.consumers.Prepare(ctx, changeOf(plan)); err != nil {
			d.Reporter.Printf("not checking the consumers: %s", connect.ErrorText(err))
		} else {
			faults = append(faults, d.checkReports(plan)...)
		}
	}
	for _, fault := range faults {
		if fault != nil && (failure == nil || fault.Error() != failure.Error()) {
			d.Reporter.Printf("a deploy would stop: %s", describe(fault))
		}
	}
	if failure = cmp.Or(failure, d.CheckDryRun(ctx, plan)); failure == nil && d.flags.ExitCode && plan.Differs() {
		code = cli.Differs
	}
	return code, failure
}

func describe(err error) string {
	if rejection, ok := errors.AsType[*nats.Error](err); ok {
		return rejection.Description
	}
	return connect.ErrorText(err)
}
