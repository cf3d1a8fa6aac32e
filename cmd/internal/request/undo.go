package request

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

// RevertCommand returns the command that reverts a pattern.
func (r *Request) RevertCommand(pattern string, flags ...string) string {
	return r.suggest("revert", pattern, flags...)
}

// RestOfRevision returns the keys outside pattern that a revision changed, a pattern that covers them
// and the others, and the pattern that it has searched. A user with a login may not be allowed to read
// every key, and the nodes would log the attempt, so it then searches at most the first token.
func (r *Request) RestOfRevision(
	ctx context.Context, c *nats.Client, pattern string, revision uint64, options ...nats.ReadOption,
) (outside []string, whole, searched string) {
	ctx, cancel := context.WithTimeout(ctx, r.AdviceTimeout())
	defer cancel()
	first, _, _ := strings.Cut(pattern, ".")
	key, err := fanout.ParseSubjectForm(first)
	switch {
	case !r.Session.LoggedIn():
		searched = ">"
	case err == nil && first != pattern && r.Session.MayRead(ctx, key):
		searched = first + ".>"
	}
	if searched == "" || searched == pattern {
		return nil, "", pattern
	}
	page, err := c.Timeline(ctx, searched, nats.TimelineQuery{Limit: 1, Before: revision + 1}, options...)
	if err != nil {
		return nil, "", pattern
	}
	if len(page.Revisions) == 0 || page.Revisions[0].Revision != revision {
		return nil, "", searched
	}
	var all []string
	for _, change := range page.Revisions[0].Changes {
		key, _ := fanout.ParseSubjectForm(change.Key) // the node has encoded it
		all = append(all, key)
	}
	whole = CommonPattern(slices.Values(all))
	filter, _ := fanout.PatternFilter(pattern) // the command has checked it
	return slices.DeleteFunc(all, filter.Match), whole, searched
}

// PrintPurgeHint says that the history still holds the clear text of a key that is now sealed.
// Purging it unasked would lose a value that was sealed for the wrong recipient.
func (r *Request) PrintPurgeHint(reporter *connect.Reporter, key string) {
	subject := fanout.SubjectForm(key)
	reporter.Printf("the history may still hold the clear text of %s; once its consumers can open it, run: %s", subject, r.suggest("history", subject, "--purge"))
}

// AdviceTimeout limits a read that no secret depends on, so that it does not hold up a write for
// long.
func (r *Request) AdviceTimeout() time.Duration { return r.Timeout / 4 }

// Command returns a command line for the cluster that r connects to. It repeats the connection flags,
// but not passwords or tokens. The words must be quoted.
func (r *Request) Command(words ...string) string {
	return strings.Join(slices.Concat([]string{"watchcast"}, words, r.connectionFlags), " ")
}

// suggest returns a [Request.Command] for a key or pattern.
func (r *Request) suggest(command, pattern string, flags ...string) string {
	if strings.HasPrefix(pattern, "-") {
		return r.Command(append([]string{command}, flags...)...) + " -- " + cli.ShellQuote(pattern)
	}
	return r.Command(append([]string{command, cli.ShellQuote(pattern)}, flags...)...)
}

// UndoPoint locates a command's writes in the history.
type UndoPoint struct {
	Before uint64 // a revision just before them
	Only   uint64 // their revision; 0 if they took several, or their outcome is unknown
}

// PrintUndo prints the command that undoes this command's writes to a pattern.
func (r *Bulk) PrintUndo(reporter *connect.Reporter, pattern string, at UndoPoint) {
	what, flags := "this", []string{"--to", fmt.Sprint(at.Before)}
	switch {
	case at.Only != 0:
		flags = []string{"--only", fmt.Sprint(at.Only)}
	case !connect.IsKey(pattern):
		what += ", and any later change to " + pattern
		if r.InParts {
			flags = append(flags, "--in-parts")
		}
	}
	reporter.Printf("to undo %s: %s", what, r.RevertCommand(pattern, flags...))
}

// PrintUndoIfKept is like PrintUndo, but first calls [CheckUndo]. It prints nothing if history is
// off, or the only key had a TTL. If the check gets no reply, it prints the command anyway, because
// the undo of a rerun would cover only the rest.
func (r *Bulk) PrintUndoIfKept(ctx context.Context, c *nats.Client, reporter *connect.Reporter, pattern, key string, at UndoPoint, failure error) {
	switch err := CheckUndo(ctx, c, pattern, key, at.Before, failure); {
	case err == nil, errors.Is(err, nats.ErrUnavailable), errors.Is(err, nats.ErrNotSent),
		errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		r.PrintUndo(reporter, pattern, at)
	case errors.Is(err, nats.ErrGone):
		reporter.Printf(TooLargeToUndo)
	}
}

// TooLargeToUndo is printed in place of the command that undoes a write.
const TooLargeToUndo = "this cannot be undone, because the old values are too large for the history; to get them back from a backup, use watchcast restore --only"

// hurriedCheck limits [CheckUndo] for a command that was interrupted, or may have lost the cluster.
// It is well below [connect.StopTimeout].
const hurriedCheck = 300 * time.Millisecond

// errNotRecorded means that the history never held the old value, because it is off or the key had a
// TTL.
var errNotRecorded = errors.New("the history does not record this key")

// CheckUndo returns [nats.ErrGone] or [errNotRecorded] if the history does not cover a write after
// revision. key should be the first one that was written, and so the first of its prefix to be
// evicted. failure is the error of the write, if any.
func CheckUndo(ctx context.Context, c *nats.Client, pattern, key string, revision uint64, failure error) error {
	if failure != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), hurriedCheck)
		defer cancel()
	}
	switch _, err := c.GetAt(ctx, key, revision); {
	case errors.Is(err, nats.ErrGone): // evicted, unless history is off or the key had a TTL
		versions, failed := c.History(ctx, key) // newest first
		if errors.Is(failed, nats.ErrGone) {    // a key whose versions were all evicted is not found instead
			return errNotRecorded
		}
		if failed != nil && !errors.Is(failed, nats.ErrNotFound) {
			return failed
		}
		then := slices.IndexFunc(versions, func(v nats.Version) bool { return v.Revision <= revision })
		if then < 0 || versions[then].Kind != nats.VersionTTL {
			return err
		}
		if connect.IsKey(pattern) {
			return errNotRecorded
		}
	case err != nil && !errors.Is(err, nats.ErrNotFound):
		return err
	}
	if prefix, _, _ := strings.Cut(pattern, "."); !connect.IsKey(prefix) { // each prefix is evicted separately
		if page, err := c.Timeline(ctx, pattern, nats.TimelineQuery{Limit: 1, Before: 1}); err == nil && page.Floor > revision {
			return nats.ErrGone
		}
	}
	return nil
}
