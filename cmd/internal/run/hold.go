package run

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

const holdText = `Keeps a key in the store for as long as a program runs, such as the address of a service.

    watchcast hold svc.web.1 10.0.0.5:80 -- ./server
    watchcast hold svc.web.1 10.0.0.5:80                until Ctrl-C

When the program ends, the key goes at once, and if this machine dies, after --ttl. After an outage the key comes back. If somebody else writes it, or if it exists and does not expire, it comes back when that is deleted or has expired. Watchers of the key hear of it when it comes and when it goes, not in between. Signals go to the program. SIGTERM also goes to the processes that it has started, followed by SIGKILL after 10 s. Those that outlive the program are stopped in the same way.

Exit codes: that of the program, or 128 and the number of the signal that has ended it; 1 no node or refused by the server, 2 wrong use.`

type holdFlags struct {
	Key   string `arg:"" help:"Key, as in a subject."`
	Value string `arg:"" help:"Value."`
	leaseFlags
}

// Hold is the command watchcast hold. It returns the exit code of the program.
func Hold(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	const name = "watchcast hold"
	args, command, err := connect.CutCommand(args)
	if err != nil {
		return connect.ExitCode(name, err, stderr)
	}
	f := &holdFlags{}
	if code, done := connect.ParseFlags(f, name, holdText, connect.CommandAdvice, args, stdout, stderr); done {
		return code
	}
	key, err := connect.ParseKey(f.Key)
	if err != nil {
		return connect.ExitCode(name, err, stderr)
	}
	if len(command) == 0 { // a program gets that signal itself
		var stop context.CancelFunc
		ctx, stop = connect.CancelOnHangup(ctx)
		defer stop()
	}
	return f.withClient(ctx, name, stderr, func(reporter *connect.Reporter, c *nats.Client, ttl time.Duration) (int, error) {
		refused := make(chan error, 1)
		return runWhileHolding(ctx, func(ctx context.Context) {
			err := error(nil)
			for err == nil && ctx.Err() == nil {
				if err = c.Hold(ctx, key, []byte(f.Value), ttl); errors.Is(err, nats.ErrConflict) {
					reporter.Printf("somebody else has changed %s; this process holds it again when it is gone", f.Key)
					err = awaitGone(ctx, c, key)
				}
			}
			if ctx.Err() == nil {
				if len(command) > 0 {
					reporter.Printf("%s is not held: %v", f.Key, connect.ErrorText(err))
				}
				refused <- err
			}
		}, func() (int, error) {
			if len(command) == 0 {
				select {
				case err := <-refused:
					return 0, err
				case <-ctx.Done():
					return cli.OK, nil
				}
			}
			p := &program{command: command, stdin: stdin, stdout: stdout, stderr: stderr, reporter: reporter, killAfter: killTimeout}
			return p.run(ctx)
		})
	})
}

// awaitGone waits until a key does not exist.
func awaitGone(ctx context.Context, c *nats.Client, key string) error {
	m, err := c.Mirror(ctx, fanout.SubjectForm(key))
	if err != nil {
		return err
	}
	defer m.Close()
	for range m.Changes(ctx) {
		if _, exists := m.Get(key); !exists {
			return nil
		}
	}
	return m.Err()
}

// runWhileHolding calls run, and meanwhile hold, which has to end when its context does.
func runWhileHolding(ctx context.Context, hold func(context.Context), run func() (int, error)) (code int, err error) {
	ctx, end := context.WithCancel(context.WithoutCancel(ctx))
	held := make(chan struct{})
	go func() { defer close(held); hold(ctx) }()
	code, err = run()
	end()
	connect.WaitAtMost(releaseWait, func() { <-held })
	return code, err
}
