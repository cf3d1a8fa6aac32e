package keys

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/typed"
	"github.com/watchcast/watchcast/nats"
)

// A clash is a key that holds a value and also has a key under it. The store allows that, but a
// typed file cannot represent it, so it stops sync --typed.
type clash struct{ key, under string }

func (c clash) String() string {
	return fmt.Sprintf("%s cannot be both a value and the map that contains %s", fanout.SubjectForm(c.key), fanout.SubjectForm(c.under))
}

func (c clash) warning() string {
	return fmt.Sprintf("%v, so sync --typed stops updating a nested file with both; if you use it, delete one of them", c)
}

// parents yields the keys that key is under, nearest first.
func parents(key string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for end := strings.LastIndexByte(key, '.'); end > 0 && yield(key[:end]); {
			end = strings.LastIndexByte(key[:end], '.')
		}
	}
}

// clashAbove looks for a stored value among the parents of key that are shorter than limit bytes.
// It stops where the user's rights end, for which NATS may log a permissions violation. A read that
// fails counts as no clash.
func clashAbove(ctx context.Context, c *connect.Session, key string, limit int) (clash, bool) {
	for parent := range parents(key) {
		if len(parent) >= limit {
			continue
		}
		if !c.MayRead(ctx, parent) {
			break
		}
		e, err := c.Get(ctx, parent)
		if err == nil && !typed.IsPlaceholder(e.Value) {
			return clash{parent, key}, true
		}
		if err != nil && !errors.Is(err, nats.ErrNotFound) {
			break
		}
	}
	return clash{}, false
}

// clashBelow looks for a stored key under key, if the user may list those. A read that fails counts
// as no clash.
func clashBelow(ctx context.Context, c *connect.Session, key string) (clash, bool) {
	if !c.MayRead(ctx, key) {
		return clash{}, false
	}
	list, err := c.List(ctx, fanout.SubjectForm(key)+".>")
	if err != nil {
		return clash{}, false
	}
	defer list.Close()
	for e, err := range list.All() {
		return clash{key, e.Key}, err == nil
	}
	return clash{}, false
}

// clashes returns the clashes between the wanted keys and the stored keys that an import would
// leave in place.
func (d *Differences) clashes(ctx context.Context, c *connect.Session, wanted map[string]keyfile.Entry) (found []clash) {
	keys := slices.Sorted(maps.Keys(wanted))
	if len(keys) == 0 {
		return nil
	}
	// The comparison has listed only the keys under a prefix that all wanted keys share.
	listed, _ := fanout.ParseSubjectForm(strings.TrimSuffix(d.pattern, ".>"))
	if above, ok := clashAbove(ctx, c, keys[0], len(listed)+1); ok {
		found = append(found, above)
	}
	for _, key := range keys {
		for parent := range parents(key) {
			if d.keptValues[parent] {
				found = append(found, clash{parent, key})
			}
		}
	}
	return append(found, d.keptUnder...)
}

// keysAndParents returns the subject forms of the wanted keys, and of those of their parents that a
// pattern matches.
func keysAndParents(pattern string, wanted map[string]keyfile.Entry) (forms []string) {
	prefix, seen := strings.TrimSuffix(pattern, ">"), make(map[string]bool)
	for key := range wanted {
		forms = append(forms, fanout.SubjectForm(key))
		for parent := range parents(key) {
			if seen[parent] {
				break
			}
			seen[parent] = true
			if form := fanout.SubjectForm(parent); strings.HasPrefix(form, prefix) {
				forms = append(forms, form)
			}
		}
	}
	return forms
}

// findKeptUnder looks for a stored key that stays under a wanted one. There may be any number, and
// only the first is reported.
func (d *Differences) findKeptUnder(ctx context.Context, c *nats.Client, wanted map[string]keyfile.Entry) error {
	var patterns []string
	for key, e := range wanted {
		if child := key + ".x"; !typed.IsPlaceholder(e.Value) && len(child) <= fanout.MaxKeyBytes {
			patterns = append(patterns, commonPattern(slices.Values([]string{child})))
		}
	}
	_, _, err := newLookup(c, d.pattern, patterns).list(ctx, func(old nats.Change) error {
		if _, ok := wanted[old.Key]; !ok {
			d.keep(old, wanted)
		}
		if len(d.keptUnder) > 0 {
			return errEnough
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		return nil
	}
	return err
}

// keep records a stored key that the import leaves in place, for [Differences.clashes].
func (d *Differences) keep(old nats.Change, wanted map[string]keyfile.Entry) {
	if isLockKey(old) {
		return // it is temporary, and not the user's to delete
	}
	d.keptValues[old.Key] = !typed.IsPlaceholder(old.Value)
	for parent := range parents(old.Key) {
		if e, ok := wanted[parent]; ok && !typed.IsPlaceholder(e.Value) {
			d.keptUnder = append(d.keptUnder, clash{parent, old.Key})
		}
	}
}

// retypeFlag is for the commands that overwrite values without regard to their types.
type retypeFlag struct {
	Retype bool `env:"-" help:"Allow a quoted string to become a number, boolean, null, list or map."`
}

// checkType rejects a write that turns a quoted string into a value of another type, as happens when
// a shell removes the quotes. The error omits the values, which may be secret.
func (f retypeFlag) checkType(key string, old, value []byte, remedy string) error {
	kind := typed.KindOf(value)
	if f.Retype || kind == typed.String || !typed.IsJSON(old) || typed.KindOf(old) != typed.String {
		return nil
	}
	return connect.UsageErrorf("%s would change from a quoted string to %s, so nothing was written; %s, or pass --retype", fanout.SubjectForm(key), kind, remedy)
}
