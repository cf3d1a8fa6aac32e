package run

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/child"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/follow"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats/protocol"
)

// signalDelay is how long a signal may take to arrive here after it has canceled the context.
const signalDelay = 100 * time.Millisecond

// startupTime is how long a program must have run before it is checked, or reported as current. Most exit sooner if they
// cannot use their configuration, and an earlier check might pass because of what the previous run has left behind.
const startupTime = time.Second

// program runs a program with keys in its environment.
type program struct {
	command   []string
	signal    syscall.Signal // sent after a change instead of a restart; 0 to restart
	killAfter time.Duration  // how long the program may take to exit before a restart, or after SIGTERM
	once      bool           // ignore changes
	stdin     io.Reader
	stdout    io.Writer
	stderr    io.Writer
	reporter  *connect.Reporter
	keys      *follow.Source // nil if the environment has no keys
	codec     keyfile.Codec  // names the variables
	check     *healthCheck   // nil without run's --check

	state     *fanout.State // the latest keys; nil if the environment has none
	rejection error         // why the program does not get them; nil if it does

	env        []string // additional variables
	beforeStop func()   // if not nil, a request to stop reaches the program only when this has returned

	lease      context.Context // ends when the program's lock is lost; nil without a lock
	leaseGrace time.Duration   // time between SIGTERM and SIGKILL after that
}

// variables returns the latest keys as variables.
func (p *program) variables() ([]string, error) {
	if p.keys == nil {
		return nil, nil
	}
	p.state = p.keys.State()
	return environment(p.codec, p.keys.Pattern, p.state)
}

// warnAboutPath warns if a key replaces PATH, because the program may then fail to find other programs.
func (p *program) warnAboutPath() {
	if p.keys == nil {
		return
	}
	for e := range p.keys.State().All() {
		if name, _ := p.codec.EnvName(keyfile.Short(p.keys.Pattern, e.Key)); name == "PATH" {
			p.reporter.Printf("the key %s replaces PATH, in which %s looks for programs; if that is unintended, rename the key", fanout.SubjectForm(e.Key), p.command[0])
		}
	}
}

// run runs the program, restarting it when keys change, and returns its exit code.
func (p *program) run(ctx context.Context) (code int, err error) {
	signals := make(chan os.Signal, 16)
	for _, s := range child.Forwarded {
		if !signal.Ignored(s) { // as under nohup
			signal.Notify(signals, s)
		}
	}
	defer signal.Stop(signals)
	o := child.Options{Grace: p.killAfter, OrphanGrace: p.killAfter, KeepBackground: p.once} // a start script may leave a server
	if p.lease != nil {
		o.OrphanGrace = min(p.killAfter, p.leaseGrace)
	}
	if ctx.Err() != nil || p.lease != nil && p.lease.Err() != nil {
		return 0, fmt.Errorf("stopped before %s was started", p.command[0])
	}
	variables, err := p.variables()
	if err != nil {
		return 0, err
	}
	for {
		p.warnAboutPath()
		c := exec.Command(p.command[0], p.command[1:]...)
		c.Stdin, c.Stdout, c.Stderr = p.stdin, p.stdout, p.stderr
		c.Env = slices.Concat(os.Environ(), p.env, variables)
		job, err := child.Start(c, o)
		if err != nil {
			return 0, fmt.Errorf("%s cannot start: %w", p.command[0], err)
		}
		r := &runningProgram{program: p, job: job, variables: variables}
		if r.supervise(ctx, signals); !r.restart || r.last || job.Interrupted() || ctx.Err() != nil {
			return job.ExitCode(), nil
		}
		variables = r.variables
	}
}

// runningProgram is one run of a program.
type runningProgram struct {
	*program
	job       *child.Job
	variables []string // from the latest keys that it was notified of
	outdated  bool     // the keys cannot be turned into variables, which was reported
	restart   bool     // it is being stopped because of a change
	last      bool     // it is being stopped permanently

	health      health // since its start, or with a check since the last signal
	verdicts    chan health
	stopMonitor func() // stops the sender of verdicts
}

// supervise forwards signals and key changes until the job has finished.
func (r *runningProgram) supervise(ctx context.Context, signals <-chan os.Signal) {
	stop := ctx.Done()
	var changed, lost, ready <-chan struct{}
	var pending syscall.Signal // delivered when ready is closed; 0 if only ctx has ended
	var noSignal <-chan time.Time
	if r.keys != nil && !r.once {
		changed = r.keys.Changed
		r.monitor()
		defer func() { r.stopMonitor() }()
	}
	if r.lease != nil {
		lost = r.lease.Done()
	}
	for {
		select {
		case <-r.job.Done():
			return
		case s := <-signals:
			switch s := s.(syscall.Signal); {
			case s != syscall.SIGINT && s != syscall.SIGTERM:
				r.job.Signal(s)
			case !r.last:
				pending, ready = s, r.prepareStop()
			case ready != nil && pending == 0: // the signal that ended ctx
				pending = s
			default:
				ready = nil
				r.job.Interrupt(s, r.killAfter)
			}
		case <-stop: // usually because of a signal, which also arrives above
			stop, noSignal = nil, time.After(signalDelay)
		case <-noSignal:
			if !r.last {
				ready = r.prepareStop()
			}
		case <-ready:
			if ready = nil; pending != 0 {
				r.job.Interrupt(pending, r.killAfter)
			} else {
				r.job.Stop(r.killAfter)
			}
		case <-lost:
			lost, r.last = nil, true
			if r.job.Suspended() { // somebody else may have held the lock for a long time
				r.job.Stop(0)
			} else {
				r.job.Stop(r.leaseGrace)
			}
		case <-changed:
			before := r.state
			if r.change(); r.state.Len() > before.Len() {
				r.keys.Report.AddingKeys()
			}
			r.report()
		case verdict := <-r.verdicts:
			r.logHealth(verdict)
			r.health = verdict
			r.report()
		}
	}
}

// monitor starts to find out whether the program works with its variables.
func (r *runningProgram) monitor() {
	check, variables, verdicts := r.check, r.variables, make(chan health)
	r.health, r.verdicts = health{}, verdicts
	r.stopMonitor = background(context.Background(), func(ctx context.Context) { check.monitor(ctx, variables, verdicts) })
}

func (r *runningProgram) logHealth(next health) {
	switch {
	case r.restart || r.last || (next.err == nil) == (r.health.err == nil):
	case next.err == nil:
		r.reporter.Printf("the check passes")
	case next.started:
		r.reporter.Printf("the check failed: %v", next.err)
	default:
		r.reporter.Printf("waiting for the check to pass: %v", next.err)
	}
}

// report reports the latest keys, unless the program is stopping or has only just started.
func (r *runningProgram) report() {
	failure := r.rejection
	if failure == nil && r.health.err != nil {
		failure = fmt.Errorf("the check failed: %w", r.health.err)
	}
	switch {
	case r.restart || r.last:
	case r.health.started || r.rejection != nil:
		r.keys.Report.Applied(r.keys.Pattern, r.state, failure)
	case failure != nil: // not a rejection, because the program may be slow to start
		r.keys.Report.Send(protocol.Report{State: protocol.ReportPending, Reason: failure.Error()})
	}
}

// prepareStop rules out further restarts, and returns a channel that is closed when the program may be stopped.
func (r *runningProgram) prepareStop() <-chan struct{} {
	r.last = true
	ready := make(chan struct{})
	if r.beforeStop == nil {
		close(ready)
		return ready
	}
	go func() {
		defer close(ready)
		r.beforeStop()
	}()
	return ready
}

// change restarts the program or sends the signal, if its variables have changed.
func (r *runningProgram) change() {
	variables, err := r.program.variables()
	if err == nil && len(variables) == 0 && len(r.variables) > 0 && r.signal == 0 {
		err = fmt.Errorf("no key matches %q any more", r.keys.Pattern) // usually an accidental deletion
	}
	if r.rejection = err; err != nil {
		r.reporter.WarnOnce(fmt.Sprintf("%v; %s keeps its current values", err, r.command[0]))
		r.outdated = true
		return
	}
	r.reporter.ClearWarning()
	if r.last || slices.Equal(variables, r.variables) {
		if r.outdated {
			r.reporter.Printf("%s is up to date with the keys again", r.command[0])
		}
		r.outdated = false
		return
	}
	r.outdated = false
	r.variables = variables
	switch {
	case r.signal != 0:
		r.job.Signal(r.signal)
		if r.check != nil {
			r.stopMonitor()
			r.monitor()
		}
	case !r.restart:
		r.reporter.Printf("restarting %s because keys have changed", r.command[0])
		r.restart = true
		r.job.Stop(r.killAfter)
	}
}
