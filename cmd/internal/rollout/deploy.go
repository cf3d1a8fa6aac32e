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
	anyAffected bool              // the change affects one of those in before
	deployed    *scope
}

// Follow starts to read the reports and the keys that they describe, until stop is called. timeout
// limits each read.
func (f DeployFlags) Follow(ctx context.Context, client *nats.Client, timeout time.Duration, reporter *connect.Reporter) (_ *Consumers, stop func()) {
	all, stop := follow(ctx, client, reporter, f.Rollout...)
	wait := rolloutFlags{Wait: f.Wait, Expect: f.Expect, Timeout: timeout}
	return &Consumers{fleet: all, wait: wait, prefixes: f.Rollout, responded: make(map[string]bool)}, stop
}

// Prepare notes which consumers are alive. It fails if Await could not judge a change, because a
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
	silent := slices.Clone(c.prefixes)
	for key, consumer := range f.consumers {
		if !consumer.isAlive() {
			continue
		}
		key = fanout.SubjectForm(key)
		c.before[key], _ = f.judge(consumer)
		silent = slices.DeleteFunc(silent, func(prefix string) bool { return strings.HasPrefix(key, prefix+".") })
		if !planned.affects(consumer) {
			continue
		}
		c.anyAffected = true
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

// Result is the outcome of a wait.
type Result struct {
	Code    int    // cli.OK, cli.Failing or cli.Behind
	Awaited int    // how many consumers counted
	Text    string // how many are current, and a line for each of the others
}

// Await waits until the affected consumers are current, one has rejected the change, or --wait has
// passed.
func (c *Consumers) Await(ctx context.Context, change Change) (Result, error) {
	c.deployed = newScope(change, c.countsForDeploy)
	c.deployed.needsConfirmation = c.anyAffected
	c.setScope(c.deployed)
	return c.await(ctx)
}

// countsForDeploy selects the affected consumers that were alive before the write. One that has
// started since counts once it has a result, so that a slow start does not fail the deploy.
func (c *Consumers) countsForDeploy(v verdict) bool {
	c.noteResponse(v)
	_, wasAlive := c.before[v.Key]
	if !c.deployed.affects(v.consumer) {
		return wasAlive && v.consumer.hidesPatterns()
	}
	c.deployed.needsConfirmation = c.deployed.needsConfirmation || wasAlive
	return wasAlive || v.Status == failing || v.Status == current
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
	c.setScope(newScope(rollback, awaited))
	c.wait.Expect = 0
	result, err := c.await(ctx)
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

func (c *Consumers) await(ctx context.Context) (Result, error) {
	s, err := c.wait.await(ctx, c.fleet, time.Now())
	if err != nil {
		return Result{Code: cli.Behind}, err
	}
	s.arrange(c.fleet.prefix)
	return Result{s.exitCode(), s.Total, s.headline() + "\n" + s.details(c.fleet.prefix, c.wait.Expect)}, nil
}
