package planner

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/jsonline"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// Print prints each change: + for a new key, ~ for a different value, - for a deleted key. A value
// that one line cannot show in full is followed by an indented diff.
func (d *Plan) Print(w io.Writer) error {
	for _, c := range d.Changes {
		remark := c.formRemark()
		c.Old, c.Value = show.Change(c.Old, c.Value)
		mark, text, diff := "+", "  "+connect.FormatValue(c.Value), ""
		switch {
		case c.Delete:
			mark, text = "-", "  "+connect.FormatValue(c.Old)
		case c.Exists:
			mark = "~"
			if !bytes.Equal(c.Old, c.Value) {
				text = "  " + connect.FormatValue(c.Old) + " →" + text[1:]
			}
		}
		if c.needsDiff() {
			diff = strings.TrimSuffix(show.UnifiedDiff(c.Old, c.Value), "\n")
			text, diff = "", "    "+strings.ReplaceAll(diff, "\n", "\n    ")+"\n"
		}
		if text += remark; c.TTL != 0 {
			text += fmt.Sprintf("  (for %v)", c.TTL)
		} else if c.OldTTL != 0 && !c.Delete {
			text += "  (removes its TTL)"
		}
		if h, ok := d.Undoes[c.Key]; ok {
			text += fmt.Sprintf("  (undoes %v)", h)
		}
		if _, err := fmt.Fprintf(w, "%s %s%s\n%s", mark, fanout.SubjectForm(c.Key), text, diff); err != nil {
			return err
		}
	}
	return nil
}

// formRemark describes a change of the key's form, unless its new value alone makes that plain.
func (c Change) formRemark() string {
	before, after, sameBytes := c.OldForm, c.NewForm(), c.Exists && bytes.Equal(c.Old, c.Value)
	obvious := before.Type == 0 && !sameBytes && reflect.DeepEqual(typed.Plain.Read(c.Value, 0), typed.Plain.Read(c.Value, after.Type))
	isRetyped := show.TypeName(before) != show.TypeName(after) && !obvious
	switch {
	case c.Delete:
	case isRetyped && c.Exists:
		return fmt.Sprintf("  (type %s → %s)", show.TypeName(before), show.TypeName(after))
	case isRetyped:
		return fmt.Sprintf("  (type %s)", show.TypeName(after))
	case before.Spelling != after.Spelling && sameBytes:
		return "  (new spelling of its name)"
	case before.Place() != after.Place() && sameBytes && after.Place() == form.WholeFile:
		return "  (now marked as a whole file)"
	case before.Place() != after.Place() && sameBytes:
		return "  (new place in its file)"
	}
	return ""
}

func (c Change) needsDiff() bool {
	multiline := func(value []byte) bool { return bytes.Contains(bytes.TrimSuffix(value, []byte("\n")), []byte("\n")) }
	return !c.Delete && !bytes.Equal(c.Old, c.Value) &&
		(max(len(c.Old), len(c.Value)) > connect.MaxShownBytes || c.Exists && (multiline(c.Old) || multiline(c.Value)))
}

// plannedChange is a change in the JSON form of a plan. Binary values are in the fields for base64.
type plannedChange struct {
	Key       string  `json:"key"`
	Action    string  `json:"action"`
	Old       *string `json:"old,omitempty"`
	OldBase64 []byte  `json:"old_base64,omitempty"`
	show.JSONValue
	OldType  form.Type `json:"old_type,omitzero"`
	Type     form.Type `json:"type,omitzero"`
	OldBlank bool      `json:"old_blank,omitzero"`
	Blank    bool      `json:"blank,omitzero"`
	OldTTL   string    `json:"old_ttl,omitempty"`
	TTL      string    `json:"ttl,omitempty"`
	Undoes   Write     `json:"undoes,omitzero"`
}

// printJSON prints the plan as one JSON object, with complete values.
func (d *Plan) printJSON(w io.Writer) error {
	changes := make([]plannedChange, len(d.Changes))
	for i, c := range d.Changes {
		p := plannedChange{Key: fanout.SubjectForm(c.Key), Action: "create", Undoes: d.Undoes[c.Key]}
		if c.Exists {
			p.Action = "update"
			old := show.JSONValueOf(c.Old)
			p.Old, p.OldBase64, p.OldType, p.OldBlank = old.Value, old.ValueBase64, c.OldForm.Type, c.OldForm.IsBlank()
		}
		if c.Delete {
			p.Action = "delete"
		} else {
			p.JSONValue, p.Type, p.Blank = show.JSONValueOf(c.Value), c.NewForm().Type, c.IsBlank()
		}
		if c.TTL != 0 {
			p.TTL = c.TTL.String()
		}
		if c.OldTTL != 0 {
			p.OldTTL = c.OldTTL.String()
		}
		changes[i] = p
	}
	return jsonline.NewEncoder(w).Encode(struct {
		Revision  uint64          `json:"revision"`
		Changes   []plannedChange `json:"changes"`
		Unchanged int             `json:"unchanged"`
		Kept      *int            `json:"kept,omitempty"`
		Skipped   []string        `json:"skipped_keys,omitempty"`
	}{d.Revision, changes, d.Unchanged, d.kept, d.skippedKeys()})
}

// requireUnchanged fails if any key that d would touch was written or deleted after a revision.
// Otherwise it makes each change conditional, which also protects writes that happen from now on.
func (d *Plan) requireUnchanged(ctx context.Context, c *nats.Client, since uint64) error {
	if len(d.Changes) == 0 {
		return nil
	}
	if since > d.Revision {
		return planConflict("--if-rev is %d, but the cluster is only at revision %d", since, d.Revision)
	}
	var changed []string
	absent := make(map[string]bool)
	for i := range d.Changes {
		change := &d.Changes[i]
		change.IfRevision = new(change.OldRevision)
		if !change.Exists {
			absent[change.Key] = true
		} else if change.OldRevision > since {
			changed = append(changed, fmt.Sprintf("%s (revision %d)", fanout.SubjectForm(change.Key), change.OldRevision))
		}
	}
	recent, err := changedSince(ctx, c, d.Pattern, since, absent)
	changed = append(changed, recent...)
	switch {
	case len(changed) > 0:
		slices.Sort(changed)
		n := len(changed)
		const shown = 20
		if n > shown {
			changed = append(changed[:shown], fmt.Sprintf("and %d more", n-shown))
		}
		return planConflict("%s changed since revision %d: %s", show.Count(n, "key"), since, strings.Join(changed, ", "))
	case errors.Is(err, nats.ErrGone):
		return planConflict("revision %d is too old to tell whether a key that the import would create was deleted since", since)
	}
	return err
}

// requireNoRestore fails if a restore has discarded a revision. Restored keys have their old
// revisions, so they look unchanged.
func (d *Plan) requireNoRestore(ctx context.Context, c *nats.Client, revision uint64) error {
	if len(d.Changes) == 0 {
		return nil
	}
	_, err := c.GetAt(ctx, d.Changes[0].Key, revision)
	if gone, ok := errors.AsType[*protocol.GoneError](err); ok {
		return planConflict("revision %d was discarded when a backup was restored at revision %d", revision, gone.Oldest)
	}
	switch {
	case errors.Is(err, nats.ErrNotFound), errors.Is(err, nats.ErrGone):
		return nil // the old value does not matter
	case errors.Is(err, &nats.Error{Code: nats.CodeBadRequest}):
		return nil // raftwatch, which has no history, or a future revision, which requireUnchanged rejects
	case errors.Is(err, nats.ErrRequestForbidden):
		// A catch-up also fails after a restore, but cannot tell that from a revision that is too old.
		_, err = changedSince(ctx, c, d.Pattern, revision, map[string]bool{d.Changes[0].Key: true})
		if errors.Is(err, nats.ErrGone) {
			return planConflict("revision %d is too old, or was discarded when a backup was restored", revision)
		}
	}
	return err
}

// changedSince describes how the given keys, which match pattern, changed after a revision. Unlike
// a list, it also finds deletions.
func changedSince(ctx context.Context, c *nats.Client, pattern string, revision uint64, keys map[string]bool) (found []string, err error) {
	var forms []string
	for key := range keys {
		forms = append(forms, fanout.SubjectForm(key))
	}
	describe := func(change nats.Change) error {
		if keys[change.Key] {
			found = append(found, fmt.Sprintf("%s (%v at revision %d)", fanout.SubjectForm(change.Key), change.Op, change.Revision))
		}
		return nil
	}
	if err = request.NewLookup(c, pattern, forms).Since(ctx, revision, describe); request.NeedsWhole(err) {
		found = nil
		err = request.WholeLookup(c, pattern).Since(ctx, revision, describe)
	}
	return found, err
}

func planConflict(format string, args ...any) error {
	return &nats.Error{Code: nats.CodeConflict, Description: fmt.Sprintf(format, args...) + "; nothing was written; review a new --dry-run"}
}

// lateConflict is the error for a key that changed during an import with --if-rev.
func lateConflict(err error, written, total int) error {
	if written == 0 {
		return planConflict("a key changed during the import: %s", connect.ErrorText(err))
	}
	return &nats.Error{Code: nats.CodeConflict, Description: fmt.Sprintf("a key changed during the import: %s; %d of %s written; review a new --dry-run",
		connect.ErrorText(err), written, show.Count(total, "change"))}
}

// Summary prints how many keys were written, deleted and left unchanged, and reports the names of
// the deleted ones.
func (d *Plan) Summary(w io.Writer, asJSON bool, report func(format string, args ...any)) error {
	err := d.PrintCounts(w, asJSON)
	if !asJSON {
		for _, key := range d.DeletedKeys() {
			report("deleted %s", fanout.SubjectForm(key))
		}
	}
	return err
}

// PrintCounts is like Summary, but names the deleted keys only in JSON.
func (d *Plan) PrintCounts(w io.Writer, asJSON bool) error {
	deleted := show.SubjectForms(d.DeletedKeys())
	written := len(d.Changes) - len(deleted)
	if asJSON {
		return jsonline.NewEncoder(w).Encode(struct {
			Written          int      `json:"written"`
			Deleted          int      `json:"deleted"`
			Unchanged        int      `json:"unchanged"`
			Kept             *int     `json:"kept,omitempty"`
			PreviousRevision uint64   `json:"previous_revision"`
			Revision         uint64   `json:"revision"`
			DeletedKeys      []string `json:"deleted_keys,omitempty"`
			SkippedKeys      []string `json:"skipped_keys,omitempty"`
		}{written, len(deleted), d.Unchanged, d.kept, d.Revision, d.Settled, deleted, d.skippedKeys()})
	}
	_, err := fmt.Fprintf(w, "%s written, %d deleted, %d unchanged%s\n", show.Count(written, "key"), len(deleted), d.Unchanged, d.andKept())
	return err
}

// andKept returns the end of a summary for --missing, and otherwise "".
func (d *Plan) andKept() string {
	if d.kept == nil {
		return ""
	}
	return fmt.Sprintf(", %d kept", *d.kept)
}

// Write says when and by whom a key was written.
type Write struct {
	Revision uint64 `json:"revision"`
	Author   string `json:"author,omitempty"`
	Message  string `json:"message,omitempty"`
}

func (w Write) String() string {
	text := fmt.Sprintf("revision %d", w.Revision)
	if w.Author != "" {
		text += " by " + w.Author
	}
	if w.Message != "" {
		text += fmt.Sprintf(": %q", w.Message)
	}
	return text
}
