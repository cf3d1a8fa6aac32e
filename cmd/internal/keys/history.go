package keys

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"text/tabwriter"
	"time"
	"unicode/utf8"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/jsonline"
	"github.com/watchcast/watchcast/internal/protocol"
	"github.com/watchcast/watchcast/nats"
)

const historyText = `Prints the last versions of a key, or the recent changes under a pattern, newest first, with their times and authors. Deletes are included.

    watchcast history app.db.host
    watchcast history --diff nginx.conf  # what each change did, line by line
    watchcast history 'app.>'            # all keys under app., grouped by revision

For a pattern, it shows up to 20 keys of each write, with the first changed lines of each large value, and the flag with which revert undoes it: --only for that write alone, or --to if later ones must be undone with it. It marks where changes are missing from the history. --json lists every key.

The author is the client's claim, unless it is marked as verified. Keys with a TTL have no history.

Exit codes: 0 done; 1 failed or history is off; 2 usage error; 3 there are no versions.`

type historyFlags struct {
	Diff   bool   `env:"-" help:"Print each change as a diff against the version before it."`
	Limit  int    `env:"-" placeholder:"N" default:"20" help:"For a pattern, print at most this many writes (default: ${default})."`
	Before uint64 `env:"-" placeholder:"REVISION" help:"For a pattern, print only changes before this revision."`
	Stale  bool   `help:"Read from any node, even while there is no leader."`
	Key    string `arg:"" help:"Key or pattern."`
	request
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
		return f.send(ctx, name, stderr, func(c *nats.Client) error {
			return f.timeline(ctx, c, stdout, connect.NewReporter(name, stderr))
		})
	}
	key, err := connect.ParseKey(f.Key)
	if err != nil {
		return connect.ExitCode(name, err, stderr)
	}
	return f.send(ctx, name, stderr, func(c *nats.Client) error {
		versions, err := c.History(ctx, key, readOptions(f.Stale)...)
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

func printVersionTable(out io.Writer, versions []nats.Version, format func([]byte) string) {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	defer w.Flush()
	fmt.Fprintln(w, "REVISION\tTIME\tCHANGE\tAUTHOR\tVERIFIED\tVALUE")
	for _, v := range versions {
		verified, value := "no", "-"
		if v.Author.Verified {
			verified = "yes"
		}
		if v.Kind == nats.VersionPut {
			value = format(shown(v.Value))
		}
		fmt.Fprintf(w, "%d\t%s\t%s\t%s\t%s\t%s\n", v.Revision, v.Time.Format(time.RFC3339), v.Kind, authorName(v.Author.Name), verified, value)
	}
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
		fmt.Fprintf(out, "revision %d, %s, %s, %s: %s\n%s", v.Revision, v.Time.Format(time.RFC3339), v.Kind, role, authorName(v.Author.Name), diffOf(versions, i))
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
	return diff(before, versions[i].Value)
}

// jsonValue is a value in JSON output, with the field names of get --json.
type jsonValue struct {
	Value       *string `json:"value,omitempty"`        // if it is valid UTF-8
	ValueBase64 []byte  `json:"value_base64,omitempty"` // otherwise
}

func jsonValueOf(value []byte) jsonValue {
	if utf8.Valid(value) {
		return jsonValue{Value: new(string(value))}
	}
	return jsonValue{ValueBase64: value}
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
			jsonValue
			Diff string `json:"diff,omitempty"`
		}{Key: fanout.SubjectForm(key), Op: v.Kind, Revision: v.Revision, Time: v.Time, Author: v.Author.Name, Verified: v.Author.Verified}
		if v.Kind == nats.VersionPut {
			line.jsonValue = jsonValueOf(v.Value)
		}
		if withDiff {
			line.Diff = diffOf(versions, i)
		}
		_ = encoder.Encode(line) // only the writer can fail, and the caller checks it
	}
}
