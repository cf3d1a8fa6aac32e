package planner

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"iter"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/cmd/internal/show"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/client/lockkey"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// Plan holds the changes that make the stored keys match a file.
type Plan struct {
	Changes   []Change
	Unchanged int      // keys that already match
	WithTTL   []string // keys that are skipped because of a TTL, such as those of locks

	keptTTL    []string // wanted keys that are not overwritten because they have a TTL
	KeptSealed []string // keys that --delete leaves alone because they are sealed
	kept       *int     // keys that differ, but that --missing leaves alone; nil without that flag
	applied    int      // how many of the operations [Plan.writeInBatches] has written
	Settled    uint64   // the first revision that is known to include all changes; 0 until then
	WrittenAt  uint64   // the revision of the write itself, if there was only one and it was confirmed

	stored   map[string]nats.Change // the wanted keys that exist, and are not skipped
	others   []nats.Change          // the unwanted keys, if the comparison has listed its whole pattern, and nil otherwise
	checks   []nats.Operation       // that the keys which already match stay so; at most a full batch
	Pattern  string                 // covers the keys that were compared
	Revision uint64                 // of the store at the time of the comparison

	Sealed []nats.Change    // the stored keys that are sealed and have no TTL, if others are to be deleted
	Undoes map[string]Write // by key; a deploy's dry run marks them
}

// Change is the change to one key.
type Change struct {
	nats.Operation
	Exists  bool
	Old     []byte // value, if the key exists
	OldForm form.Form
	OldTTL  time.Duration // remaining

	OldRevision uint64 // 0 if the key does not exist
}

// NewForm returns the form that the key has after a put.
func (c Change) NewForm() form.Form { return c.Form.Over(c.OldForm, c.Value) }

// TTLRule says what a comparison does to stored keys that have a TTL.
type TTLRule int

const (
	OverwriteTTL TTLRule = iota // but delete none
	SkipTTL                     // because a running process usually holds such a key
	IncludeTTL                  // overwrite and delete them like other keys
)

// compare compares the stored keys with the wanted ones. A wanted key with a TTL is written even if
// it is equal, to restart its TTL.
//
// Unless root is empty, unwanted keys under it are deleted, except those that are sealed. Otherwise
// the cost does not depend on unrelated keys. Lock keys are skipped, and ttl decides about other
// stored keys with a TTL.
func compare(ctx context.Context, c *nats.Client, wanted map[string]keyfile.Entry, root string, ttl TTLRule, p *show.Progress) (*Plan, error) {
	if len(wanted) == 0 && root == "" {
		return &Plan{}, nil
	}
	if root != "" {
		return compareWith(ctx, request.WholeLookup(c, fanout.SubjectForm(root)+".>"), wanted, true, ttl, math.MaxInt, p)
	}
	whole := request.WholeLookup(c, request.CommonPattern(maps.Keys(wanted)))
	if len(wanted) > protocol.MaxPatterns { // one list is faster than many lookups, unless most of its keys are unwanted
		if d, err := compareWith(ctx, whole, wanted, false, ttl, 4*len(wanted), p); !errors.Is(err, request.ErrEnough) {
			return d, err
		}
	}
	subjects := make([]string, 0, len(wanted))
	for key := range wanted {
		subjects = append(subjects, fanout.SubjectForm(key))
	}
	d, err := compareWith(ctx, request.NewLookup(c, whole.Within, subjects), wanted, false, ttl, math.MaxInt, p)
	if request.NeedsWhole(err) {
		return compareWith(ctx, whole, wanted, false, ttl, math.MaxInt, p)
	}
	return d, err
}

// compareWith is compare for the stored keys that a lookup finds. It fails with [request.ErrEnough] if they
// are more than limit.
func compareWith(ctx context.Context, l request.Lookup, wanted map[string]keyfile.Entry, deletes bool, ttl TTLRule, limit int, p *show.Progress) (_ *Plan, err error) {
	d := &Plan{Pattern: l.Within, stored: make(map[string]nats.Change)}
	if l.IsWhole() {
		d.others = []nats.Change{}
	}
	present, read := make(map[string]bool, len(wanted)), 0
	d.Revision, err = l.ListAtOneRevision(ctx, func(old nats.Change) error {
		read++
		if read > limit {
			return request.ErrEnough
		}
		p.Show("%d keys compared", read)
		e, ok := wanted[old.Key]
		present[old.Key] = ok
		if !ok && d.others != nil {
			d.others = append(d.others, old)
		}
		isLock := lockkey.IsLock(old.Key, old.TTL)
		isKept := old.TTL != 0 && ttl == SkipTTL
		if ok && !isLock && !isKept && !lockkey.IsLock(e.Key, e.TTL) {
			d.stored[old.Key] = old
		}
		if deletes && old.TTL == 0 && typed.HoldsSealed(old.Value) {
			d.Sealed = append(d.Sealed, old)
		}
		switch {
		case ok && e.TTL == 0 && old.TTL == 0 && bytes.Equal(e.Value, old.Value) && formOver(e, old) == old.Form:
			d.Unchanged++
			if len(d.checks) < nats.MaxLargeOperations {
				d.checks = append(d.checks, nats.Operation{Kind: nats.OpCheck, Key: old.Key, IfRevision: new(old.Revision)})
			}
		case ok && isLock && (ttl != OverwriteTTL || bytes.Equal(e.Value, old.Value)), ok && lockkey.IsLock(e.Key, e.TTL) && !isLock:
			d.WithTTL = append(d.WithTTL, old.Key) // rewriting a lock's key, as the import of an export would, would take the lock from its holder
		case ok && isKept:
			d.keptTTL = append(d.keptTTL, old.Key)
		case ok:
			d.Change(old, putOf(e, old))
		case !deletes, keyfile.IsNeighborsFile(l.Within, old.Key, old.Form):
		case isLock, old.TTL != 0 && ttl != IncludeTTL:
			d.WithTTL = append(d.WithTTL, old.Key)
		case typed.HoldsSealed(old.Value):
			d.KeptSealed = append(d.KeptSealed, old.Key)
		default:
			d.Change(old, nats.Operation{Key: old.Key, Delete: true})
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	for key, e := range wanted {
		switch {
		case present[key]:
		case lockkey.IsLock(e.Key, e.TTL):
			d.WithTTL = append(d.WithTTL, key) // nobody would hold the copy, and yet it would block the lock
		default:
			d.Changes = append(d.Changes, Change{Operation: putOf(e, nats.Change{})})
		}
	}
	d.Sort()
	return d, nil
}

// Stored yields the wanted keys that exist.
func (d *Plan) Stored() iter.Seq[nats.Change] { return maps.Values(d.stored) }

// Sort puts the changes in key order.
func (d *Plan) Sort() {
	slices.SortFunc(d.Changes, func(a, b Change) int { return cmp.Compare(a.Key, b.Key) })
}

// Change adds an operation on an existing key.
func (d *Plan) Change(old nats.Change, o nats.Operation) {
	d.Changes = append(d.Changes, Change{o, true, old.Value, old.Form, old.TTL, old.Revision})
}

// ReportSkipped names the keys that will differ from the file on purpose.
func (d *Plan) ReportSkipped(printf func(format string, args ...any)) {
	if len(d.WithTTL) > 0 {
		printf("skipping %s with a TTL: %s", show.Count(len(d.WithTTL), "key"), show.Keys(slices.Sorted(slices.Values(d.WithTTL))))
	}
	if len(d.keptTTL) > 0 {
		printf("not overwriting %s with a TTL: %s; to overwrite such keys, pass --with-ttl", show.Count(len(d.keptTTL), "key"), show.Keys(d.keptTTL))
	}
	if len(d.KeptSealed) > 0 {
		printf("keeping %s that the file lacks: %s; to remove one, use watchcast delete", show.Count(len(d.KeptSealed), "sealed key"), show.Keys(d.KeptSealed))
	}
}

// skippedKeys returns all the keys that [Plan.ReportSkipped] counts, sorted.
func (d *Plan) skippedKeys() []string {
	return show.SubjectForms(slices.Sorted(slices.Values(slices.Concat(d.WithTTL, d.keptTTL, d.KeptSealed))))
}

// putOf returns the put of an entry, over old, which is zero for a new key.
func putOf(e keyfile.Entry, old nats.Change) nats.Operation {
	put := nats.Operation{Key: e.Key, Value: e.Value, TTL: e.TTL, Form: formOver(e, old).Replacing(old.Form)}
	put.SetPlace(0) // the key keeps its own
	return put
}

// formOver returns the form that an entry gives its key. The key keeps what the file does not
// specify, and only a .env file says anything about variables. Places are left to
// [Planner.addPlaces].
func formOver(e keyfile.Entry, old nats.Change) form.Form {
	e.SetPlace(0)
	f := e.Over(old.PassedOn(old.Value), nil)           // quotes in a file's value are content
	if e.Type == 0 && bytes.Equal(e.Value, old.Value) { // a flat file has no other way to write a null
		f.Type = old.Type
		f.SetBlank(old.IsBlank())
	}
	if f.Spelling != 0 && old.Spelling.IsVariable() {
		f.Spelling |= form.Variable
	}
	return f
}

// operations yields the largest value first, so that nothing is written if the cluster rejects it
// as too large.
func (d *Plan) operations() iter.Seq2[nats.Operation, error] {
	return func(yield func(nats.Operation, error) bool) {
		largest := d.Largest()
		if largest >= 0 && !yield(d.Changes[largest].Operation, nil) {
			return
		}
		for i, c := range d.Changes {
			if i != largest && !yield(c.Operation, nil) {
				return
			}
		}
	}
}

// Batch returns the operations in key order.
func (d *Plan) Batch() []nats.Operation {
	all := make([]nats.Operation, len(d.Changes))
	for i, c := range d.Changes {
		all[i] = c.Operation
	}
	return all
}

// Largest returns the index of the change with the largest value, or -1 if there are none.
func (d *Plan) Largest() int {
	largest := -1
	for i, c := range d.Changes {
		if largest < 0 || len(c.Value) > len(d.Changes[largest].Value) {
			largest = i
		}
	}
	return largest
}

// DeletedKeys returns the keys that d deletes.
func (d *Plan) DeletedKeys() (keys []string) {
	for _, c := range d.Changes {
		if c.Delete {
			keys = append(keys, c.Key)
		}
	}
	return keys
}
