package keys

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/nats"
)

const deleteText = `Deletes a key, and prints the revision of the change.

    watchcast delete app.color
    watchcast delete --all 'app.>'           all keys under app.; prints the count
    watchcast delete --purge app.password    also drop its history
    watchcast delete --all --purge 'tmp.>'   the same for all keys under tmp.; this cannot be undone

A purged value remains in the Raft log and snapshots until they are replaced, and in existing backups, so rotate a leaked secret anyway.

Exit codes: 0 done; 1 failed; 2 usage error; 3 no such key, or no key matches; 4 the key is not at the revision of --if-rev.`

type deleteFlags struct {
	ifRevision
	All   bool   `env:"-" help:"Delete all keys that match a pattern."`
	Purge bool   `env:"-" help:"Also drop the history, even of a key that is already deleted."`
	Key   string `arg:"" help:"Key, or a pattern with --all."`
	request
}

// Delete is the command watchcast delete.
func Delete(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	const name = "watchcast delete"
	f := &deleteFlags{}
	if code, done := connect.ParseFlags(f, name, deleteText, connect.KeyAdvice, args, stdout, stderr); done {
		return code
	}
	if f.All {
		return f.all(ctx, name, stdout, stderr)
	}
	key, err := connect.ParseKeyOrSuggest(f.Key, "watchcast delete --all")
	if err != nil {
		return connect.ExitCode(name, err, stderr)
	}
	return f.send(ctx, name, stderr, func(c *nats.Client) error {
		options := f.options()
		if f.Purge {
			options = append(options, nats.Purge())
		}
		revision, err := c.Delete(ctx, key, options...)
		if err != nil {
			return err
		}
		return printWritten(stdout, f.JSON, key, revision)
	})
}

func (f *deleteFlags) all(ctx context.Context, name string, stdout, stderr io.Writer) int {
	err := connect.CheckPattern(f.Key)
	if err == nil && f.IfRev != nil {
		err = errors.New("--if-rev applies to a single key; omit either it or --all")
	}
	if err != nil {
		return connect.ExitCode(name, connect.UsageErrorf("%s", connect.ErrorText(err)), stderr)
	}
	return f.send(ctx, name, stderr, func(c *nats.Client) error {
		deleteAll := c.DeleteAll
		if f.Purge {
			deleteAll = c.PurgeAll
		}
		deleted, err := deleteAll(ctx, f.Key)
		if err != nil {
			return partialFailure(ctx, deleted, "deleted", err)
		}
		if f.JSON {
			err = json.NewEncoder(stdout).Encode(map[string]int{"deleted": deleted})
		} else {
			_, err = fmt.Fprintln(stdout, deleted)
		}
		if err != nil || deleted > 0 {
			return connect.PrintError(err)
		}
		none := fmt.Sprintf("no key matches %q", f.Key)
		if connect.IsKey(f.Key) {
			none = fmt.Sprintf("there is no key %q%s", f.Key, connect.DescribeChildren(ctx, c, f.Key, nil))
		}
		return &nats.Error{Code: nats.CodeNotFound, Description: none}
	})
}
