package watch

import (
	"context"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/hook"
)

const watchText = `Prints the current values of all keys that match one of the patterns, and then each change.

    watchcast watch mykey                 one key
    watchcast watch 'app.*.color' other   * is one token
    watchcast watch 'app.>' --new         > is one or more tokens at the end; only new changes
    watchcast watch app.config -- ./reload.sh

Changes that are lost on the way are repaired: the program reads the key again and prints its newest value. This takes seconds, or half a minute if only the last change of a key was lost. A line on standard error says when the output may be out of date.

A command after -- runs for each change, one at a time. If a key changes several times meanwhile, the command gets only the newest change. When the watch is stopped, the command gets SIGTERM, and is killed if it has not ended after 5 s. It has WATCHCAST_KEY, WATCHCAST_OP (put, delete or expire), WATCHCAST_REVISION and, if the value has up to 100 KiB without NUL bytes, WATCHCAST_VALUE in its environment, and the value on standard input.

Exit codes: 0 stopped, or --count reached; 1 no connection, refused by the server, or cannot print; 2 wrong use.`

type watchFlags struct {
	New            bool          `help:"Leave out the current values."`
	From           uint64        `placeholder:"REVISION" help:"Begin with the newest change of each key that has changed at this revision or later, instead of the current values."`
	JSON           bool          `name:"json" help:"Print one JSON object a line."`
	Stats          bool          `help:"Print rate, delay, losses and catch-ups once a second instead of the changes."`
	Count          int           `placeholder:"N" help:"Stop after N changes."`
	CommandTimeout time.Duration `name:"command-timeout" placeholder:"TIME" help:"End the command if one run takes longer, with SIGTERM, and 5 s later with SIGKILL (no limit)."`
	MaxKeys        int           `placeholder:"N" default:"${keys}" help:"Largest number of existing keys for each pattern, at about 200 bytes of memory each; with more the program ends (${keys})."`
	Patterns       []string      `arg:"" name:"pattern" help:"Keys to watch; * and > are wildcards as in NATS subjects."`
	connect.SubjectFlags
	connect.ContextFlags
}

// Watch is the command watchcast watch. It runs until ctx ends.
func Watch(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	const name = "watchcast watch"
	stderr = connect.WithoutSIGPIPE(stderr)
	wait := connect.StopTimeout
	args, command, err := connect.CutCommand(args)
	if err != nil {
		return connect.ExitCode(name, err, stderr)
	}
	if len(command) > 0 {
		wait += hook.GracePeriod
		var stop context.CancelFunc
		ctx, stop = connect.CancelOnHangup(ctx)
		defer stop()
	}
	return connect.Interruptible(ctx, wait, cli.OK, func() int {
		f := &watchFlags{}
		if code, done := connect.ParseFlags(f, name, watchText, connect.CommandAdvice, args, stdout, stderr); done {
			return code
		}
		if len(command) == 0 {
			if err := f.missedCommand(name, stderr); err != nil {
				return connect.ExitCode(name, err, stderr)
			}
		}
		if err := f.Locate(); err != nil {
			return connect.ExitCode(name, connect.UsageErrorf("%w", err), stderr)
		}
		w := &watchLoop{
			name: name, ServerFlags: f.ServerFlags, SubjectFlags: f.SubjectFlags, patterns: f.Patterns, verbose: f.Verbose,
			json: f.JSON, stats: f.Stats, count: f.Count, maxKeys: f.MaxKeys,
			news: f.New, from: f.From, command: command, limit: f.CommandTimeout,
		}
		return connect.ExitCode(name, w.run(ctx, stdout, stderr), stderr)
	})
}

// missedCommand looks for a command without -- before it, which would be watched as keys. It refuses a
// path that is no key, and warns about a key that is also the name of a program.
func (f *watchFlags) missedCommand(name string, stderr io.Writer) error {
	for i, pattern := range f.Patterns {
		if strings.HasPrefix(pattern, "./") || strings.HasPrefix(pattern, "../") {
			return connect.UsageErrorf("%q is not a key; put -- before a command, as in: %s mykey -- %s", pattern, name, pattern)
		}
		if _, err := exec.LookPath(pattern); i > 0 && err == nil {
			fmt.Fprintf(stderr, "%s: watching %q as a key; put -- before a command\n", name, pattern)
		}
	}
	return nil
}
