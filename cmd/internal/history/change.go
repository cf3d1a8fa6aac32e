package history

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// change is a row in the history of a pattern. A timeline holds only the start of each value, so
// the rest is read with get requests. The user's permission to read old values therefore applies,
// and any node version can serve them.
type change struct {
	protocol.TimelineChange
	Diff string `json:"diff,omitempty"` // with --diff

	revision uint64
	summary  show.DiffSummary // without --diff
	remark   string           // why there is no diff or summary, if that is worth printing
}

// compare fills in what the changes did to their values.
func (f *historyFlags) compare(ctx context.Context, c *nats.Client, changes []change) error {
	return request.InParallel(len(changes), func(i int) error {
		if !f.needsValues(changes[i]) {
			return nil
		}
		switch err := f.compareOne(ctx, c, &changes[i]); {
		case errors.Is(err, nats.ErrRequestForbidden):
			changes[i].remark = "you may not read its versions"
		case errors.Is(err, nats.ErrGone):
			changes[i].remark = "the previous version is gone"
		default:
			return err
		}
		return nil
	})
}

func (f *historyFlags) needsValues(ch change) bool {
	if f.Diff {
		return ch.Op == nats.VersionPut || ch.Op == nats.VersionDelete
	}
	return !f.JSON && ch.Preview != "" && !ch.isSealed() && (len(ch.Preview) < ch.Size || ch.isMultiline())
}

func (f *historyFlags) compareOne(ctx context.Context, c *nats.Client, ch *change) error {
	key, err := fanout.ParseSubjectForm(ch.Key)
	if err != nil {
		return err
	}
	var options []nats.ReadOption
	if f.Stale {
		options = append(options, nats.StaleRead(ch.revision))
	}
	before, err := c.GetAt(ctx, key, ch.revision-1, options...)
	switch isNew := errors.Is(err, nats.ErrNotFound); {
	case isNew && !f.Diff:
		ch.remark = "new"
		return nil
	case err != nil && !isNew:
		return err
	}
	var after nats.Entry
	if ch.Op == nats.VersionPut {
		if after, err = c.GetAt(ctx, key, ch.revision, options...); err != nil {
			return err
		}
	}
	if f.Diff {
		ch.Diff = show.Diff(before.Value, after.Value)
	} else {
		ch.summary = show.SummarizeDiff(show.Change(before.Value, after.Value))
	}
	return nil
}

func (ch change) isSealed() bool { return typed.IsSealed([]byte(ch.Preview)) }

func (ch change) isMultiline() bool { return strings.Contains(strings.TrimSpace(ch.Preview), "\n") }

// text returns the last column of the row, and the lines below it.
func (ch change) text(withDiff bool) string {
	size, s := show.Count(ch.Size, "byte"), ch.summary
	switch {
	case withDiff && ch.remark != "":
		return fmt.Sprintf("(no diff: %s)", ch.remark)
	case ch.Op != nats.VersionPut:
		return "-"
	case ch.Size == 0:
		return `""`
	case ch.isSealed():
		return show.SealedLabel
	case ch.Preview == "":
		return fmt.Sprintf("(binary, %s)", size)
	case s.Lines != nil:
		return fmt.Sprintf("(%s, lines: -%d +%d)\n    %s", size, s.Removed, s.Added, strings.Join(s.Lines, "\n    "))
	case len(ch.Preview) == ch.Size:
		return connect.FormatValue([]byte(ch.Preview))
	case ch.remark != "" && ch.isMultiline(): // the start of a file is usually a comment
		return fmt.Sprintf("(%s, %s)", size, ch.remark)
	}
	return fmt.Sprintf("%s… (%s)", strings.TrimSpace(connect.FormatValue([]byte(ch.Preview))), size)
}
