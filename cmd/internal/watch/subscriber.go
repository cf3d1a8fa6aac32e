package watch

import (
	"context"
	"io"
	"strconv"

	"github.com/alecthomas/kong"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/nats"
)

const subscriberText = `Prints the changes of all keys that match one of the patterns, as they are published.

    subscriber mykey            one key
    subscriber 'app.*.color'    * is one token
    subscriber 'app.>' other    > is one or more tokens at the end
    subscriber --state 'app.>'  the current values first, then the changes; repairs losses

Changes can be lost on the way, or while the program is not connected. Without --state they are not printed; a line on standard error reports each loss, at the latest with the next change of the key. With --state the program reads again what it has lost, and prints the newest value. This takes seconds, or half a minute if only the last change of a key was lost. A line on standard error says when the output may be out of date.

Every flag can also be given in the environment (--server as WATCHCAST_SERVER).

Exit codes: 0 stopped, or --count reached; 1 no connection, refused by the server, or cannot print; 2 wrong flags.`

type subscriberFlags struct {
	State   bool `help:"Begin with the current values, and repair losses."`
	JSON    bool `name:"json" help:"Print one JSON object a line."`
	Stats   bool `help:"Print rate, delay, losses and catch-ups once a second instead of the changes. The delay is the difference between the leader's clock and the clock of this machine."`
	Count   int  `placeholder:"N" help:"Stop after N changes."`
	MaxKeys int  `placeholder:"N" default:"${keys}" help:"Largest number of existing keys for each pattern; with more the program ends. Each takes about 200 bytes of memory, and for moments twice that (${keys})."`
	connect.SubjectFlags
	Patterns []string `arg:"" name:"pattern" help:"Keys to watch; * and > are wildcards as in NATS subjects."`

	connect.ServerFlags
}

// Subscriber is the command subscriber. It prints changes until ctx ends, and returns the exit code.
func Subscriber(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	const name = "subscriber"
	stderr = connect.WithoutSIGPIPE(stderr)
	return connect.Interruptible(ctx, connect.StopTimeout, cli.OK, func() int {
		f, code, done := parseSubscriber(args, stdout, stderr)
		if done {
			return code
		}
		w := &watchLoop{name: name, ServerFlags: f.ServerFlags, SubjectFlags: f.SubjectFlags, patterns: f.Patterns,
			raw: !f.State, json: f.JSON, stats: f.Stats, count: f.Count, maxKeys: f.MaxKeys}
		return connect.ExitCode(name, w.run(ctx, stdout, stderr), stderr)
	})
}

func parseSubscriber(args []string, stdout, stderr io.Writer) (f *subscriberFlags, code int, done bool) {
	f = &subscriberFlags{}
	parser, code, done := cli.Parse(f, "subscriber", subscriberText, args, stdout, stderr, kong.Vars{"keys": strconv.Itoa(nats.DefaultMaxKeys), "server": connect.DefaultServer, "servers": connect.DefaultServer})
	if !done {
		connect.WarnMisspelled("subscriber", parser, stderr)
	}
	return f, code, done
}
