package deploy

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"maps"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/cmd/internal/rollout"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/typed"
	"github.com/watchcast/watchcast/nats"
)

// record is what the deploys of a prefix remember, as the JSON value of one key. Keys are in subject
// form. Hosts may write that key too, so a record alone must never make a deploy write or delete a
// key. Only add fields: 0.22 discards a record in which one of its own has another type.
type record struct {
	Cluster string `json:"cluster"`
	// Revision is one at which the keys equaled the last tree that was not rolled back, or 0.
	Revision uint64 `json:"revision"`
	// Unconfirmed is the revision of the last deploy that wrote, until consumers have confirmed it.
	Unconfirmed uint64 `json:"unconfirmed,omitempty"`
	// Interrupted lists the deploys with --rollout that wrote, and were neither confirmed nor rolled back.
	Interrupted []uint64 `json:"interrupted,omitempty"`
	// RolledBack lists the deploys since Revision that were rolled back, and their rollbacks.
	RolledBack []uint64 `json:"rolled_back,omitempty"`
	// Restored maps the keys to which those rollbacks gave back somebody's change, to its revision.
	Restored map[string]uint64 `json:"restored,omitempty"`
	// Sealed maps the tree's sealed keys to their revisions. 0.22 knows them only by this.
	Sealed map[string]uint64 `json:"sealed,omitempty"`
	// Digests identifies the ciphertext of those keys, and the last one of each that a deploy has
	// deleted, which a revert can bring back.
	Digests map[string]string `json:"digests,omitempty"`

	Audiences audiences `json:"audiences,omitempty"`
	// Overwrite maps keys and patterns to the revision up to which the next deploy may overwrite them.
	Overwrite map[string]uint64 `json:"overwrite,omitempty"`

	Writing *intent `json:"writing,omitempty"`
}

// intent announces a write. The user's rights keep the record out of that write's batch, so after a
// crash the next deploy has to find out whether it took effect.
type intent struct {
	Key   string `json:"key"`   // one of those that it changes
	After uint64 `json:"after"` // the revision of its plan
	Then  record `json:"then"`  // the record after it, with thisWrite for its revision

	// These tell it from a later change by hand. A digest would let the value be guessed.
	Size    *int   `json:"size,omitempty"` // of the key's value, or -1 for a delete; 0.22 omits it
	Message string `json:"message,omitempty"`
}

func announce(o nats.Operation, after uint64, message string, then record) *intent {
	return &intent{Key: fanout.SubjectForm(o.Key), After: after, Then: then, Size: new(sizeOf(o.Value, o.Delete)), Message: strings.Join(strings.Fields(message), " ")}
}

func sizeOf(value []byte, isDelete bool) int {
	if isDelete {
		return -1
	}
	return len(value)
}

// describes reports whether a version of the intent's key can be its write.
func (w *intent) describes(v nats.Version) bool {
	return w.Size == nil || *w.Size == sizeOf(v.Value, v.Kind == nats.VersionDelete) && w.Message == v.Author.Message
}

// thisWrite stands for the revision of a write that has not been sent yet. No write has it, because
// a deploy's lock comes first.
const thisWrite = 1

const (
	maxRemembered     = 64   // revisions in each list of a record
	maxDeletedDigests = 1024 // besides those of the tree's keys
)

func remember(revisions []uint64, more ...uint64) []uint64 {
	all := slices.Concat(revisions, more)
	return all[max(len(all)-maxRemembered, 0):]
}

// at returns a copy of the record with a revision in place of [thisWrite].
func (r record) at(revision uint64) record {
	resolve := func(n uint64) uint64 {
		if n == thisWrite {
			return revision
		}
		return n
	}
	next := record{Revision: resolve(r.Revision), Unconfirmed: resolve(r.Unconfirmed), Sealed: make(map[string]uint64), Digests: r.Digests, Audiences: r.Audiences, Overwrite: r.Overwrite, Restored: r.Restored}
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

// digestOf reveals nothing about a secret, because its ciphertext is random.
func digestOf(ciphertext []byte) string {
	sum := sha256.Sum256(ciphertext)
	return base64.RawURLEncoding.EncodeToString(sum[:12])
}

// knowsSealed reports whether a stored sealed value came from a tree.
func (r record) knowsSealed(key string, value []byte, revision uint64) bool {
	key = fanout.SubjectForm(key)
	return r.Digests[key] == digestOf(value) || r.Sealed[key] == revision
}

// afterDeploy returns the prefix's record once a plan is written, apart from its audiences. awaited is
// set with --rollout.
func (all records) afterDeploy(plan *planner.Plan, wanted map[string]keyfile.Entry, awaited bool) record {
	own := all.own()
	next := record{Revision: plan.Revision, Unconfirmed: own.Unconfirmed, Interrupted: own.Interrupted, Sealed: make(map[string]uint64), Digests: make(map[string]string)}
	for _, key := range slices.Sorted(maps.Keys(own.Digests)) {
		if len(next.Digests) < len(own.Sealed)+maxDeletedDigests {
			next.Digests[key] = own.Digests[key]
		}
	}
	for _, stored := range plan.Sealed {
		if key := fanout.SubjectForm(stored.Key); typed.HoldsSealed(wanted[stored.Key].Value) {
			next.Sealed[key], next.Digests[key] = stored.Revision, digestOf(stored.Value)
		}
	}
	if len(plan.Changes) == 0 {
		return next
	}
	for _, c := range plan.Changes {
		if key := fanout.SubjectForm(c.Key); typed.HoldsSealed(c.Value) {
			next.Sealed[key], next.Digests[key] = thisWrite, digestOf(c.Value)
		} else if c.Delete && typed.HoldsSealed(c.Old) {
			next.Digests[key] = digestOf(c.Old)
		}
	}
	next.Revision, next.Unconfirmed = thisWrite, thisWrite
	if awaited {
		next.Interrupted = remember(own.Interrupted, thisWrite)
	}
	return next
}

// afterWait returns the record once a deploy has stopped waiting. next comes from the verdict.
func (r record) afterWait(prefixes []string, next audiences, written uint64, e effect) record {
	switch r.Audiences = next; {
	case !next.awaits(prefixes, e.tree.has):
		r.Unconfirmed, r.Interrupted = 0, nil
	case written != 0 && !next.awaits(prefixes, e.changed.has):
		r.Unconfirmed, r.Interrupted = 0, r.Interrupted[:len(r.Interrupted)-1]
	}
	return r
}

// afterRollback returns the record that follows r if steps undo the deploy that left the record
// deployed. reports are those from before that deploy, and conflicts those that it overwrote.
func (r record) afterRollback(deployed record, steps []nats.Reversion, reports []rollout.Report, conflicts []conflict) record {
	next := r.at(0) // a copy
	next.RolledBack, next.Audiences = remember(r.RolledBack, deployed.Revision, thisWrite), r.Audiences.afterRollback(deployed.Audiences, reports)
	next.Restored = make(map[string]uint64)
	maps.Copy(next.Restored, r.Restored)
	for _, step := range steps {
		if onlyForm := step.Current.Revision != 0 && step.Target.Revision != 0 && bytes.Equal(step.Current.Value, step.Target.Value); !onlyForm {
			delete(next.Restored, fanout.SubjectForm(step.Key)) // conflicts has it if it still holds
		}
	}
	for _, c := range conflicts {
		next.Restored[fanout.SubjectForm(c.key)] = c.Revision
	}
	for _, step := range steps {
		if key := fanout.SubjectForm(step.Key); step.Target.Revision != 0 && next.Sealed[key] == step.Target.Revision {
			next.Sealed[key] = thisWrite
		}
	}
	return next
}
