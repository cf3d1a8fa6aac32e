package run

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
)

const lockText = `Runs the program after -- while holding a lock, so that it runs on one host at a time.

    watchcast lock jobs.nightly -- ./report.sh
    watchcast lock jobs.nightly --wait 0 -- ./report.sh  # skip it if the lock is held

Waiters get the lock in order of arrival. Each has a key under the lock's name, whose value identifies its process and host. For fencing, the program gets the holder's key in WATCHCAST_LOCK_KEY, and its revision, which is higher for each later holder, in WATCHCAST_LOCK_REVISION.

If no node is reachable for half to three quarters of --ttl, the program and the processes that it has started get SIGTERM, and are killed before the next holder starts. Signals go to the program, which is killed 10 s after SIGTERM. Processes that outlive the program are stopped before the lock is released.

Exit codes: the program's, or 128 plus the number of the signal that killed it; 1 no node, rejected by the server, timed out, or the lock was lost and the program exited with 0; 2 usage error; 75 the lock is held, with --wait 0.`

type lockFlags struct {
	Name string `arg:"" help:"Lock name, in NATS subject form. The lock uses the keys under it."`
	Wait string `name:"wait" placeholder:"TIME" help:"Give up if the lock is not acquired within this time; 0 gives up immediately if it is held (default: no limit)."`
	leaseFlags
}

// tryTimeout is how long --wait 0 waits for a node. It covers an election.
const tryTimeout = 10 * time.Second

// Lock implements watchcast lock. It returns the program's exit code.
func Lock(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	const name = "watchcast lock"
	stderr, flush := connect.QueueLog(name, stderr)
	defer flush()
	args, command, err := connect.CutCommand(args)
	if err != nil {
		return connect.ExitCode(name, err, stderr)
	}
	f := &lockFlags{}
	if code, done := connect.ParseFlags(f, name, lockText, connect.CommandAdvice, args, stdout, stderr); done {
		return code
	}
	key, err := connect.ParseKey(f.Name)
	if err == nil && len(command) == 0 {
		err = connect.UsageErrorf("there is no program; put it after --")
	}
	if err != nil {
		return connect.ExitCode(name, err, stderr)
	}
	timeout, ok := protocol.ParseTTL(f.Wait)
	zero, err := time.ParseDuration(f.Wait)
	try := err == nil && zero == 0
	if try {
		timeout = tryTimeout
	} else if f.Wait != "" && !ok {
		return connect.ExitCode(name, connect.UsageErrorf("--wait is %s; pass 0 or a duration such as 30s", f.Wait), stderr)
	}
	accepted, cancel := f.UntilRejected(ctx) // only for the wait: a holder that is rejected loses its lock
	defer cancel()
	return f.withClient(ctx, name, stderr, func(reporter *connect.Reporter, s *connect.Session, ttl time.Duration) (int, error) {
		c := s.Client
		queued, stopHangup := connect.CancelOnHangup(accepted) // once the program runs, it gets SIGHUP instead
		defer stopHangup()
		acquiring, stop := context.WithCancel(queued)
		defer stop()
		if f.Wait != "" {
			acquiring, stop = context.WithTimeout(acquiring, timeout)
		}
		waiting := time.AfterFunc(time.Second, func() {
			if !try {
				reportWaiting(acquiring, reporter, s, key, f.Name)
			}
		})
		l, err := connect.AcquireLock(acquiring, c, key, ttl, try)
		expired := err != nil && acquiring.Err() != nil
		waiting.Stop()
		stop()
		stopped := queued.Err() != nil
		stopHangup()
		if rejection := connect.Rejection(accepted); rejection != nil {
			return 0, rejection
		}
		if errors.Is(err, lock.ErrHeld) {
			reporter.Printf("%s is held by %s", f.Name, connect.LockHolder(ctx, c, key))
			return cli.LockHeld, nil
		}
		if expired && !stopped && try {
			return 0, fmt.Errorf("cannot tell whether %s is free: no node replied within %v", f.Name, tryTimeout)
		}
		if expired && !stopped {
			reporter.Printf("%s was not acquired within %s", f.Name, f.Wait)
			return cli.Failed, nil
		}
		if stopped {
			if err == nil {
				connect.WaitAtMost(releaseTimeout, l.Release)
			}
			reporter.Printf("stopped before the lock was acquired")
			return cli.Failed, nil
		}
		if err != nil {
			return 0, err
		}
		defer connect.WaitAtMost(releaseTimeout, l.Release)
		p := &program{command: command, stdin: stdin, stdout: stdout, stderr: stderr, reporter: reporter, killAfter: killTimeout}
		p.env = []string{"WATCHCAST_LOCK_KEY=" + fanout.SubjectForm(l.Key()), fmt.Sprint("WATCHCAST_LOCK_REVISION=", l.Revision())}
		// A quarter of the TTL is left when the lease ends. Half of that is a margin for late
		// timers and clock drift.
		p.lease, p.leaseGrace = l.Context(), ttl/8
		code, err := p.run(ctx)
		if l.Context().Err() != nil {
			why := context.Cause(l.Context())
			if errors.Is(why, nats.ErrUnknownOutcome) || errors.Is(why, nats.ErrUnavailable) {
				why = errors.New("no node has replied for too long")
			}
			reporter.Printf("the lock was lost: %v", why)
			if code == cli.OK { // it exited cleanly on SIGTERM, but did not finish its work
				code = cli.Failed
			}
		}
		return code, err
	})
}

// reportWaiting logs what a contender is waiting for: a node until one replies, and then the
// current holder. It logs nothing once ctx has ended.
func reportWaiting(ctx context.Context, reporter *connect.Reporter, s *connect.Session, key, name string) {
	first, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	list, err := s.List(first, lock.Pattern(key))
	if err != nil && ctx.Err() == nil {
		reporter.Printf("waiting for a node at %s to reply, to acquire the lock %s: %v", s.Server(), name, connect.ErrorText(err))
	}
	for err != nil {
		if !timing.Sleep(ctx, time.Second) {
			return
		}
		list, err = s.List(ctx, lock.Pattern(key))
	}
	list.Close()
	if ctx.Err() == nil {
		reporter.Printf("waiting for the lock %s", name)
	}
}
