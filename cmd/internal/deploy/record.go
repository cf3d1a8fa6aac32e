package deploy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/request"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/kv/deploykey"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
)

// deployRecord is what the deploys of a prefix remember, as the JSON value of one key. Hosts may
// write that key too, so a record alone must never justify a write or a delete. Keys are in subject
// form.
type deployRecord struct {
	Cluster string `json:"cluster"`
	// Revision is one at which the keys equaled the last tree that was not rolled back, or 0.
	Revision uint64 `json:"revision"`
	// Initial is the revision of the deploy that found the prefix empty, or 0.
	Initial uint64 `json:"initial,omitempty"`
	// Unconfirmed is the revision of the last deploy that wrote, until consumers have confirmed it.
	Unconfirmed uint64 `json:"unconfirmed,omitempty"`
	// Interrupted lists the deploys with --rollout that wrote, and neither confirmed nor rolled back.
	Interrupted []uint64 `json:"interrupted,omitempty"`
	// RolledBack lists the deploys since Revision that were rolled back, and their rollbacks.
	RolledBack []uint64 `json:"rolled_back,omitempty"`
	// Sealed maps the tree's sealed keys to their revisions.
	Sealed map[string]uint64 `json:"sealed,omitempty"`

	Writing *intent `json:"writing,omitempty"`
}

// intent announces a write. The user's rights keep the record out of that write's batch, so after a
// crash the next deploy has to find out whether it took effect.
type intent struct {
	Key   string       `json:"key"`   // one of those that it changes
	After uint64       `json:"after"` // the revision of its plan
	Then  deployRecord `json:"then"`  // the record after it, with thisWrite for its revision
}

// thisWrite stands for the revision of a write that has not been sent yet. No write has it, because
// a deploy's lock comes first.
const thisWrite = 1

// maxRemembered limits each list of revisions in a record.
const maxRemembered = 64

func remember(revisions []uint64, more ...uint64) []uint64 {
	all := slices.Concat(revisions, more)
	return all[max(len(all)-maxRemembered, 0):]
}

// at returns the record with a revision in place of [thisWrite].
func (r deployRecord) at(revision uint64) deployRecord {
	resolve := func(n uint64) uint64 {
		if n == thisWrite {
			return revision
		}
		return n
	}
	next := deployRecord{Revision: resolve(r.Revision), Initial: resolve(r.Initial), Unconfirmed: resolve(r.Unconfirmed), Sealed: make(map[string]uint64)}
	for _, n := range r.Interrupted {
		next.Interrupted = append(next.Interrupted, resolve(n))
	}
	for _, n := range r.RolledBack {
		next.RolledBack = append(next.RolledBack, resolve(n))
	}
	for key, n := range r.Sealed {
		next.Sealed[key] = resolve(n)
	}
	return next
}

// afterDeploy returns the record that follows r once a plan is written. awaited is set with --rollout.
func (r deployRecord) afterDeploy(plan *planner.Plan, wanted map[string]keyfile.Entry, awaited bool) deployRecord {
	next := deployRecord{Revision: plan.Revision, Initial: r.Initial, Unconfirmed: r.Unconfirmed, Interrupted: r.Interrupted, Sealed: make(map[string]uint64)}
	for _, stored := range plan.Sealed {
		if typed.HoldsSealed(wanted[stored.Key].Value) {
			next.Sealed[fanout.SubjectForm(stored.Key)] = stored.Revision
		}
	}
	if len(plan.Changes) == 0 {
		return next
	}
	for _, c := range plan.Changes {
		if typed.HoldsSealed(c.Value) {
			next.Sealed[fanout.SubjectForm(c.Key)] = thisWrite
		}
	}
	next.Revision, next.Unconfirmed = thisWrite, thisWrite
	if plan.FoundNoKeys() {
		next.Initial = thisWrite
	}
	if awaited {
		next.Interrupted = remember(r.Interrupted, thisWrite)
	}
	return next
}

// afterRollback returns the record that follows r if the deploy after it is undone by steps.
func (r deployRecord) afterRollback(deployed uint64, steps []nats.Reversion) deployRecord {
	next := r.at(0) // a copy
	next.RolledBack = remember(r.RolledBack, deployed, thisWrite)
	for _, step := range steps {
		if key := fanout.SubjectForm(step.Key); step.Target.Revision != 0 && next.Sealed[key] == step.Target.Revision {
			next.Sealed[key] = thisWrite
		}
	}
	return next
}

// recordStore reads and writes the records for the deploy of one prefix. If the user's rights do not
// cover them, it finds none, and writes nothing.
type recordStore struct {
	client *nats.Client
	root   string

	// Set by load.
	cluster     string
	unavailable bool
	stored      []byte   // the prefix's own record; nil if there is none
	longer      []string // the prefixes under root that have a record
	newest      uint64   // revision of the newest record of root, or of a prefix above or under it

	written uint64 // revision of this deploy's last write of its record
}

// load returns the prefix's record, which is zero if it is missing, unreadable or from another cluster.
func (s *recordStore) load(ctx context.Context) (own deployRecord, _ error) {
	key := deploykey.Record(s.root)
	if s.unavailable = fanout.CheckKey(key) != nil || isUnder(key, s.root); s.unavailable {
		return own, nil
	}
	list, err := s.client.List(ctx, fanout.SubjectForm(deploykey.Lock(s.root))+".record.>")
	if s.unavailable = errors.Is(err, nats.ErrRequestForbidden); s.unavailable {
		return own, nil
	} else if err != nil {
		return own, err
	}
	position, _ := clusterid.ParsePosition(list.Position()) // the client has formatted it
	s.cluster, s.stored, s.longer, s.newest = position.Cluster, nil, nil, 0
	err = request.VisitAll(list, func(c nats.Change) error {
		var r deployRecord
		valid := json.Unmarshal(c.Value, &r) == nil && r.Cluster == s.cluster && r.Revision <= position.Revision
		prefix, _ := deploykey.PrefixOf(c.Key)
		switch {
		case prefix == s.root && valid:
			own, s.stored = r, c.Value
		case isUnder(prefix, s.root) && valid:
			s.longer = append(s.longer, prefix)
		case !isUnder(s.root, prefix):
			return nil
		}
		s.newest = max(s.newest, c.Revision)
		return nil
	})
	if err != nil || own.Writing == nil {
		return own, err
	}
	return s.settle(ctx, own)
}

// settle returns the record after its announced write if that took effect, and otherwise the record
// before it.
func (s *recordStore) settle(ctx context.Context, r deployRecord) (deployRecord, error) {
	w := r.Writing
	r.Writing = nil
	key, err := fanout.ParseSubjectForm(w.Key)
	if err != nil || !isUnder(key, s.root) {
		return deployRecord{}, nil
	}
	var revision uint64
	versions, err := s.client.History(ctx, key)
	for _, v := range versions { // newest first
		if v.Revision > w.After {
			revision = v.Revision
		}
	}
	if revision == 0 && (err == nil || isUnknowable(err)) {
		err = request.NewLookup(s.client, fanout.SubjectForm(s.root)+".>", []string{w.Key}).Since(ctx, w.After, func(c nats.Change) error {
			revision = c.Revision
			return nil
		})
	}
	switch {
	case revision != 0:
		return w.Then.at(revision), nil
	case isUnknowable(err):
		return deployRecord{Interrupted: r.Interrupted}, nil
	}
	return r, err
}

// isUnknowable reports whether a question about the past has failed in a way that a retry would not
// change.
func isUnknowable(err error) bool {
	return errors.Is(err, nats.ErrGone) || errors.Is(err, nats.ErrNotFound) || errors.Is(err, nats.ErrRequestForbidden) ||
		errors.Is(err, nats.ErrTooLarge) || errors.Is(err, &nats.Error{Code: nats.CodeBadRequest})
}

func isUnder(key, prefix string) bool {
	return len(key) > len(prefix) && key[len(prefix)] == '.' && strings.HasPrefix(key, prefix)
}

// ownerOf returns the longest prefix under root that contains a key and has a record, or "".
func (s *recordStore) ownerOf(key string) (owner string) {
	for _, prefix := range s.longer {
		if isUnder(key, prefix) && len(prefix) > len(owner) {
			owner = prefix
		}
	}
	return owner
}

var errLockLost = errors.New("the lock was lost")

// save writes the prefix's record, and deletes those of the replaced prefixes.
func (s *recordStore) save(ctx context.Context, held *lock.Lock, r deployRecord, replaced ...string) error {
	r.Cluster = s.cluster
	value, _ := json.Marshal(r) // cannot fail for these types
	operations := []nats.Operation{{Key: deploykey.Record(s.root), Value: value}}
	for _, prefix := range replaced {
		operations = append(operations, nats.Operation{Key: deploykey.Record(prefix), Delete: true})
	}
	return s.apply(ctx, held, operations)
}

// restore takes back the record of a deploy that has written nothing.
func (s *recordStore) restore(ctx context.Context, held *lock.Lock) error {
	if s.written == 0 {
		return nil
	}
	return s.apply(ctx, held, []nats.Operation{{Key: deploykey.Record(s.root), Value: s.stored, Delete: s.stored == nil}})
}

// apply fails with errLockLost unless the lock is still held, even if there is no record to write.
func (s *recordStore) apply(ctx context.Context, held *lock.Lock, operations []nats.Operation) error {
	if held.Context().Err() != nil {
		return errLockLost
	}
	if s.unavailable {
		return nil
	}
	revision, err := s.client.Batch(ctx, append(operations, held.Held()))
	if request.Rejected(err, nats.ErrRequestForbidden) { // the user may still send puts and deletes
		if o := operations[0]; o.Delete {
			revision, err = s.client.Delete(ctx, o.Key)
		} else {
			revision, err = s.client.Put(ctx, o.Key, o.Value)
		}
	}
	switch {
	case err == nil:
		s.written = revision
	case request.Rejected(err, nats.ErrRequestForbidden):
		s.unavailable = true
	case request.Rejected(err, nats.ErrConflict):
		return errLockLost
	default:
		return fmt.Errorf("cannot write %s: %w", fanout.SubjectForm(operations[0].Key), err)
	}
	return nil
}
