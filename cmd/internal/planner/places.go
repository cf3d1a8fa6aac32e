package planner

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"sort"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/kv/authorname"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/nats"
)

// placement gives the keys of one file their places. It applies whole or not at all.
type placement struct {
	places map[string]form.Place // only those that change
	first  string                // of these keys
	size   int                   // bytes in the keys and values that are written only for their places
}

// addPlaces adds ranks and the marks of whole files to a finished plan, and rewrites stored keys that
// differ only in those. It takes only the room that the revision and its rollback have left, so
// places never cause a rejection.
func (p *Planner) addPlaces(ctx context.Context, d *Plan, reporter *connect.Reporter) error {
	puts := make(map[string]int, len(d.Changes))
	for i, c := range d.Changes {
		if !c.Delete {
			puts[c.Key] = i
		}
	}
	marks, optional := p.placements(d, puts, 0)
	if len(marks)+len(optional) == 0 {
		return nil
	}
	if floor, err := p.patchFloor(ctx, d); err != nil {
		return err
	} else if floor != 0 {
		marks, optional = p.placements(d, puts, floor)
	}
	for _, key := range marks {
		d.Changes[puts[key]].SetPlace(form.WholeFile)
	}
	slices.SortFunc(optional, func(a, b placement) int { return cmp.Or(cmp.Compare(a.size, b.size), cmp.Compare(a.first, b.first)) })
	changes := p.withPlaces(d, puts, optional)
	if !p.InParts && !p.hasRoom(d.Changes, changes) {
		n := sort.Search(len(optional), func(i int) bool { return !p.hasRoom(d.Changes, p.withPlaces(d, puts, optional[:i+1])) })
		changes = p.withPlaces(d, puts, optional[:n])
		reporter.Printf("the revision has no room for the order or folder of %s, such as that of %s; "+
			"the next run stores more, unless a single file needs import --in-parts", show.Count(len(optional)-n, "file"), show.Keys([]string{optional[n].first}))
	}
	rewritten := make(map[string]bool)
	for _, c := range changes[len(d.Changes):] {
		rewritten[c.Key] = true
	}
	d.checks = slices.DeleteFunc(d.checks, func(check nats.Operation) bool { return rewritten[check.Key] })
	d.Changes, d.Unchanged = changes, d.Unchanged-len(rewritten)
	d.Sort()
	return nil
}

// patchFloor returns the highest rank of the keys that an imported file lacks, if the file only adds
// to them or patches them, and otherwise 0. Ranked on its own, a file with one new field for the last
// route would move that route to the top.
//
// A file is a patch if none of its keys has a rank yet, or if it lacks at least half of the ranked
// keys in its maps and between its entries. Keys elsewhere may belong to another file.
func (p *Planner) patchFloor(ctx context.Context, d *Plan) (floor form.Place, _ error) {
	if p.Deletes || len(p.Parsed) == 0 {
		return 0, nil
	}
	prefix, pattern := "", d.Pattern
	if p.Root != "" {
		prefix = p.Root + "."
		if whole := fanout.SubjectForm(p.Root) + ".>"; whole != pattern && p.Session.MayRead(ctx, p.Root) {
			pattern = whole
		}
	}
	topName := func(key string) string {
		name, _, _ := strings.Cut(strings.TrimPrefix(key, prefix), ".")
		return name
	}
	names, read := make(map[string]bool), 0
	var own []form.Place
	for key := range p.Wanted {
		names[topName(key)] = true
		if rank := d.stored[key].Place(); rank.IsRank() {
			own = append(own, rank)
		}
	}
	slices.Sort(own)
	deleted := d.DeletedKeys()         // sorted; the file replaces them, and so does not lack them
	lacked := make(map[string]int)     // by top name
	unrelated := make(map[string]bool) // top names that repeat a rank of the file, so were imported on their own
	list, err := p.Session.Client.List(ctx, pattern, nats.Internal(private.Key{}).WithoutValues())
	if err == nil {
		err = request.VisitAll(list, func(stored nats.Change) error {
			_, isDeleted := slices.BinarySearch(deleted, stored.Key)
			if _, wanted := p.Wanted[stored.Key]; !wanted && !isDeleted && stored.Place().IsRank() {
				floor = max(floor, stored.Place())
				name := topName(stored.Key)
				switch i, repeats := slices.BinarySearch(own, stored.Place()); {
				case !names[name] && repeats:
					unrelated[name] = true
				case names[name], i > 0 && i < len(own):
					lacked[name]++
				}
			}
			read++
			if read > len(d.stored)+nats.MaxLargeOperations { // the cost must not depend on unrelated keys
				return request.ErrEnough
			}
			return nil
		})
	}
	if err != nil && !errors.Is(err, request.ErrEnough) && !errors.Is(err, nats.ErrRequestForbidden) {
		return 0, err
	}
	others := 0
	for name, n := range lacked {
		if !unrelated[name] {
			others += n
		}
	}
	if others < len(own) {
		return 0, nil
	}
	return floor, nil
}

// placements returns the whole files that are written anyway but lack their mark, and the placement
// of each other file that needs one. puts maps keys to their positions in d.Changes. Ranks up to floor
// stay, and new ones are above it.
func (p *Planner) placements(d *Plan, puts map[string]int, floor form.Place) (marks []string, optional []placement) {
	add := func(keys []string, places []form.Place) {
		next := placement{places: make(map[string]form.Place)}
		for i, key := range keys {
			if d.stored[key].Place() == places[i] {
				continue
			}
			next.places[key], next.first = places[i], cmp.Or(next.first, key)
			if _, written := puts[key]; !written {
				next.size += len(key) + len(p.Wanted[key].Value)
			}
		}
		if len(next.places) > 0 && (!p.Missing || next.size == 0) {
			optional = append(optional, next)
		}
	}
	isAbsent := func(key string) bool { // as the key of a lock is, or one that --missing omits
		_, written := puts[key]
		return !written && d.stored[key].Revision == 0
	}
	for key, e := range p.Wanted {
		_, written := puts[key]
		switch {
		case e.Place() != form.WholeFile, isAbsent(key), d.stored[key].Place() == form.WholeFile:
		case written:
			marks = append(marks, key)
		default:
			add([]string{key}, []form.Place{form.WholeFile})
		}
	}
	// The ranks of all files form one sequence, because several files can continue one map.
	files := make([][]string, len(p.Parsed))
	var stored []storedRank
	if floor != 0 {
		stored = append(stored, storedRank{place: floor})
	}
	start := len(stored)
	for i, keys := range p.Parsed {
		files[i] = slices.DeleteFunc(slices.Clone(keys), func(key string) bool {
			place := d.stored[key].Place()
			isFile := p.Wanted[key].Place() == form.WholeFile || p.KeepsFiles && place == form.WholeFile
			return isAbsent(key) || isFile || place.IsRank() && place <= floor
		})
		for _, key := range files[i] {
			stored = append(stored, storedRank{d.stored[key].Place(), d.stored[key].Revision})
		}
	}
	if len(stored) <= maxRanked {
		ranks := assignRanks(stored)[start:]
		for _, keys := range files {
			add(keys, ranks)
			ranks = ranks[len(keys):]
		}
	}
	return marks, optional
}

// withPlaces returns a copy of d.Changes with the placements, followed by the changes that they add.
func (p *Planner) withPlaces(d *Plan, puts map[string]int, placements []placement) []Change {
	with := Plan{Changes: slices.Clone(d.Changes)}
	for _, file := range placements {
		for key, place := range file.places {
			i, written := puts[key]
			if !written {
				i = len(with.Changes)
				with.Change(d.stored[key], putOf(p.Wanted[key], d.stored[key]))
			}
			with.Changes[i].SetPlace(place)
		}
	}
	return with.Changes
}

// hasRoom reports whether the changes with places fit in one revision, also with --if-rev, and
// whether their rollback does if that of the changes without them does.
func (p *Planner) hasRoom(without, with []Change) bool {
	const reserve = 1200 // for the guard, and a message
	valueBytes := func(changes []Change) (n int) {
		for _, c := range changes {
			n += len(c.Value)
		}
		return n
	}
	if len(with) > nats.MaxLargeOperations || valueBytes(with) > max(valueBytes(without), request.UsualValueLimit) {
		return false
	}
	operations := make([]nats.Operation, len(with))
	for i, c := range with {
		operations[i] = c.Operation
		operations[i].IfRevision = new(c.OldRevision)
	}
	rollbackFits := func(changes []Change) bool {
		return request.PayloadSize(RollbackOperations(UndoSteps(changes, math.MaxInt64))) <= p.MaxPayload()-authorname.MaxMessageBytes
	}
	return request.PayloadSize(operations) <= p.MaxPayload()-reserve && (rollbackFits(with) || !rollbackFits(without))
}

// Differs reports whether the stored keys differ from the file in more than lacking ranks.
func (d *Plan) Differs() bool {
	return slices.ContainsFunc(d.Changes, func(c Change) bool { return !c.OnlyAddsRank() })
}

// OnlyAddsRank reports whether a key gets its first rank, and otherwise stays the same.
func (c Change) OnlyAddsRank() bool {
	unranked := c.NewForm()
	unranked.SetPlace(0)
	return c.Exists && c.Place().IsRank() && c.OldForm == unranked && c.TTL == 0 && c.OldTTL == 0 && bytes.Equal(c.Old, c.Value)
}
