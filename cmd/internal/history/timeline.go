package history

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"math"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/internal/base/jsonline"
	"github.com/watchcast/watchcast/internal/kv/deploykey"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// shownChanges limits the changes that are printed for each revision, unless the output is JSON.
const shownChanges = 20

// listedRevision is an entry of a [listing]. The log does not record which revisions belong to one
// write in parts, so each part is an entry of its own.
type listedRevision struct {
	protocol.TimelineRevision
	separable bool // revert --only can undo it, as far as the listing shows
}

// firstChanges returns the rows for up to limit changes.
func (r listedRevision) firstChanges(limit int) []change {
	rows := make([]change, min(len(r.Changes), limit))
	for i := range rows {
		rows[i] = change{TimelineChange: r.Changes[i], revision: r.Revision}
	}
	return rows
}

// undoLabel says how revert undoes r, and what else that does.
func (r listedRevision) undoLabel() string {
	isPurge := func(c protocol.TimelineChange) bool { return c.Op == nats.VersionPurge }
	switch {
	case r.separable && slices.ContainsFunc(r.Changes, isPurge):
		return fmt.Sprintf("undo with --only %d, except for the purge", r.Revision)
	case r.separable:
		return fmt.Sprintf("undo with --only %d", r.Revision)
	case r.NoUndo:
		return "no undo: a needed version is gone"
	}
	return fmt.Sprintf("changed again since; --to %d also undoes all later changes", r.Revision-1)
}

// listing is the part of a pattern's history that one command prints.
type listing struct {
	revisions []listedRevision // newest first
	more      bool             // there are older revisions
	floor     uint64
	gaps      []protocol.TimelineGap
}

// findSeparable marks the revisions whose keys have not changed since, and still have their
// previous versions. A move conflicts with no other change.
func (l *listing) findSeparable() {
	moves := l.findMoves()
	changedSince := make(map[string]bool)
	for i := range l.revisions {
		r := &l.revisions[i]
		r.separable = !r.NoUndo || r.Revision > l.floor
		for j, c := range r.Changes {
			isMove := moves[&r.Changes[j]]
			isOldest := func(gap protocol.TimelineGap) bool { return gap.Key == c.Key && gap.Before >= r.Revision }
			if changedSince[c.Key] && !isMove || slices.ContainsFunc(l.gaps, isOldest) {
				r.separable = false
			}
			changedSince[c.Key] = changedSince[c.Key] || !isMove
		}
	}
}

// findMoves returns the puts that have changed only the place of a key in its file. Large values are
// compared by their sizes and previews; revert itself compares them in full.
func (l *listing) findMoves() map[*protocol.TimelineChange]bool {
	moves, previous := make(map[*protocol.TimelineChange]bool), make(map[string]protocol.TimelineChange)
	for _, r := range slices.Backward(l.revisions) {
		for i, c := range r.Changes {
			old := previous[c.Key]
			if old.Op == nats.VersionPut && c.Op == old.Op && c.Size == old.Size && c.Preview == old.Preview &&
				c.Place != old.Place && form.SameButForPlace(c.Form(), old.Form()) {
				moves[&r.Changes[i]] = true
			}
			previous[c.Key] = c
		}
	}
	return moves
}

// timeline prints the recent changes under a pattern.
func (f *historyFlags) timeline(ctx context.Context, c *nats.Client, stdout io.Writer, reporter *connect.Reporter) error {
	l, err := f.readListing(ctx, c)
	if err != nil {
		return err
	}
	if len(l.revisions) == 0 {
		return &nats.Error{Code: nats.CodeNotFound, Description: fmt.Sprintf("the history holds no changes to %s", f.Key)}
	}
	l.findSeparable()
	out := bufio.NewWriter(stdout) // keeps the first error for Flush
	mark := func(notes []string) {
		for _, note := range notes {
			if f.JSON {
				reporter.Printf("%s", note)
			} else {
				fmt.Fprintf(out, "… %s\n", note)
			}
		}
	}
	limit := shownChanges
	if f.JSON {
		limit = math.MaxInt
	}
	for _, r := range l.revisions {
		shown := r.firstChanges(limit)
		if err := f.compare(ctx, c, shown); err != nil {
			return err
		}
		mark(l.takeGapsAbove(r.Revision))
		if f.JSON {
			r.printJSON(out, shown)
		} else {
			r.print(out, shown, f.Diff)
		}
		mark(l.takeKeyGaps(r.Revision))
		if err := out.Flush(); err != nil {
			return connect.PrintError(err)
		}
	}
	if f.JSON {
		return nil
	}
	if l.more {
		reporter.Printf("for older changes, pass --before %d", l.revisions[len(l.revisions)-1].Revision)
	}
	if newest := l.revisions[0]; f.Before == 0 && newest.separable {
		f.printUndoOfRevision(ctx, c, reporter, newest.Revision)
	}
	if len(l.revisions) > 1 || l.more {
		reporter.Printf("each part of a write with --in-parts is a revision; to undo all parts, revert --to the revision before the first")
	}
	return nil
}

// printUndoOfRevision prints the command that undoes a revision, including its keys that the listing
// omits.
func (f *historyFlags) printUndoOfRevision(ctx context.Context, c *nats.Client, reporter *connect.Reporter, revision uint64) {
	pattern, rest := f.Key, ""
	outside, whole, searched := f.RestOfRevision(ctx, c, f.Key, revision, request.ReadOptions(f.Stale)...)
	if len(outside) > 0 {
		pattern, rest = whole, ", which also changed "+show.Keys(outside)
	}
	if searched != ">" {
		rest += ", except for any keys outside " + searched
	}
	reporter.Printf("to undo only revision %d%s: %s", revision, rest, f.RevertCommand(pattern, "--only", fmt.Sprint(revision)))
}

// takeGapsAbove describes the gaps that start above a revision, each only once.
func (l *listing) takeGapsAbove(revision uint64) []string {
	notes := l.takeKeyGaps(revision + 1)
	if revision <= l.floor {
		notes, l.floor = append(notes, fmt.Sprintf("changes up to revision %d may be missing from the history", l.floor)), 0
	}
	return notes
}

// takeKeyGaps describes the keys whose oldest version is at or above a revision, each only once.
func (l *listing) takeKeyGaps(revision uint64) (notes []string) {
	for ; len(l.gaps) > 0 && l.gaps[0].Before >= revision; l.gaps = l.gaps[1:] {
		notes = append(notes, fmt.Sprintf("changes to %s before revision %d are missing from the history", l.gaps[0].Key, l.gaps[0].Before))
	}
	return notes
}

// readListing returns up to --limit revisions. That takes several pages if they are large.
func (f *historyFlags) readListing(ctx context.Context, c *nats.Client) (*listing, error) {
	l, before := &listing{more: true}, f.Before
	for l.more && len(l.revisions) < f.Limit {
		q := nats.TimelineQuery{Limit: f.Limit - len(l.revisions), Before: before}
		page, err := c.Timeline(ctx, f.Key, q, request.ReadOptions(f.Stale)...)
		if err != nil {
			return nil, err
		}
		l.floor, l.more = page.Floor, page.More
		for _, gap := range page.Gaps {
			if !slices.ContainsFunc(l.gaps, func(known protocol.TimelineGap) bool { return known.Key == gap.Key }) {
				l.gaps = append(l.gaps, gap)
			}
		}
		for _, r := range page.Revisions {
			r.Changes = slices.DeleteFunc(r.Changes, func(c protocol.TimelineChange) bool { return deploykey.IsUnwantedRecord(f.Key, c.Key) })
			if len(r.Changes) > 0 {
				l.revisions = append(l.revisions, listedRevision{TimelineRevision: r})
			}
			before = r.Revision
		}
	}
	return l, nil
}

func (r listedRevision) printJSON(out io.Writer, shown []change) {
	_ = jsonline.NewEncoder(out).Encode(struct { // only the writer can fail, and the caller checks it
		protocol.TimelineRevision
		Changes []change `json:"changes"`
	}{r.TimelineRevision, shown})
}

func (r listedRevision) print(out io.Writer, shown []change, withDiff bool) {
	author := authorName(r.Author)
	if r.Verified {
		author += " (verified)"
	}
	fmt.Fprintf(out, "revision %d  %s  %s  (%s)\n%s", r.Revision, r.Time.Format(time.RFC3339), author, r.undoLabel(), messageLine(r.Message))
	opWidth, keyWidth := 0, 0 // a tabwriter would align the tabs in diffs as well
	for _, c := range shown {
		opWidth, keyWidth = max(opWidth, len(c.Op)), max(keyWidth, utf8.RuneCountInString(c.Key+typeSuffix(c.Form())))
	}
	for _, c := range shown {
		if c.Diff != "" {
			fmt.Fprintf(out, "  %-*s  %s%s\n%s", opWidth, c.Op, c.Key, typeSuffix(c.Form()), c.Diff)
		} else {
			fmt.Fprintf(out, "  %-*s  %-*s  %s\n", opWidth, c.Op, keyWidth, c.Key+typeSuffix(c.Form()), c.text(withDiff))
		}
	}
	if rest := len(r.Changes) - len(shown); rest > 0 {
		fmt.Fprintf(out, "  and %d more\n", rest)
	}
}
