package transfer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/atomicfile"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/client/lockkey"
	"github.com/watchcast/watchcast/internal/kv/deploykey"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/nats"
)

const exportText = `Writes the keys that match a pattern to a file. Names omit the part of the pattern before its first wildcard. Values keep their types. New files are readable only by you.

    watchcast export 'app.>'                # JSON on standard output; app.db.host is {"db": {"host": …}}
    watchcast export 'app.>' app.yaml       # or .json, .toml, .env, .properties
    watchcast export 'app.>' conf/          # a directory with one file per key
    watchcast import app.yaml --prefix app  # restores them

A pattern skips and names the keys that have a TTL, such as held ones, unless you pass --with-ttl. It includes the keys of locks only if it spells out their token lock, as 'jobs.*.lock.*' does.

Exit codes: 0 done; 1 failed; 2 usage error; 3 no key matches, or all were skipped.`

type exportFlags struct {
	Format  string `short:"f" placeholder:"FORMAT" env:"-" help:"json, yaml, toml, env or properties (default: from the file name, or json)."`
	Force   bool   `env:"-" help:"Overwrite an existing file, or the key files in a directory."`
	Stale   bool   `help:"Read from any node, even while there is no leader."`
	WithTTL bool   `name:"with-ttl" env:"-" help:"Also export the keys that have a TTL, with the time that they have left."`
	Pattern string `arg:"" help:"Keys to export; * and > are NATS wildcards."`
	To      string `arg:"" name:"file" optional:"" help:"File, or directory with a trailing slash (default: standard output)."`
	keyfile.OutputFlags
	request.Request
}

// Export is the command watchcast export.
func Export(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	const name = "watchcast export"
	f := &exportFlags{}
	if code, done := connect.ParseFlags(f, name, exportText, connect.KeyAdvice, args, stdout, stderr); done {
		return code
	}
	if f.To == "-" { // as for import
		f.To = ""
	}
	err := connect.CheckPattern(f.Pattern)
	if err == nil {
		err = f.CheckTypes(args)
	}
	var format keyfile.Format
	if err == nil {
		format, err = f.format()
	}
	if err != nil {
		return connect.ExitCode(name, connect.UsageErrorf("%s", connect.ErrorText(err)), stderr)
	}
	return f.Send(ctx, name, stderr, func(c *nats.Client) error {
		reporter := connect.NewReporter(name, stderr)
		entries, revision, err := f.read(ctx, c, reporter)
		if err != nil {
			return err
		}
		if err := f.write(stdout, reporter, format, entries); err != nil {
			return err
		}
		if f.To != "" {
			fmt.Fprintf(stderr, "%s: wrote %s of revision %d to %s\n", name, show.Count(len(entries), "key"), revision, cli.Printable(f.To))
		}
		return nil
	})
}

// directory is the format of a directory.
const directory keyfile.Format = "directory"

// format returns the format to write, and rejects a target that must not be replaced.
func (f *exportFlags) format() (keyfile.Format, error) {
	info, err := os.Lstat(f.To)
	isDir := err == nil && info.IsDir() || strings.HasSuffix(f.To, "/") || strings.HasSuffix(f.To, string(os.PathSeparator))
	format, formatErr := formatOf(f.Format, f.JSON, f.To)
	switch {
	case f.To == "":
		return format, formatErr
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return "", err
	case isDir && (f.Format != "" || f.JSON):
		return "", fmt.Errorf("%s is a directory, with one file per key; omit the format, or pass a file", f.To)
	case isDir && f.Typed:
		return "", keyfile.ErrTypedDirectory
	case isDir && !f.Force:
		if files, err := os.ReadDir(f.To); err != nil && !errors.Is(err, fs.ErrNotExist) || len(files) > 0 {
			return "", fmt.Errorf("%s is not empty; pass another directory, or --force to overwrite the key files", f.To)
		}
		return directory, nil
	case isDir:
		return directory, nil
	case formatErr != nil && (f.Format != "" || errors.Is(formatErr, keyfile.ErrINI)):
		return "", formatErr
	case formatErr != nil:
		return "", fmt.Errorf("%w, or a slash for a directory", formatErr)
	case err != nil:
		return format, nil
	case !info.Mode().IsRegular():
		return "", fmt.Errorf("%s is not a regular file; pass another name", f.To)
	case !f.Force:
		return "", fmt.Errorf("%s exists; pass another name, or --force to replace it", f.To)
	}
	return format, nil
}

// formatOf returns the format that the flag specifies, or else the one that the file name implies.
// The default is JSON.
func formatOf(flag string, json bool, file string) (keyfile.Format, error) {
	switch {
	case flag != "":
		return keyfile.ParseFormat(flag)
	case json || file == "" || file == "-":
		return keyfile.JSON, nil
	}
	return keyfile.FormatOf(file)
}

// read returns the entries to export, and reports the keys that it skips.
func (f *exportFlags) read(ctx context.Context, c *nats.Client, reporter *connect.Reporter) (entries []keyfile.Entry, revision uint64, err error) {
	list, err := c.List(ctx, f.Pattern, append(request.ReadOptions(f.Stale), nats.Internal(private.Key{}).WithTTLs())...)
	if err != nil {
		return nil, 0, err
	}
	defer list.Close()
	p := show.NewProgress(reporter.Output)
	defer p.End()
	size, wantsTTL := 0, f.WithTTL || connect.IsKey(f.Pattern)
	var locks, withTTL []string
	for e, err := range list.All() {
		if err != nil {
			return nil, 0, err
		}
		switch {
		case deploykey.IsUnwantedRecord(f.Pattern, e.Key), keyfile.IsNeighborsFile(f.Pattern, e.Key, e.Form):
			continue
		case lockkey.IsUnwantedLock(f.Pattern, e.Key, e.TTL):
			locks = append(locks, e.Key)
			continue
		case e.TTL != 0 && !wantsTTL && !lockkey.IsLock(e.Key, e.TTL): // the pattern has asked for such a lock
			withTTL = append(withTTL, e.Key)
			continue
		}
		size += len(e.Key) + len(e.Value)
		if size > keyfile.MaxBytes {
			return nil, 0, connect.UsageErrorf("the keys that match %s total more than %d MiB; export them in parts, or see watchcast backup", f.Pattern, keyfile.MaxBytes>>20)
		}
		entries = append(entries, keyfile.Entry{Key: keyfile.Short(f.Pattern, e.Key), Value: e.Value, TTL: e.TTL, Form: e.Form, Stored: e.Key})
		p.Show("%d keys read", len(entries))
	}
	p.End()
	show.ReportLocks(reporter, locks)
	if len(withTTL) > 0 {
		reporter.Printf("skipping %s with a TTL: %s; to export such keys, pass --with-ttl", show.Count(len(withTTL), "key"), show.Keys(withTTL))
	}
	if len(entries) == 0 && len(locks)+len(withTTL) > 0 {
		return nil, 0, &nats.Error{Code: nats.CodeNotFound, Description: fmt.Sprintf("no other key matches %s; nothing was written", f.Pattern)}
	}
	if len(entries) == 0 {
		return nil, 0, &nats.Error{Code: nats.CodeNotFound, Description: fmt.Sprintf("no key matches %s; nothing was written%s", f.Pattern, connect.PrefixHint(f.Pattern))}
	}
	return entries, list.Revision(), nil
}

func (f *exportFlags) write(stdout io.Writer, reporter *connect.Reporter, format keyfile.Format, entries []keyfile.Entry) error {
	if i := slices.IndexFunc(entries, func(e keyfile.Entry) bool { return typed.HoldsSealed(e.Value) }); i >= 0 {
		reporter.Printf("sealed values such as %s stay sealed; for a file that a program reads, use watchcast sync --identity", fanout.SubjectForm(entries[i].Key))
	}
	if format == directory {
		return asUsageError(keyfile.WriteDir(f.To, entries))
	}
	codec := f.Codec(format)
	codec.Exact, codec.Notice = true, keyfile.Once(reporter.Printf)
	data, err := codec.Encode(entries)
	if err != nil {
		return asUsageError(err)
	}
	if f.To == "" {
		_, err = stdout.Write(data)
		return connect.PrintError(err)
	}
	return atomicfile.WriteFile(f.To, data, 0o600) // values may be secret
}

// asUsageError marks an error from package keyfile as a usage error, unless it comes from the file
// system.
func asUsageError(err error) error {
	if err == nil || errors.As(err, new(*fs.PathError)) || errors.As(err, new(*os.LinkError)) {
		return err
	}
	return connect.UsageErrorf("%w", err)
}
