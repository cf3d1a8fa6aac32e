package run

import (
	"context"
	"io"
	"log/slog"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// leaseFlags are the flags of commands that own something in the store while a program runs.
type leaseFlags struct {
	TTL string `name:"ttl" placeholder:"TIME" default:"15s" help:"Release the key or lock if this process has not renewed it for this long; at least 1s (default: ${default})."`
	connect.SubjectFlags
	connect.ContextFlags
}

const (
	minTTL      = time.Second      // shortest --ttl
	killTimeout = 10 * time.Second // how long the program may take to exit after SIGTERM

	releaseTimeout = connect.ReleaseTimeout
)

// withClient connects, calls do with the session and the TTL, and returns the exit code. If no node
// is reachable, it still calls do, which must wait for one.
func (f *leaseFlags) withClient(
	ctx context.Context, name string, stderr io.Writer, do func(*connect.Reporter, *connect.Session, time.Duration) (int, error),
) int {
	ttl, ok := protocol.ParseTTL(f.TTL)
	err := error(nil)
	if !ok || ttl < minTTL {
		err = connect.UsageErrorf("--ttl is %s; pass a duration of 1s or more", f.TTL)
	} else if located := f.Locate(); located != nil {
		err = connect.UsageErrorf("%w", located)
	}
	if err != nil {
		return connect.ExitCode(name, err, stderr)
	}
	reporter := connect.NewReporter(name, stderr)
	var s *connect.Session
	if code := connect.Interruptible(ctx, connect.StopTimeout, cli.Failed, func() int {
		s, err = connect.Open(f.ServerFlags, f.SubjectFlags, reporter, nats.ClientOptions{Logger: slog.New(reporter)})
		if err != nil && !connect.IsPermanent(err) {
			reporter.Printf("%v; retrying", err)
			f.RetryConnect = true
			s, err = connect.Open(f.ServerFlags, f.SubjectFlags, reporter, nats.ClientOptions{Logger: slog.New(reporter)})
		}
		return cli.OK
	}); code != cli.OK {
		reporter.Printf("stopped before a node replied")
		return code
	}
	if err != nil {
		return connect.ExitCode(name, err, stderr)
	}
	defer connect.WaitAtMost(connect.StopTimeout, s.Close)
	if f.Verbose {
		reporter.Printf("connected to %s", s.URL)
	}
	code, err := do(reporter, s, ttl)
	if err != nil {
		return connect.ExitCode(name, s.Explain(ctx, err), stderr)
	}
	return code
}
