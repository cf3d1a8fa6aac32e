package rollout

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// DeployFlags select the consumers that watchcast deploy waits for.
type DeployFlags struct {
	Rollout []string      `env:"-" sep:"none" placeholder:"PREFIX" help:"Wait for the consumers that report under this prefix, and roll back if one fails. May be repeated."`
	Wait    time.Duration `env:"-" placeholder:"TIME" default:"1m" help:"How long consumers may take to apply the change, and again for a rollback (default: ${default})."`
	Expect  int           `env:"-" placeholder:"N" help:"Also roll back unless at least this many consumers report, whether or not the change affects them."`
}

// Check returns an error if the flags are invalid.
func (f DeployFlags) Check() error {
	switch {
	case f.Wait <= 0:
		return fmt.Errorf("--wait is %v; pass a positive duration", f.Wait)
	case f.Expect < 0:
		return fmt.Errorf("--expect is %d; pass a positive number", f.Expect)
	case len(f.Rollout) == 0 && (f.Expect > 0 || f.Wait != time.Minute):
		return errors.New("--wait and --expect need --rollout with the prefix under which the consumers report")
	}
	for _, prefix := range f.Rollout {
		if err := protocol.CheckReportPrefix(prefix); err != nil {
			return fmt.Errorf("--rollout: %w", err)
		}
	}
	return nil
}

// Consumers follows the reports during one deploy. Call Prepare before the write, Await after it,
// and AwaitRollback after undoing it, all from one goroutine.
type Consumers struct {
	fleet    *fleet
	wait     rolloutFlags
	prefixes []string

	// The maps are by the key of a report, in subject form.
	before      map[string]status // of the consumers that were alive before the write
	responded   map[string]bool   // it has reported on the deploy's revision or a later one
	down        map[host]bool     // those that had failed before the write, and whose reports had not expired yet
	anyAffected bool              // the change affects one of those in before
	anyDown     bool              // it affects one of those in down, which then has to confirm it
	deployed    *scope
}

// Follow starts to read the reports and the keys that they describe, until stop is called. timeout
// limits each read.
func (f DeployFlags) Follow(ctx context.Context, client *nats.Client, timeout time.Duration, reporter *connect.Reporter) (_ *Consumers, stop func()) {
	all, stop := follow(ctx, client, reporter, f.Rollout...)
	wait := rolloutFlags{Wait: f.Wait, Expect: f.Expect, Timeout: timeout}
	return &Consumers{fleet: all, wait: wait, prefixes: f.Rollout, responded: make(map[string]bool)}, stop
}

// Prepare notes which consumers are alive, and which are down. It fails if Await could not judge a change, because a
// prefix has no reports, or the keys of an affected consumer cannot be read. It ignores the change's
// revisions.
func (c *Consumers) Prepare(ctx context.Context, change Change) error {
	planned, limit := newScope(change, nil), time.After(c.wait.Timeout)
	for {
		if done, err := c.tryPrepare(planned); done || err != nil {
			return err
		}
		select {
		case <-c.fleet.changed:
		case <-limit:
			return fmt.Errorf("the reports and their keys were not read within %v", c.wait.Timeout)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (c *Consumers) tryPrepare(planned *scope) (done bool, _ error) {
	f := c.fleet
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil || !f.loaded {
		return false, f.err
	}
	c.before, c.anyAffected = make(map[string]status), false
	c.down = make(map[host]bool)
	silent := slices.Clone(c.prefixes)
	for key, consumer := range f.consumers {
		if consumer.invalid != nil || consumer.expired {
			continue
		}
		key = fanout.SubjectForm(key)
		was, detail := f.judge(consumer)
		if consumer.Exited {
			c.down[consumer.host()] = true
		} else {
			c.before[key] = was
		}
		silent = slices.DeleteFunc(silent, func(prefix string) bool { return strings.HasPrefix(key, prefix+".") })
		if !planned.concerns(consumer, c.before[key]) {
			if planned.affects(consumer) && detail == stillLoading { // it may turn out to be current
				return false, nil
			}
			continue
		}
		c.anyAffected = c.anyAffected || !consumer.Exited
		for _, pattern := range consumer.patterns {
			switch h := f.patterns[pattern]; {
			case h == nil:
				return false, fmt.Errorf("the reports contain more than %d patterns", maxPatterns)
			case h.err != nil:
				return false, errors.New(protocol.Printable(h.err.Error(), protocol.MaxReportReason))
			case h.first == "":
				return false, nil
			}
		}
	}
	if len(silent) > 0 {
		return false, fmt.Errorf("no consumer reports under %s; check that prefix, or start the consumers with --report %[1]s", silent[0])
	}
	return true, nil
}

// Layers returns the patterns of each consumer that has a report. Call Prepare first.
func (c *Consumers) Layers() (all [][]string) {
	c.fleet.mu.Lock()
	defer c.fleet.mu.Unlock()
	for _, consumer := range c.fleet.consumers {
		if consumer.invalid == nil && !consumer.expired {
			all = append(all, consumer.patterns)
		}
	}
	return all
}

// Result is the outcome of a wait.
type Result struct {
	Code    int    // cli.OK; cli.Failing or cli.Behind, which call for a rollback; or cli.Unconfirmed
	Awaited int    // how many consumers counted
	Text    string // how many are current, and a line for each of the others

	// OnlyEarlier qualifies cli.Unconfirmed: the change itself is confirmed, but an earlier one is not.
	OnlyEarlier bool
}

// Await waits until the affected consumers are current, one has rejected the change, or --wait has
// passed. It then spends the rest of that time on those that a rollback would not help: first the
// affected ones that were down, and then the consumers of earlier changes.
func (c *Consumers) Await(ctx context.Context, change Change, earlier []Change) (Result, error) {
	began := time.Now()
	c.deployed = newScope(change, c.countsForDeploy)
	c.deployed.needsConfirmation = c.anyAffected
	c.deployed.excuses = func(v verdict) bool { return c.isDown(v) && c.deployed.concerns(v.consumer, c.before[v.Key]) }
	result, err := c.await(ctx, c.deployed, began)
	if err != nil || result.Code != cli.OK {
		return result, err
	}
	returning := func(v verdict) bool {
		return c.countsForDeploy(v) || c.deployed.excuses(v) && !c.hasReturned(v)
	}
	result, err = c.awaitOthers(ctx, newScope(change, returning), began, result)
	if err != nil || result.Code != cli.OK || len(earlier) == 0 {
		return result, err
	}
	var scopes []*scope
	for _, change := range earlier {
		scopes = append(scopes, newScope(change, nil))
	}
	result, err = c.awaitOthers(ctx, newScope(change, func(v verdict) bool {
		_, wasAlive := c.before[v.Key]
		reads := slices.ContainsFunc(scopes, func(s *scope) bool { return s.affects(v.consumer) })
		return returning(v) || reads && (wasAlive || v.hasResult() || c.isDown(v) && !c.hasReturned(v))
	}), began, result)
	result.OnlyEarlier = true
	return result, err
}

// awaitOthers extends a successful wait to a wider scope.
func (c *Consumers) awaitOthers(ctx context.Context, wider *scope, began time.Time, sofar Result) (Result, error) {
	wider.needsConfirmation = c.anyDown
	c.setScope(wider)
	if s, err := c.fleet.summarize(c.wait.Expect); err == nil && s.allCurrent() && s.Total == sofar.Awaited {
		return sofar, nil
	}
	result, err := c.await(ctx, wider, began)
	if result.Code == cli.OK {
		return result, err
	}
	c.setScope(c.deployed) // a consumer that has returned may have rejected the change
	own, failure := c.fleet.summarize(c.wait.Expect)
	if result.Code = own.exitCode(); result.Code == cli.OK || failure != nil {
		result.Code = cli.Unconfirmed
	}
	return result, err
}

// countsForDeploy selects the affected consumers that were running before the write. One that has
// started since counts once it has a result, so that a slow start does not fail the deploy.
func (c *Consumers) countsForDeploy(v verdict) bool {
	c.noteResponse(v)
	was, wasAlive := c.before[v.Key]
	if wasAlive && was != current && v.consumer.Exited && v.Status == gone { // in a crash loop, it has failed on the old keys again
		delete(c.before, v.Key)
		c.down[v.consumer.host()], wasAlive = true, false
	}
	if !c.deployed.concerns(v.consumer, c.before[v.Key]) {
		return wasAlive && v.consumer.hidesPatterns()
	}
	c.anyDown = c.anyDown || c.isDown(v)
	c.deployed.needsConfirmation = (c.deployed.needsConfirmation || wasAlive) && !c.anyDown
	return wasAlive || v.hasResult()
}

func (v verdict) hasResult() bool { return v.Status == failing || v.Status == current }

// isDown reports whether a consumer had failed before the write, or succeeds one that had.
func (c *Consumers) isDown(v verdict) bool {
	_, wasAlive := c.before[v.Key]
	return !wasAlive && c.down[v.consumer.host()]
}

// hasReturned reports whether a consumer is gone, but has restarted and is current. A crash loop
// leaves several reports, and one successor would replace only one of them. The caller must hold
// fleet.mu.
func (c *Consumers) hasReturned(v verdict) bool {
	if v.Status != gone {
		return false
	}
	for _, next := range c.fleet.consumers {
		if next.host() == v.consumer.host() && next.start.time.After(v.consumer.lastHeard) {
			if s, _ := c.fleet.judge(next); s == current {
				return true
			}
		}
	}
	return false
}

func (c *Consumers) noteResponse(v verdict) {
	for pattern, digest := range v.consumer.Digests {
		if e, h := c.deployed.effectOn(pattern), c.fleet.patterns[pattern]; e.affected && h != nil && h.includes(digest, e.revision) {
			c.responded[v.Key] = true
		}
	}
}

// AwaitRollback waits for the consumers that were current before the deploy, and have reported on
// it. A rollback cannot cure the others, so it only describes those that are not current.
func (c *Consumers) AwaitRollback(ctx context.Context, rollback Change) (_ Result, others string, _ error) {
	awaited := func(v verdict) bool {
		c.noteResponse(v)
		return c.before[v.Key] == current && c.responded[v.Key]
	}
	c.wait.Expect = 0
	result, err := c.await(ctx, newScope(rollback, awaited), time.Now())
	if err != nil {
		return result, "", err
	}
	c.setScope(newScope(rollback, func(v verdict) bool { return c.countsForDeploy(v) && !awaited(v) }))
	s, err := c.fleet.summarize(0)
	s.arrange(c.fleet.prefix)
	return result, s.details(c.fleet.prefix, 0), err
}

func (c *Consumers) setScope(s *scope) {
	c.fleet.mu.Lock()
	defer c.fleet.mu.Unlock()
	c.fleet.scope = s
}

func (c *Consumers) await(ctx context.Context, counted *scope, began time.Time) (Result, error) {
	c.setScope(counted)
	s, err := c.wait.await(ctx, c.fleet, began)
	if err != nil {
		return Result{Code: cli.Behind}, err
	}
	s.arrange(c.fleet.prefix)
	return Result{Code: s.exitCode(), Awaited: s.Total, Text: s.headline() + "\n" + s.details(c.fleet.prefix, c.wait.Expect)}, nil
}
