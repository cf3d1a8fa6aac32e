package history

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/jsonline"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

const historyText = `Prints the last versions of a key, or the recent changes under a pattern, newest first, with their times, authors, messages and types. Deletes are included.

    watchcast history app.db.host
    watchcast history --diff nginx.conf  # what each change did, line by line
    watchcast history 'app.>'            # all keys under app., grouped by revision
    watchcast history --purge app.token  # drop the older versions, and keep the key

For a pattern, it shows up to 20 keys of each revision, with the first changed lines of each large value, and the flag with which revert undoes it. That is --only, unless one of its keys has changed again; --to also undoes all later changes under the pattern. A write with --in-parts has a revision for each part. It marks where changes are missing from the history. --json lists every key.

The author is the client's claim, unless it is marked as verified. Keys with a TTL have no history.

A purge cannot be undone. The values remain in the Raft log and snapshots until they are replaced, and in existing backups, so rotate a leaked secret anyway.

Exit codes: 0 done; 1 failed or history is off; 2 usage error; 3 there are no versions, or no key to purge.`

type historyFlags struct {
	Diff   bool   `env:"-" help:"Print each change as a diff against the version before it."`
	Limit  int    `env:"-" placeholder:"N" default:"20" help:"For a pattern, print at most this many revisions (default: ${default})."`
	Before uint64 `env:"-" placeholder:"REVISION" help:"For a pattern, print only changes before this revision."`
	Stale  bool   `help:"Read from any node, even while there is no leader."`
	Purge  bool   `env:"-" help:"Drop all versions of the key except the current one."`
	Key    string `arg:"" help:"Key or pattern."`
	request.Request
}

func (f *historyFlags) check() error {
	err := connect.CheckPattern(f.Key)
	switch isKey := connect.IsKey(f.Key); {
	case err != nil:
		return connect.UsageErrorf("%s", connect.ErrorText(err))
	case f.Limit < 1 || f.Limit > protocol.MaxTimelineRevisions:
		return connect.UsageErrorf("--limit is %d; pass 1 to %d", f.Limit, protocol.MaxTimelineRevisions)
	case isKey && (f.Before != 0 || f.Limit != protocol.DefaultTimelineRevisions):
		return connect.UsageErrorf("--limit and --before apply to a pattern; omit them for a single key")
	case f.Purge && !isKey:
		return connect.UsageErrorf("--purge applies to a single key; run it once for each")
	case f.Purge && (f.Diff || f.Stale):
		return connect.UsageErrorf("--diff and --stale apply to reading the history; omit them with --purge")
	}
	return nil
}

// History is the command watchcast history.
func History(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	const name = "watchcast history"
	f := &historyFlags{}
	if code, done := connect.ParseFlags(f, name, historyText, connect.KeyAdvice, args, stdout, stderr); done {
		return code
	}
	if err := f.check(); err != nil {
		return connect.ExitCode(name, err, stderr)
	}
	if !connect.IsKey(f.Key) {
		return f.Send(ctx, name, stderr, func(c *nats.Client) error {
			return f.timeline(ctx, c, stdout, connect.NewReporter(name, stderr))
		})
	}
	key, err := connect.ParseKey(f.Key)
	if err != nil {
		return connect.ExitCode(name, err, stderr)
	}
	return f.Send(ctx, name, stderr, func(c *nats.Client) error {
		if f.Purge {
			return f.purge(ctx, c, key, connect.NewReporter(name, stderr))
		}
		versions, err := c.History(ctx, key, request.ReadOptions(f.Stale)...)
		if absent, ok := errors.AsType[*nats.Error](err); ok && absent.Code == nats.CodeNotFound {
			absent.Description += connect.PrefixHint(f.Key)
		}
		if err != nil {
			return err
		}
		out := bufio.NewWriter(stdout) // keeps the first error for Flush
		switch {
		case f.JSON:
			printVersionsJSON(out, key, versions, f.Diff)
		case f.Diff:
			printVersionDiffs(out, versions)
		default:
			printVersionTable(out, versions, connect.ValueFormatter(stdout))
		}
		return connect.PrintError(out.Flush())
	})
}

func (f *historyFlags) purge(ctx context.Context, c *nats.Client, key string, reporter *connect.Reporter) error {
	err := c.PurgeHistory(ctx, key)
	if errors.Is(err, nats.ErrNotFound) {
		return &nats.Error{Code: nats.CodeNotFound, Description: connect.NoMatch(f.Key) + "; to drop the history of a deleted key, use watchcast delete --purge"}
	}
	if err == nil {
		reporter.Printf("dropped the older versions of %s", f.Key)
	}
	return err
}

// printVersionTable has columns for types and messages only if a version has one.
func printVersionTable(out io.Writer, versions []nats.Version, format func([]byte) string) {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	defer w.Flush()
	hasTypes := slices.ContainsFunc(versions, func(v nats.Version) bool { return v.Type != 0 })
	hasMessages := slices.ContainsFunc(versions, func(v nats.Version) bool { return v.Author.Message != "" })
	printRow := func(start, typ, value, message string) {
		cells := []string{start}
		if hasTypes {
			cells = append(cells, cmp.Or(typ, "-"))
		}
		cells = append(cells, value)
		if hasMessages {
			cells = append(cells, cmp.Or(message, "-"))
		}
		fmt.Fprintln(w, strings.Join(cells, "\t"))
	}
	printRow("REVISION\tTIME\tCHANGE\tAUTHOR\tVERIFIED", "TYPE", "VALUE", "MESSAGE")
	for _, v := range versions {
		verified, value := "no", "-"
		if v.Author.Verified {
			verified = "yes"
		}
		if v.Kind == nats.VersionPut {
			value = format(show.Value(v.Value))
		}
		start := fmt.Sprintf("%d\t%s\t%s\t%s\t%s", v.Revision, v.Time.Format(time.RFC3339), v.Kind, authorName(v.Author.Name), verified)
		typ := ""
		if v.Type != 0 {
			typ = show.TypeName(v.Form)
		}
		printRow(start, typ, value, v.Author.Message)
	}
}

// messageLine returns the line that follows the heading of a write, or "" if it has no message.
func messageLine(message string) string {
	if message == "" {
		return ""
	}
	return "  message: " + message + "\n"
}

// typeSuffix returns what follows a key or a change that has a type.
func typeSuffix(f form.Form) string {
	if f.Type == 0 {
		return ""
	}
	return " (" + show.TypeName(f) + ")"
}

func authorName(name string) string {
	return cmp.Or(connect.FormatValue([]byte(name)), "-")
}

func printVersionDiffs(out io.Writer, versions []nats.Version) {
	for i, v := range versions {
		if i > 0 {
			fmt.Fprintln(out)
		}
		role := "claimed author"
		if v.Author.Verified {
			role = "verified author"
		}
		fmt.Fprintf(out, "revision %d, %s, %s%s, %s: %s\n", v.Revision, v.Time.Format(time.RFC3339), v.Kind, typeSuffix(v.Form), role, authorName(v.Author.Name))
		fmt.Fprint(out, messageLine(v.Author.Message), diffOf(versions, i))
	}
}

// diffOf returns what versions[i] changed. The oldest version is compared with an empty value.
func diffOf(versions []nats.Version, i int) string {
	if versions[i].Kind == nats.VersionTTL { // its value is not known
		return ""
	}
	var before []byte
	if i+1 < len(versions) {
		before = versions[i+1].Value
	}
	return show.Diff(before, versions[i].Value)
}

func printVersionsJSON(out io.Writer, key string, versions []nats.Version, withDiff bool) {
	encoder := jsonline.NewEncoder(out)
	for i, v := range versions {
		line := struct {
			Key      string           `json:"key"`
			Op       nats.VersionKind `json:"op"`
			Revision uint64           `json:"revision"`
			Time     time.Time        `json:"time"`
			Author   string           `json:"author,omitempty"`
			Verified bool             `json:"verified"`
			Message  string           `json:"message,omitempty"`
			show.JSONValue
			form.Fields
			Diff string `json:"diff,omitempty"`
		}{Key: fanout.SubjectForm(key), Op: v.Kind, Revision: v.Revision, Time: v.Time, Author: v.Author.Name, Verified: v.Author.Verified, Message: v.Author.Message}
		if v.Kind == nats.VersionPut {
			line.JSONValue, line.Fields = show.JSONValueOf(v.Value), v.Fields()
		}
		if withDiff {
			line.Diff = diffOf(versions, i)
		}
		_ = encoder.Encode(line) // only the writer can fail, and the caller checks it
	}
}
