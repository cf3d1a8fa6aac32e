package planner

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/client/lockkey"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/nats"
)

// DeleteReshaped is a [Planner].Review for a nested file. It deletes the maps of earlier nested files
// that this one has turned into values, and the reverse. As in layers, a blank or {} replaces no map.
//
// It also looks around unchanged entries, so that a rerun completes an import in parts.
func (p *Planner) DeleteReshaped(ctx context.Context, d *Plan) error {
	if p.Deletes || p.Missing {
		return nil
	}
	isValue := func(value []byte, f form.Form) bool {
		return !f.IsBlank() && (f.IsNull(value) || !typed.Plain.Read(value, f.Type).IsPlaceholder())
	}
	replaced := make(map[string]nats.Change)
	err := d.findReshaped(ctx, p.Session, p.Root, p.Wanted, p.Wanted, isValue, func(stored nats.Change, key string) {
		if isNestedEntry(stored.Form) && p.Wanted[key].TTL == 0 && !slices.Contains(d.keptTTL, key) { // an expiry would leave neither
			replaced[stored.Key] = stored
		}
	})
	for _, key := range slices.Sorted(maps.Keys(replaced)) {
		switch stored := replaced[key]; {
		case stored.TTL != 0:
			d.WithTTL = append(d.WithTTL, key)
		case typed.HoldsSealed(stored.Value):
			d.KeptSealed = append(d.KeptSealed, key)
		default:
			d.Change(stored, nats.Operation{Key: key, Delete: true})
		}
	}
	d.Sort()
	return err
}

// IsFromFile reports whether a file has given a key its form. A put sets at most the type.
func IsFromFile(f form.Form) bool { return f.Spelling != 0 || f.Place() != 0 }

// isNestedEntry reports whether a key came from an entry of a nested file. Those of flat files have no type.
func isNestedEntry(f form.Form) bool {
	return IsFromFile(f) && f.Type != 0 && f.Place() != form.WholeFile
}

// findReshaped visits each stored key that the file lacks, with the key of each of some entries that it
// clashes with, because one is a value where the other needs a map.
func (d *Plan) findReshaped(
	ctx context.Context, s *connect.Session, root string, wanted, some map[string]keyfile.Entry,
	isValue func([]byte, form.Form) bool, visit func(stored nats.Change, key string),
) error {
	under := make(map[string][]string) // the keys under each map
	var patterns []string
	for key, e := range some {
		if e.Type == 0 { // flat files have no shape
			continue
		}
		for _, parent := range Parents(root, key, e.Spelling) {
			under[parent] = append(under[parent], key)
		}
		if child := key + ".x"; len(child) <= fanout.MaxKeyBytes {
			patterns = append(patterns, request.CommonPattern(slices.Values([]string{child})))
		}
	}
	return d.lookAround(ctx, s, slices.Collect(maps.Keys(under)), patterns, func(stored nats.Change) {
		if _, ok := wanted[stored.Key]; ok || lockkey.IsLock(stored.Key, stored.TTL) {
			return
		}
		if isValue(stored.Value, stored.Form) {
			for _, key := range under[stored.Key] {
				visit(stored, key)
			}
		}
		for _, parent := range Parents(root, stored.Key, stored.Spelling) {
			if e := some[parent]; e.Type != 0 && isValue(e.Value, e.Form) {
				visit(stored, parent)
			}
		}
	})
}

// Parents returns the keys of the maps under root that contain a key, from the innermost.
func Parents(root, key string, s form.Spelling) (all []string) {
	for dot := 1; ; dot++ {
		end := strings.LastIndexByte(key, '.')
		if end <= len(root) {
			return all
		}
		if key = key[:end]; !s.IsInnerDot(dot) {
			all = append(all, key)
		}
	}
}
