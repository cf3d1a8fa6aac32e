package planner

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/nats"
)

// RetypeFlag is for the commands that write the keys of a file.
type RetypeFlag struct {
	Retype bool `env:"-" help:"Convert keys that hold quoted strings or %2E for a dot to plain text with a type, allow a .env file to change the case of existing variables, and let a deploy move a file, or switch it between keys and a whole file."`
}

// legacyKey returns the key under which 0.20's import --typed stored an entry.
func legacyKey(root string, e keyfile.Entry) string {
	if root != "" {
		root += "."
	}
	e.Key = strings.TrimPrefix(e.Key, root)
	return root + e.LegacyKey()
}

// convertsValue reports whether c replaces what 0.20's import --typed stored for e with other bytes.
func (c Change) convertsValue(e keyfile.Entry) bool {
	return c.Exists && !c.Delete && c.OldForm == form.Form{} && !bytes.Equal(c.Old, c.Value) && bytes.Equal(c.Old, e.LegacyValue())
}

// checkRetype stops an import that would change what existing consumers read, although the file
// means the same. With --retype, it instead deletes the keys that had %2E for a dot.
func (p *Planner) checkRetype(ctx context.Context, d *Plan) error {
	moved, err := d.findMoved(ctx, p.Session, p.Root, p.Wanted)
	if err != nil {
		return err
	}
	var converted, renamed []string
	planned := make(map[string]bool)
	for i, change := range d.Changes {
		planned[change.Key] = true
		switch {
		case change.Delete || !change.Exists:
		case change.convertsValue(p.Wanted[change.Key]):
			converted = append(converted, change.Key)
			d.Changes[i].Type = cmp.Or(change.Type, form.String) // a flat file has no types, and only the quotes made it a string
		case keyfile.EnvName(change.Key, change.OldForm.Spelling) != keyfile.EnvName(change.Key, change.NewForm().Spelling):
			renamed = append(renamed, change.Key)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(moved)) {
		old := moved[key]
		if typed.HoldsSealed(old.Value) { // its key is part of the ciphertext
			return connect.UsageErrorf("the sealed key %s is now spelled %s, so nothing was written; seal its value for that key with watchcast put --seal, and delete the old key",
				fanout.SubjectForm(old.Key), fanout.SubjectForm(key))
		}
		converted = append(converted, old.Key)
		if !planned[old.Key] {
			d.Change(old, nats.Operation{Key: old.Key, Delete: true})
		}
	}
	d.Sort()
	switch {
	case p.Retype:
	case len(converted) > 0:
		return connect.UsageErrorf("this would convert %s from the notation of 0.20's import --typed to plain text with a type, so nothing was written; "+
			"upgrade the typed consumers first, then pass --retype once", show.Keys(converted))
	case len(renamed) > 0:
		return connect.UsageErrorf("the variable of %s would change from upper case to the file's spelling, so nothing was written; "+
			"if the consumers expect that, pass --retype once", show.Keys(renamed))
	}
	return nil
}

// findMoved returns what 0.20's import --typed stored under another key, by the wanted key.
func (d *Plan) findMoved(ctx context.Context, s *connect.Session, root string, wanted map[string]keyfile.Entry) (map[string]nats.Change, error) {
	successors, moved := make(map[string]string), make(map[string]nats.Change)
	for key, e := range wanted {
		old := legacyKey(root, e)
		if _, isWanted := wanted[old]; !isWanted && len(old) <= fanout.MaxKeyBytes {
			successors[old] = key
		}
	}
	err := d.lookAround(ctx, s, slices.Collect(maps.Keys(successors)), nil, func(old nats.Change) {
		if key, ok := successors[old.Key]; ok && old.Form == (form.Form{}) {
			moved[key] = old
		}
	})
	return moved, err
}

// lookAround visits the stored keys among some that the file lacks, and those that match patterns
// within d's. It may visit others. It skips keys outside d's pattern that the user may not read.
func (d *Plan) lookAround(ctx context.Context, s *connect.Session, keys, patterns []string, visit func(nats.Change)) error {
	c, within, mayWiden := s.Client, d.Pattern, true
	covers := func(subject string) bool { return strings.HasPrefix(subject, strings.TrimSuffix(within, ">")) }
	for _, key := range keys {
		subject := fanout.SubjectForm(key)
		for mayWiden && !covers(subject) {
			prefix := strings.TrimSuffix(within, ".>")
			prefix = prefix[:max(strings.LastIndexByte(prefix, '.'), 0)]
			parent, err := fanout.ParseSubjectForm(prefix) // fails for the root, which few may read
			if mayWiden = err == nil && s.MayRead(ctx, parent); mayWiden {
				within = prefix + ".>"
			}
		}
		if covers(subject) {
			patterns = append(patterns, subject)
		}
	}
	if d.others != nil { // a large file would need many requests for what is already here
		for _, stored := range d.others {
			visit(stored)
		}
		patterns = slices.DeleteFunc(patterns, func(pattern string) bool { return strings.HasPrefix(pattern, strings.TrimSuffix(d.Pattern, ">")) })
	}
	each := func(stored nats.Change) error {
		visit(stored)
		return nil
	}
	_, _, err := request.NewLookup(c, within, patterns).List(ctx, each)
	if request.NeedsWhole(err) {
		_, _, err = request.WholeLookup(c, within).List(ctx, each)
	}
	if errors.Is(err, nats.ErrRequestForbidden) {
		return nil
	}
	return err
}
