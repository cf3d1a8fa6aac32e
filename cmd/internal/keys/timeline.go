package keys

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/protocol"
)

const (
	shownChanges = 20   // of each write, unless the output is JSON
	maxRevisions = 2000 // that one command reads, however many of them belong to one write
	// batchGap is the longest pause between two batches of one write.
	batchGap = 2 * time.Second
)

// write is one revision, or the consecutive batches of a large import, delete or revert.
type write struct {
	first, last protocol.TimelineRevision
	shown       []protocol.TimelineChange
	changes     int
}

// continues reports whether an earlier revision is a batch of w. Only the last batch of a write is not full.
func (w *write) continues(earlier protocol.TimelineRevision) bool {
	return len(earlier.Changes) == nats.MaxOperations && earlier.Author == w.first.Author && w.first.Time.Sub(earlier.Time) < batchGap
}

func (w *write) add(r protocol.TimelineRevision) {
	w.first, w.changes = r, w.changes+len(r.Changes)
	w.shown = slices.Concat(r.Changes, w.shown)
	w.shown = w.shown[:min(len(w.shown), shownChanges)]
}

// timeline prints the recent changes under a pattern.
func (f *historyFlags) timeline(ctx context.Context, c *nats.Client, stdout io.Writer, reporter *connect.Reporter) error {
	writes, more, floor, err := f.readWrites(ctx, c)
	if err != nil {
		return err
	}
	if len(writes) == 0 {
		return &nats.Error{Code: nats.CodeNotFound, Description: fmt.Sprintf("the history holds no changes to %s", f.Key)}
	}
	out := bufio.NewWriter(stdout) // keeps the first error for Flush
	for _, w := range writes {
		if f.JSON {
			encoder := json.NewEncoder(out)
			encoder.SetEscapeHTML(false)
			_ = encoder.Encode(w.last) // only the writer can fail
		} else {
			w.print(out)
		}
	}
	if err := out.Flush(); err != nil || f.JSON {
		return connect.PrintError(err)
	}
	if oldest := writes[len(writes)-1].first.Revision; more {
		reporter.Printf("for older changes, pass --before %d", oldest)
	} else if oldest <= floor {
		reporter.Printf("changes up to revision %d may be missing from the history", floor)
	}
	if f.Before == 0 {
		reporter.Printf("to undo the newest of these: %s", f.revertCommand(f.Key, fmt.Sprint(writes[0].first.Revision-1)))
	}
	return nil
}

// readWrites returns up to --limit writes, newest first, and whether there are older ones.
func (f *historyFlags) readWrites(ctx context.Context, c *nats.Client) (writes []*write, more bool, floor uint64, err error) {
	// One more revision shows whether the last write has earlier batches.
	q := nats.TimelineQuery{Limit: min(f.Limit+1, protocol.MaxTimelineRevisions), Before: f.Before}
	for read := 0; read < maxRevisions; q.Limit = protocol.MaxTimelineRevisions {
		page, err := c.Timeline(ctx, f.Key, q, readOptions(f.Stale)...)
		if err != nil {
			return nil, false, 0, err
		}
		for _, r := range page.Revisions {
			if n := len(writes); n == 0 || f.JSON || !writes[n-1].continues(r) {
				if n == f.Limit {
					return writes, true, page.Floor, nil
				}
				writes = append(writes, &write{last: r})
			}
			writes[len(writes)-1].add(r)
			q.Before = r.Revision
		}
		if read += len(page.Revisions); !page.More {
			return writes, false, page.Floor, nil
		}
	}
	return writes, true, 0, nil
}

func (w *write) print(out io.Writer) {
	revisions, author := fmt.Sprint("revision ", w.last.Revision), authorName(w.last.Author)
	if w.first.Revision != w.last.Revision {
		revisions = fmt.Sprintf("revisions %d to %d", w.first.Revision, w.last.Revision)
	}
	if w.last.Verified {
		author += " (verified)"
	}
	fmt.Fprintf(out, "%s  %s  %s  (undo with --to %d)\n", revisions, w.first.Time.Format(time.RFC3339), author, w.first.Revision-1)
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for _, c := range w.shown {
		fmt.Fprintf(table, "  %s\t%s\t%s\n", c.Op, c.Key, previewText(c))
	}
	table.Flush()
	if rest := w.changes - len(w.shown); rest > 0 {
		fmt.Fprintf(out, "  and %d more\n", rest)
	}
}

func previewText(c protocol.TimelineChange) string {
	text := connect.FormatValue([]byte(c.Preview))
	switch {
	case c.Op != nats.VersionPut:
		return "-"
	case c.Size == 0:
		return `""`
	case c.Preview == "":
		return fmt.Sprintf("(binary, %s)", count(c.Size, "byte"))
	case len(c.Preview) < c.Size:
		return fmt.Sprintf("%s… (%d bytes)", strings.TrimSpace(text), c.Size)
	}
	return text
}
