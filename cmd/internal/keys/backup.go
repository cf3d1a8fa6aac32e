package keys

import (
	"context"
	"fmt"
	"io"
	"iter"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

// ReadBackup returns the keys in a backup that match a pattern, in key order. Package admin
// implements it, because it needs the state machine.
type ReadBackup func(file, pattern string) (iter.Seq[nats.Change], error)

func (f *listFlags) fromBackup(ctx context.Context, name string, read ReadBackup, stdout, stderr io.Writer) int {
	return connect.Interruptible(ctx, connect.StopTimeout, cli.Failed, func() int {
		keys, err := read(*f.Backup, f.Pattern)
		if err != nil {
			return connect.ExitCode(name, err, stderr)
		}
		empty := true
		for e := range keys {
			if err := f.print(stdout, e); err != nil {
				return connect.ExitCode(name, connect.PrintError(err), stderr)
			}
			empty = false
		}
		if empty && connect.IsKey(f.Pattern) {
			fmt.Fprintf(stderr, "%s: there is no key %q in %s\n", name, f.Pattern, cli.Printable(*f.Backup))
		}
		return cli.OK
	})
}

func (f *getFlags) fromBackup(ctx context.Context, name, key string, read ReadBackup, stdout, stderr io.Writer) int {
	return connect.Interruptible(ctx, connect.StopTimeout, cli.Failed, func() int {
		keys, err := read(*f.Backup, fanout.SubjectForm(key))
		if err != nil {
			return connect.ExitCode(name, err, stderr)
		}
		for e := range keys {
			return connect.ExitCode(name, f.print(stdout, key, nats.Entry{Value: e.Value, Revision: e.Revision, TTL: e.TTL, Form: e.Form}), stderr)
		}
		fmt.Fprintf(stderr, "%s: there is no key %q in %s\n", name, f.Key, cli.Printable(*f.Backup))
		return cli.NotFound
	})
}
