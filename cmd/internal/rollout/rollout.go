// Package rollout implements watchcast rollout, which shows the consumers that have not applied a
// change, and the wait of watchcast deploy.
package rollout

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"golang.org/x/term"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/internal/base/jsonline"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

const rolloutText = `Shows how many consumers have applied the current keys, and lists the others.

    watchcast rollout status.web                        # the current state, without waiting
    watchcast rollout status.web --wait 1m --expect 40  # until all 40 are current, or one has rejected the change

Consumers report under the prefix if you pass --report to sync, run, watch or hold, or use a reporting mirror. A consumer is current once it has applied every change to its keys that was made before this command started. One that has died is listed as gone after 30 s.

In scripts, pass --expect, or a consumer that has never reported goes unnoticed. The exact rules are in the manual, in docs/reference/sync-rules.md.

Exit codes: 0 all are current; 1 no node, rejected by the server, interrupted, or --wait lacks the right to read a consumer's keys; 2 usage error; 3 no reports; 6 a consumer is failing; 7 a consumer is behind, gone or missing, or its report is malformed.`

const (
	judgeInterval          = 50 * time.Millisecond  // the shortest time between two passes over all reports
	judgeIntervalPerReport = 20 * time.Microsecond  // lengthens that, so that the passes take about a tenth of a core
	confirmInterval        = 500 * time.Millisecond // between looks for renewals, which cause no events
)

type rolloutFlags struct {
	Prefix  string        `arg:"" help:"Prefix under which the consumers report."`
	Wait    time.Duration `env:"-" placeholder:"TIME" help:"Wait up to this long until all consumers are current, or one has rejected the change."`
	Expect  int           `env:"-" placeholder:"N" help:"Succeed only if at least this many consumers report."`
	JSON    bool          `name:"json" help:"Print JSON, which also lists the current consumers."`
	Timeout time.Duration `placeholder:"TIME" default:"15s" help:"Timeout for connecting, and for reading the reports and their keys (default: ${default})."`
	connect.SubjectFlags
	connect.ContextFlags
}

// Rollout implements watchcast rollout.
func Rollout(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	const name = "watchcast rollout"
	f := &rolloutFlags{}
	if code, done := connect.ParseFlags(f, name, rolloutText, "see --help", args, stdout, stderr); done {
		return code
	}
	if err := f.check(); err != nil {
		return connect.ExitCode(name, connect.UsageErrorf("%w", err), stderr)
	}
	return connect.Interruptible(ctx, connect.StopTimeout, cli.Failed, func() int {
		reporter := connect.NewReporter(name, stderr)
		s, err := f.run(ctx, reporter)
		if s.loaded && (err == nil || ctx.Err() != nil) {
			err = connect.PrintError(f.print(stdout, reporter, s))
		}
		switch {
		case ctx.Err() != nil:
			reporter.Printf("interrupted")
			return cli.Failed
		case err != nil:
			return connect.ExitCode(name, err, stderr)
		case len(s.Consumers) == 0:
			reporter.Printf("there are no reports under %s; start the consumers with --report %[1]s", f.Prefix)
			return cli.NotFound
		}
		return s.exitCode()
	})
}

func (s summary) exitCode() int {
	switch {
	case s.failing:
		return cli.Failing
	case !s.allCurrent():
		return cli.Behind
	}
	return cli.OK
}

func (f *rolloutFlags) check() error {
	switch {
	case f.Wait < 0:
		return fmt.Errorf("--wait is %v; pass a positive duration", f.Wait)
	case f.Timeout <= 0:
		return fmt.Errorf("--timeout is %v; pass a positive duration", f.Timeout)
	case f.Expect < 0:
		return fmt.Errorf("--expect is %d; pass a positive number", f.Expect)
	}
	if err := protocol.CheckReportPrefix(f.Prefix); err != nil {
		return err
	}
	return f.Locate()
}

// run returns the final summary, or the latest one if ctx ends.
func (f *rolloutFlags) run(ctx context.Context, reporter *connect.Reporter) (summary, error) {
	began := time.Now()
	f.ConnectTimeout = f.Timeout
	session, err := connect.Open(f.ServerFlags, f.SubjectFlags, reporter, nats.ClientOptions{Timeout: f.Timeout})
	if err != nil {
		return summary{}, err
	}
	defer session.Close()
	if f.Verbose {
		reporter.Printf("connected to %s", session.URL)
	}
	all, stop := follow(ctx, session.Client, reporter, f.Prefix)
	defer stop()
	return f.await(ctx, all, began)
}

// await judges the fleet until the summary is final.
func (f *rolloutFlags) await(ctx context.Context, all *fleet, began time.Time) (summary, error) {
	progress := func(string) {}
	if file, ok := all.reporter.Output.(*os.File); ok && f.Wait > 0 && term.IsTerminal(int(file.Fd())) {
		progress = func(line string) { fmt.Fprintf(file, "\x1b[K%s\r", line) } // a warning overwrites it
		defer progress("")
	}
	extended := false
	for recalled := all.scope != nil; ; { // a deploy finds earlier losses itself
		s, err := all.summarize(f.Expect)
		if err == nil && s.loaded && !recalled {
			recalled = true
			if err = f.read(ctx, func(ctx context.Context) error { return all.recall(ctx, f.Expect) }); err == nil {
				continue
			}
		}
		if err == nil && s.loaded && (f.isFinal(s, time.Since(began)) || s.unsettled) {
			if err = f.read(ctx, func(ctx context.Context) error { return all.confirm(ctx, f.Expect) }); err == nil {
				s, err = all.summarize(f.Expect)
			}
			if err == nil && s.unsearched {
				continue
			}
			if err == nil && f.isFinal(s, time.Since(began)) {
				s.Expired = append(s.Expired, all.earlierLosses(s.Total-s.processes)...)
				return s, nil
			}
		}
		if err == nil && !extended && s.probation > 0 && f.Wait > 0 && time.Since(began) >= f.Wait {
			extended = true
			all.reporter.Printf("waiting up to %v longer, because a consumer is on probation", s.probation.Round(time.Second))
		}
		switch {
		case err != nil:
			return s, err
		case s.denial != "" && f.Wait > 0: // waiting cannot help
			return s, errors.New(s.denial)
		case s.loaded:
			progress(fmt.Sprintf("%s after %v", s.headline(), time.Since(began).Truncate(time.Second)))
		case time.Since(began) >= max(f.Wait, f.Timeout):
			return s, fmt.Errorf("no node replied within %v", max(f.Wait, f.Timeout))
		}
		select {
		case <-all.changed:
			time.Sleep(max(judgeInterval, time.Duration(len(s.Consumers))*judgeIntervalPerReport))
		case <-time.After(confirmInterval):
		case <-ctx.Done():
			return s, context.Cause(ctx)
		}
	}
}

// isFinal reports whether there is no reason to wait any longer. A failing health check is no
// rejection: the service may still be starting.
func (f *rolloutFlags) isFinal(s summary, elapsed time.Duration) bool {
	switch {
	case s.allCurrent(), s.rejected && f.Wait > 0:
		return true
	case f.Wait > 0 && elapsed-s.probation < f.Wait:
		return false
	case s.unsettled:
		return elapsed >= max(f.Wait, f.Timeout)
	}
	return elapsed >= f.Wait
}

// read runs the requests of one step within --timeout.
func (f *rolloutFlags) read(ctx context.Context, step func(context.Context) error) error {
	limited, cancel := context.WithTimeout(ctx, f.Timeout)
	defer cancel()
	if err := step(limited); err != nil {
		return errors.New("cannot read the reports: " + connect.ErrorText(err))
	}
	return nil
}

func (s summary) headline() string {
	if s.Current == 1 {
		return fmt.Sprintf("1 of %d is current", s.Total)
	}
	return fmt.Sprintf("%d of %d are current", s.Current, s.Total)
}

func (f *rolloutFlags) print(stdout io.Writer, reporter *connect.Reporter, s summary) error {
	s.arrange(f.Prefix)
	if f.JSON {
		return jsonline.NewEncoder(stdout).Encode(s)
	}
	if len(s.Consumers) == 0 {
		return nil
	}
	if f.Expect == 0 && slices.ContainsFunc(s.Consumers, func(v verdict) bool { return v.consumer.expired }) {
		defer reporter.Printf("if a consumer that is gone has been retired, pass the number that should be running as --expect")
	}
	_, err := io.WriteString(stdout, s.headline()+"\n"+s.details(f.Prefix, f.Expect))
	return err
}

// details returns a line for each consumer that is not current. The summary must be arranged.
func (s summary) details(prefix string, expect int) string {
	var text strings.Builder
	table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	for _, v := range s.Consumers {
		if v.Status != current {
			fmt.Fprintf(table, "%s\t%s\t%s\n", v.Name, v.Status, v.Detail)
		}
	}
	table.Flush()
	if s.Missing > 0 {
		fmt.Fprintf(&text, "no report from %d of the %d expected\n", s.Missing, expect)
	}
	for _, e := range s.Expired {
		fmt.Fprintf(&text, "the report %s expired at %s\n", shortKey(e.Key, prefix), e.Time.Local().Format(time.DateTime))
	}
	return text.String()
}
