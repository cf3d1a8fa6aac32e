package run

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
	"github.com/watchcast/watchcast/nats/protocol"
)

const lockText = `Runs a program while this process holds a lock, so that it runs on one machine at a time.

    watchcast lock jobs.nightly -- ./report.sh
    watchcast lock jobs.nightly --ttl 1m -- ./report.sh

Those who wait get the lock in the order in which they came. Their keys are below the name: choose one outside the patterns that watchcast run and sync follow. If this process cannot reach the nodes for half to three quarters of --ttl, the program and the processes that it has started get SIGTERM, and are killed before another one gets the lock. Then this command ends, too. Signals go to the program, which is killed if it runs 10 s after SIGTERM. Processes that outlive the program are stopped before the lock is released.

Exit codes: that of the program, or 128 and the number of the signal that has ended it; 1 no node, refused by the server, or the lock was lost; 2 wrong use.`

type lockFlags struct {
	Name string `arg:"" help:"Name of the lock, as in a subject; it uses the keys below this one."`
	Wait string `name:"wait" placeholder:"TIME" help:"Give up if the lock is not free after this time, for example because no node answers; by default it waits for as long as it takes."`
	leaseFlags
}

// Lock is the command watchcast lock. It returns the exit code of the program.
func Lock(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	const name = "watchcast lock"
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
	patience, ok := protocol.ParseTTL(f.Wait)
	if f.Wait != "" && !ok {
		return connect.ExitCode(name, connect.UsageErrorf("--wait is %s; give a time such as 30s", f.Wait), stderr)
	}
	return f.withClient(ctx, name, stderr, func(reporter *connect.Reporter, c *nats.Client, ttl time.Duration) (int, error) {
		inLine, heard := connect.CancelOnHangup(ctx) // later the program gets that signal
		defer heard()
		getting, stop := context.WithCancel(inLine)
		defer stop()
		if f.Wait != "" {
			getting, stop = context.WithTimeout(getting, patience)
		}
		waiting := time.AfterFunc(time.Second, func() {
			if why := whyWaiting(getting, c, key, f.Name); getting.Err() == nil {
				reporter.Printf("%s", why)
			}
		})
		l, err := acquire(getting, c, key, ttl)
		late := err != nil && getting.Err() != nil
		waiting.Stop()
		stop()
		stopped := inLine.Err() != nil
		heard()
		if late && !stopped {
			reporter.Printf("%s was not free within %s", f.Name, f.Wait)
			return cli.Failed, nil
		}
		if stopped {
			if err == nil {
				connect.WaitAtMost(releaseWait, l.Release)
			}
			reporter.Printf("stopped before the lock was free")
			return cli.Failed, nil
		}
		if err != nil {
			return 0, err
		}
		defer connect.WaitAtMost(releaseWait, l.Release)
		p := &program{command: command, stdin: stdin, stdout: stdout, stderr: stderr, reporter: reporter, killAfter: killTimeout}
		// A quarter of the TTL is left when the lease ends. Half of that is a margin for late timers and clock drift.
		p.lease, p.leaseGrace = l.Context(), ttl/8
		code, err := p.run(ctx)
		if l.Context().Err() != nil {
			why := context.Cause(l.Context())
			if errors.Is(why, nats.ErrUnknownOutcome) || errors.Is(why, nats.ErrUnavailable) {
				why = errors.New("no node has answered for too long")
			}
			reporter.Printf("the lock was lost: %v", why)
			if code == cli.OK { // it has not finished its work, though it ended well after SIGTERM
				code = cli.Failed
			}
		}
		return code, err
	})
}

// acquire is [lock.Acquire], but returns soon after ctx ends even if the connection is blocked.
func acquire(ctx context.Context, c *nats.Client, key string, ttl time.Duration) (*lock.Lock, error) {
	var l *lock.Lock
	var err error
	if connect.Interruptible(ctx, releaseWait, cli.Failed, func() int {
		l, err = lock.Acquire(ctx, c, key, ttl)
		return cli.OK
	}) != cli.OK {
		return nil, ctx.Err()
	}
	return l, err
}

// whyWaiting says what a process waits for that has not got a lock yet.
func whyWaiting(ctx context.Context, c *nats.Client, key, name string) string {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	list, err := c.List(ctx, lock.Pattern(key))
	if err != nil {
		return fmt.Sprintf("waiting for a node that answers, to take the lock %s: %v", name, connect.ErrorText(err))
	}
	list.Close()
	return "waiting for the lock " + name
}
