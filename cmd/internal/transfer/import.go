package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/document"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

const importText = `Imports keys from a file, from a directory with one file per key, or from standard input. It writes only the keys that differ, and values keep their types.

    watchcast import app.yaml --prefix app              # db: {host: x} sets app.db.host
    watchcast import app.yaml --prefix app --dry-run    # shows the plan and its revision
    watchcast import app.yaml --prefix app --if-rev=41  # applies the plan of revision 41
    watchcast import app.yaml --prefix app --missing    # loads defaults, and overwrites nothing
    consul kv export app/ | watchcast import -          # app/db/host sets app.db.host

All changes take effect in one revision, or none do, and the command that undoes them is printed on standard error. Stored keys with a TTL are skipped, unless you pass --with-ttl. The exact rules are in the manual, in docs/reference/deploy-rules.md.

Exit codes: 0 done; 1 failed; 2 usage error, or the file is rejected and nothing was written; 4 keys have changed since --if-rev, or during the import; 5 a dry run with --exit-code found changes.`

type importFlags struct {
	Prefix   string  `env:"-" placeholder:"KEY" help:"Prepend this prefix and a dot to each key in the file, or '>' for none. Required, except for exports of Consul and etcd."`
	DryRun   bool    `name:"dry-run" short:"n" env:"-" help:"Write nothing; print each key that would be set (+), changed (~) or deleted (-), with a diff of long values."`
	ExitCode bool    `name:"exit-code" env:"-" help:"With --dry-run, exit with code 5 if anything would change."`
	IfRev    *uint64 `name:"if-rev" env:"-" placeholder:"REVISION" help:"Write nothing if a key that the import would touch has changed since this revision, which --dry-run prints."`
	Delete   bool    `env:"-" help:"Delete the keys under --prefix that the file does not contain, except those that are sealed or have a TTL."`
	Missing  bool    `env:"-" help:"Only create keys; do not overwrite existing ones. Deleted keys return."`
	WithTTL  bool    `name:"with-ttl" env:"-" help:"Also overwrite stored keys that have a TTL, and with --delete, delete them. Locks are always skipped."`
	Format   string  `short:"f" placeholder:"FORMAT" env:"-" help:"json, yaml, toml, env or properties (default: from the file name; json for standard input)."`
	Typed    bool    `env:"-" help:"Store a file that has no types, such as .env, so that settings and typed clients read its values and names back unchanged."`
	From     string  `arg:"" name:"file" help:"File, directory, or - for standard input."`
	planner.RetypeFlag
	request.Bulk
}

// Import is the command watchcast import.
func Import(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	const name = "watchcast import"
	f := &importFlags{}
	if code, done := connect.ParseFlags(f, name, importText, connect.KeyAdvice, args, stdout, stderr); done {
		return code
	}
	ctx = f.WithMessage(ctx)
	if err := cli.CheckNoSeal(); err != nil {
		return connect.ExitCode(name, connect.UsageErrorf("%w", err), stderr)
	}
	root, err := f.root()
	reporter := connect.NewReporter(name, stderr)
	var file keyfile.File
	var wanted map[string]keyfile.Entry
	if err == nil {
		file, err = f.read(ctx, stdin, reporter)
	}
	if err == nil {
		wanted, err = f.entriesByKey(root, file)
	}
	if err != nil {
		return connect.ExitCode(name, err, stderr)
	}
	if len(file.Leased) > 0 {
		reporter.Printf("skipping %s with an etcd lease, whose TTL is unknown: %s", show.Count(len(file.Leased), "key"), show.Keys(file.Leased))
	}
	if len(file.Escaped) > 0 {
		reporter.Printf("a dot in a folder's name becomes %%2E, so that its keys stay out of other prefixes: %s", show.Keys(file.Escaped))
	}
	p := &planner.Planner{
		Request: &f.Request, Root: root, Wanted: wanted, Advice: request.UseParts, Progress: show.NewProgress(stderr), Reporter: reporter,
		Deletes: f.Delete, Missing: f.Missing, Retype: f.Retype, InParts: f.InParts, IfRev: f.IfRev, TTL: f.ttlRule(), KeepsFiles: true,
	}
	if file.Ordered {
		p.Parsed = [][]string{keysInOrder(root, file.Entries)}
	}
	if file.Ordered && f.isNested() { // neither a directory, nor an export of Consul or etcd
		p.Review = p.DeleteReshaped
	}
	var differs atomic.Bool
	code := f.Send(ctx, name, stderr, func(*nats.Client) error {
		defer p.Progress.End()
		d, err := p.Plan(ctx)
		if err != nil {
			return err
		}
		if f.DryRun {
			differs.Store(d.Differs())
			return cmp.Or(connect.PrintError(p.PrintPlan(d, stdout)), p.CheckDryRun(ctx, d))
		}
		write := p.Write
		if f.Missing && f.IfRev == nil {
			write = p.WriteMissing
		}
		written, err := write(ctx, d, p.Replan)
		if written { // also after a failure
			defer planner.PrintPurgeHints(ctx, p.Request, reporter, d.Changes...)
			defer p.PrintUndoOfPlan(ctx, d, err)
		}
		if err == nil && d.Settled == 0 {
			err = p.Verify(ctx, d)
		}
		if err != nil {
			return err
		}
		return connect.PrintError(d.Summary(stdout, f.JSON, reporter.Printf))
	})
	if code == cli.OK && f.ExitCode && differs.Load() {
		return cli.Differs
	}
	return code
}

// isNested reports whether the file's format tells a map from a value.
func (f *importFlags) isNested() bool {
	format, _ := formatOf(f.Format, false, f.From) // read has checked it, except for a directory
	return format == keyfile.JSON || format == keyfile.YAML || format == keyfile.TOML
}

func (f *importFlags) ttlRule() planner.TTLRule {
	switch {
	case f.Missing: // it drops every overwrite from the plan, and counts those keys as kept
		return planner.OverwriteTTL
	case f.WithTTL:
		return planner.IncludeTTL
	}
	return planner.SkipTTL
}

// root returns --prefix as a key, or "".
func (f *importFlags) root() (string, error) {
	switch {
	case f.Missing && f.Delete:
		return "", connect.UsageErrorf("--missing and --delete are mutually exclusive; pass only one")
	case f.Delete && (f.Prefix == "" || f.Prefix == ">"):
		return "", connect.UsageErrorf("--delete needs --prefix with a key, which limits the keys it deletes")
	case f.ExitCode && !f.DryRun:
		return "", connect.UsageErrorf("--exit-code needs --dry-run")
	case f.Prefix == "" || f.Prefix == ">":
		return "", nil
	}
	return request.ParsePrefix(f.Prefix)
}

// entriesByKey returns the entries of the file by key. It requires --prefix, because export strips
// the prefix, and its file then looks like one that is meant for the root.
func (f *importFlags) entriesByKey(root string, file keyfile.File) (map[string]keyfile.Entry, error) {
	if f.Prefix == "" && !file.Foreign {
		return nil, connect.UsageErrorf("--prefix is required; pass --prefix app to import the keys under app, or --prefix '>' to import them at the root")
	}
	entries := file.Entries
	if len(entries) == 0 && f.Delete {
		return nil, connect.UsageErrorf("%s contains no keys, so all keys under %s would be deleted; to do that, run: watchcast delete --all %s",
			f.From, f.Prefix, cli.ShellOperand(fanout.SubjectForm(root)+".>"))
	}
	if root != "" {
		root += "."
	}
	wanted := make(map[string]keyfile.Entry, len(entries))
	for _, e := range entries {
		e.Key = root + e.Key
		if err := fanout.CheckKey(e.Key); err != nil {
			return nil, connect.UsageErrorf("%s: the key %.40q…: %s", f.From, e.Key, connect.ErrorText(err))
		}
		wanted[e.Key] = e
	}
	return wanted, nil
}

func keysInOrder(root string, entries []keyfile.Entry) []string {
	if root != "" {
		root += "."
	}
	keys := make([]string, len(entries))
	for i, e := range entries {
		keys[i] = root + e.Key
	}
	return keys
}

// read reads the file, the directory, or standard input.
func (f *importFlags) read(ctx context.Context, stdin io.Reader, reporter *connect.Reporter) (file keyfile.File, err error) {
	in, from := stdin, "standard input"
	if f.From != "-" {
		if info, err := os.Stat(f.From); err != nil {
			return file, connect.UsageErrorf("%w", err)
		} else if info.IsDir() {
			file.Entries, err = f.readDir(reporter)
			return file, err
		} else if info.Size() > keyfile.MaxBytes {
			return file, fileTooLarge(f.From)
		}
		opened, err := os.Open(f.From)
		if err != nil {
			return file, connect.UsageErrorf("%w", err)
		}
		defer opened.Close()
		in, from = opened, f.From
	}
	format, err := formatOf(f.Format, false, f.From)
	if err != nil && f.Format == "" && !errors.Is(err, keyfile.ErrINI) {
		err = fmt.Errorf("%w, or pass --format", err)
	}
	if err != nil && f.Format == "" {
		err = fmt.Errorf("%w; %s", err, f.asOneKey())
	}
	if err != nil {
		return file, connect.UsageErrorf("%w", err)
	}
	data, err := request.ReadAll(ctx, in, keyfile.MaxBytes+1)
	switch {
	case err != nil:
		return file, fmt.Errorf("cannot read %s: %w", from, err)
	case len(data) > keyfile.MaxBytes:
		return file, fileTooLarge(from)
	}
	file, err = keyfile.Codec{Format: format, Typed: f.Typed}.Decode(data)
	if err != nil && !file.Foreign && f.From == "-" && f.Format == "" {
		err = fmt.Errorf("%w; if it is not JSON, pass --format yaml, toml, env or properties", err)
	}
	if err != nil && !file.Foreign && !document.IsSyntaxError(err) && len(data) <= request.UsualValueLimit {
		err = fmt.Errorf("%w; %s", err, f.asOneKey())
	}
	if err != nil {
		return file, connect.UsageErrorf("%s: %w", from, err)
	}
	return file, nil
}

// asOneKey returns the commands that distribute the file byte for byte. They suit a file that is
// valid for its own reader but cannot become keys, whereas a syntax error should be fixed.
func (f *importFlags) asOneKey() string {
	root, _ := f.root() // already checked
	root, name, path := cmp.Or(root, "files"), strings.TrimLeft(filepath.Base(f.From), "."), f.From
	if path == "-" {
		name, path = "NAME", "FILE"
	}
	return fmt.Sprintf("to keep the file as it is, store it in one key and sync that to a directory: watchcast put %s --file %s && watchcast sync %s DIR/",
		cli.ShellQuote(fanout.SubjectForm(root+"."+name)), cli.ShellQuote(path), cli.ShellQuote(fanout.SubjectForm(root)+".>"))
}

func fileTooLarge(name string) error {
	return connect.UsageErrorf("%s is larger than %d MiB; split it", name, keyfile.MaxBytes>>20)
}

func (f *importFlags) readDir(reporter *connect.Reporter) ([]keyfile.Entry, error) {
	if f.Format != "" {
		return nil, connect.UsageErrorf("%s is a directory, with one file per key; omit --format", f.From)
	}
	entries, skipped, err := keyfile.ReadDir(f.From)
	if err != nil {
		return nil, connect.UsageErrorf("%w", err)
	}
	skipped = slices.DeleteFunc(skipped, func(name string) bool { return strings.HasPrefix(name, keyfile.SideFilePrefix) })
	if len(skipped) > 0 {
		reporter.Printf("skipped hidden files in %s: %s; to store one of them, use: watchcast put KEY --file FILE", f.From, strings.Join(skipped, ", "))
	}
	return entries, nil
}
