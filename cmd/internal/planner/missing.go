package planner

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/nats"
)

// onlyMissing reduces d to the keys that import --missing creates.
func (d *Plan) onlyMissing(ctx context.Context, s *connect.Session, root string, wanted map[string]keyfile.Entry) error {
	missing, differing := make(map[string]keyfile.Entry), len(d.Changes)
	for i, change := range d.Changes {
		if !change.Exists {
			missing[change.Key] = wanted[change.Key]
			d.Changes[i].IfRevision = new(uint64(0))
		} else if bytes.Equal(change.Old, change.Value) { // they differ in a TTL or a form
			d.Unchanged++
			differing--
		}
	}
	moved, err := d.findMoved(ctx, s, root, missing)
	if err != nil {
		return err
	}
	for key := range moved {
		delete(missing, key)
	}
	if err := d.dropReshaped(ctx, s, root, wanted, missing); err != nil {
		return err
	}
	d.Changes = slices.DeleteFunc(d.Changes, func(c Change) bool {
		_, ok := missing[c.Key]
		return !ok
	})
	d.kept = new(differing - len(d.Changes))
	return nil
}

// dropReshaped removes from missing the values of a nested file that somebody has turned into maps,
// and the reverse. Those are changes to keep like any other.
func (d *Plan) dropReshaped(ctx context.Context, s *connect.Session, root string, wanted, missing map[string]keyfile.Entry) error {
	isValue := func(value []byte, f form.Form) bool { return !typed.Plain.Read(value, f.Type).IsPlaceholder() }
	return d.findReshaped(ctx, s, root, wanted, missing, isValue, func(_ nats.Change, key string) { delete(missing, key) })
}

// WriteMissing is like [Planner.Write], but plans again if somebody else creates a key first,
// as replicas that start together do. It gives up after [request.MaxPlans] plans that are no shorter than
// an earlier one, because keys are then also being deleted. Afterward, d includes what the earlier
// plans have written.
func (p *Planner) WriteMissing(ctx context.Context, d *Plan, replan func(context.Context) (*Plan, error)) (written bool, _ error) {
	var created []Change
	defer func() {
		d.Changes = append(created, d.Changes...)
		d.Unchanged = max(0, d.Unchanged-len(created))
	}()
	for shortest, futile := len(d.Changes), 0; futile < request.MaxPlans; {
		wrote, err := p.Write(ctx, d, replan)
		written = written || wrote
		if !errors.Is(err, nats.ErrConflict) {
			return written, err
		}
		next, err := replan(ctx)
		if err != nil {
			return written, err
		}
		total := len(created) + d.applied
		for o := range d.operations() {
			if len(created) == total {
				break
			}
			created = append(created, Change{Operation: o})
		}
		if written {
			next.Revision = d.Revision // the undo returns to it
		}
		*d = *next
		if len(d.Changes) >= shortest {
			futile++
		}
		shortest = min(shortest, len(d.Changes))
	}
	return written, errors.New("another client keeps creating and deleting keys of the file; rerun the command for the rest")
}
