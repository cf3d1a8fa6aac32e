package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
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
	Expect  int           `env:"-" placeholder:"N" help:"Succeed only if at least this many consumers report, whether or not the change affects them."`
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
// and then either AwaitOthers or AwaitRollback, all from one goroutine.
type Consumers struct {
	fleet *fleet
	wait  rolloutFlags

	// The maps are by the key of a report, in subject form.
	before    map[string]verdict   // of the consumers that were alive before the write
	lost      map[string]*consumer // whose reports had expired by then; the last one of each host
	overdue   map[string]bool      // it had missed a renewal by then, so it counts only once it has a result
	responded map[string]bool      // it has reported on the deploy's revision or a later one

	down     map[string]bool // the hosts that had failed or were lost before the write, by [verdict.hostKey]
	read     map[string]bool // the affected patterns of those in before
	deployed *scope
}

// Report is what a deploy knows about one consumer.
type Report struct {
	Key      string // in subject form
	Name     string
	Patterns []string
	State    State
	Revision uint64 // of the report's last put or, if Expired is set, of its expiry
	Expired  bool   // before the deploy; it then has no patterns
}

// State says whether a consumer has the deployed keys.
type State int

// The states of a [Report].
const (
	Current  State = iota
	Lagging        // it is behind, or has rejected its keys
	Starting       // it has started since the write, and has no result yet
	Gone           // it has exited after a failure, or its report has expired
)

// Follow starts to read the reports and the keys that they describe, until stop is called. timeout
// limits each read.
func (f DeployFlags) Follow(ctx context.Context, client *nats.Client, timeout time.Duration, reporter *connect.Reporter) (_ *Consumers, stop func()) {
	all, stop := follow(ctx, client, reporter, f.Rollout...)
	wait := rolloutFlags{Wait: f.Wait, Expect: f.Expect, Timeout: timeout}
	return &Consumers{fleet: all, wait: wait, responded: make(map[string]bool)}, stop
}

// Prepare notes which consumers are alive, and returns all reports, including those that have
// expired. It fails if it cannot read the keys of an affected consumer. It ignores the change's
// revisions.
func (c *Consumers) Prepare(ctx context.Context, change Change) ([]Report, error) {
	planned, limit := newScope(change, nil), time.After(c.wait.Timeout)
	for {
		if done, err := c.tryPrepare(planned); err != nil {
			return nil, err
		} else if done {
			break
		}
		select {
		case <-c.fleet.changed:
		case <-limit:
			return nil, fmt.Errorf("the reports and their keys were not read within %v", c.wait.Timeout)
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	if err := c.wait.read(ctx, c.findLost); err != nil {
		return nil, err
	}
	c.fleet.mu.Lock()
	defer c.fleet.mu.Unlock()
	all := c.fleet.verdicts()
	for key, lost := range c.lost {
		all = append(all, verdict{Key: key, Name: lost.Name, consumer: lost})
	}
	c.down = make(map[string]bool)
	for _, v := range all {
		if v.consumer.hasEnded() {
			c.down[v.hostKey()] = true
		}
	}
	return c.reports(all), nil
}

func (c *Consumers) tryPrepare(planned *scope) (done bool, _ error) {
	f := c.fleet
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil || !f.loaded {
		return false, f.err
	}
	c.before, c.read = make(map[string]verdict), make(map[string]bool)
	for _, v := range f.verdicts() {
		if !v.consumer.isAlive() {
			continue
		}
		c.before[v.Key] = v
		if !planned.concerns(v.consumer, v.Status) {
			if planned.affects(v.consumer) && v.Detail == stillLoading { // it may turn out to be current
				return false, nil
			}
			continue
		}
		for _, pattern := range v.consumer.patterns {
			c.read[pattern] = planned.effectOn(pattern).affected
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
	return true, nil
}

// findLost sets c.lost and c.overdue.
func (c *Consumers) findLost(ctx context.Context) error {
	last := make(map[string]verdict)
	c.overdue = make(map[string]bool)
	for _, prefix := range c.fleet.prefixes {
		_, err := c.fleet.eachChange(ctx, prefix+".>", func(e nats.Change) {
			if e.Op == fanout.Put && e.TTL > 0 && e.TTL < overdueTTL {
				delete(c.before, fanout.SubjectForm(e.Key))
				c.overdue[fanout.SubjectForm(e.Key)] = true
			}
			if e.Op != fanout.Expire {
				return
			}
			v := verdict{Key: fanout.SubjectForm(e.Key), Revision: e.Revision, consumer: c.fleet.lostConsumer(e)}
			if v.Revision > last[v.hostKey()].Revision {
				last[v.hostKey()] = v
			}
		})
		if err != nil {
			return err
		}
	}
	c.lost = make(map[string]*consumer)
	for _, v := range last {
		c.lost[v.Key] = v.consumer
	}
	return nil
}

// hostKey returns the part of a report's key that stays when its consumer restarts. An expiry leaves
// only the key, in which a name may be spelled differently.
func (v verdict) hostKey() string { return strings.TrimSuffix(v.Key, v.consumer.id) }

// reports omits the consumers that have ended, if their hosts have restarted and are current. A
// crash loop leaves several reports, and one successor would replace only one of them.
func (c *Consumers) reports(all []verdict) (reports []Report) {
	restarted := make(map[string]time.Time)
	for _, v := range all {
		if start := v.consumer.start.time; v.Status == current && start.After(restarted[v.hostKey()]) {
			restarted[v.hostKey()] = start
		}
	}
	for _, v := range all {
		r := Report{Key: v.Key, Name: cmp.Or(v.Name, shortKey(v.Key, c.fleet.prefix)), Patterns: v.consumer.patterns, State: Lagging, Revision: v.consumer.revision}
		_, wasAlive := c.before[v.Key]
		switch {
		case v.consumer.hasEnded() && restarted[v.hostKey()].After(v.consumer.lastHeard):
			continue
		case v.consumer == c.lost[v.Key]:
			r.State, r.Expired = Gone, true
		case v.consumer.hasEnded():
			r.State = Gone
		case v.Status == current:
			r.State = Current
		case !wasAlive && !c.overdue[v.Key] && !v.hasResult():
			r.State = Starting
		}
		reports = append(reports, r)
	}
	return reports
}

// Result is the outcome of a wait.
type Result struct {
	Code    int    // cli.OK; cli.Failing or cli.Behind, which call for a rollback; or cli.Unconfirmed
	Awaited int    // how many consumers counted
	Text    string // how many are current, and a line for each of the others
}

// Await waits until the affected consumers that were alive before the write are current, one has
// rejected the change, or --wait has passed since began.
func (c *Consumers) Await(ctx context.Context, change Change, began time.Time) (Result, error) {
	c.deployed = newScope(change, c.countsForDeploy)
	c.deployed.survey = func([]verdict) (expect int, unmet bool) {
		return min(c.wait.Expect, countAlive(slices.Collect(maps.Values(c.before)))), false // a rollback brings back no others
	}
	return c.await(ctx, c.deployed, began)
}

// Rule selects the reports, by key, whose consumers a deploy still waits for, and says whether it also
// waits for some that have no report. expectMet means that --expect is set, and that many are alive.
type Rule func(reports []Report, expectMet bool) (awaited map[string]bool, unmet bool)

// AwaitOthers spends the rest of --wait on the consumers that a rollback would not help. It shows the
// rule only those of the expired reports that isNews selects. Its last call is the final one.
func (c *Consumers) AwaitOthers(ctx context.Context, began time.Time, isNews func(Report) bool, rule Rule) (Result, error) {
	c.fleet.mu.Lock()
	for subject, lost := range c.lost {
		key, _ := fanout.ParseSubjectForm(subject) // it came from SubjectForm
		if c.fleet.consumers[key] == nil && isNews(Report{Key: subject, Revision: lost.revision, Expired: true}) {
			c.fleet.consumers[key] = lost
		}
	}
	c.fleet.mu.Unlock()
	var awaited map[string]bool
	var rejected bool
	wider := newScope(c.deployed.change, func(v verdict) bool { return awaited[v.Key] || c.countsForDeploy(v) })
	wider.survey = func(all []verdict) (expect int, unmet bool) {
		rejected = slices.ContainsFunc(all, func(v verdict) bool { return v.Status == failing && c.countsForDeploy(v) })
		awaited, unmet = rule(c.reports(all), c.wait.Expect > 0 && countAlive(all) >= c.wait.Expect)
		return c.wait.Expect, unmet
	}
	result, err := c.await(ctx, wider, began)
	if result.Code != cli.OK && !rejected {
		result.Code = cli.Unconfirmed
	}
	return result, err
}

// countAlive returns the number of running processes.
func countAlive(all []verdict) int {
	alive := make(map[process]bool)
	for _, v := range all {
		if v.consumer.isAlive() {
			alive[v.process()] = true
		}
	}
	return len(alive)
}

// countsForDeploy selects the consumers that a rollback would help: the affected ones that were
// running before the write. One that joins them counts once it has a result, so that a slow start does
// not fail the deploy.
func (c *Consumers) countsForDeploy(v verdict) bool {
	c.noteResponse(v)
	was, wasAlive := c.before[v.Key]
	if wasAlive && was.Status != current && v.consumer.Exited && v.Status == gone { // in a crash loop, it has failed on the old keys again
		delete(c.before, v.Key)
		c.down[v.hostKey()], wasAlive = true, false
	}
	if wasAlive {
		return c.deployed.concerns(v.consumer, was.Status) || v.consumer.hidesPatterns()
	}
	return v.hasResult() && !c.down[v.hostKey()] && slices.ContainsFunc(v.consumer.patterns, func(pattern string) bool { return c.read[pattern] })
}

func (v verdict) hasResult() bool { return v.Status == failing || v.Status == current }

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
		return c.before[v.Key].Status == current && c.responded[v.Key]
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
