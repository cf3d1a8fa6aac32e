package fsm

import (
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/watchcast/watchcast/fanout"
)

// maxFloors is the number of prefixes that can have their own floor. All replicas must agree on it.
const maxFloors = 4096

// historyFloors holds a revision for each prefix ([prefixOf]) in bounded space. It may report a
// higher revision than a prefix was raised to, but never a lower one. It is part of the replicated
// state.
type historyFloors struct {
	common uint64       // applies to every prefix
	own    tree[uint64] // of the prefixes that are above common
}

// raise moves the floor of prefix up to revision. If too many prefixes have their own floor, the
// lower half merges into the common one.
func (p *historyFloors) raise(prefix string, revision uint64) {
	if revision <= p.common {
		return
	}
	p.own.Set(prefix, revision, revision)
	if p.own.Len() <= maxFloors {
		return
	}
	all := p.own
	var revisions []uint64
	for _, floor := range all.All("", "", 0) {
		revisions = append(revisions, floor)
	}
	slices.Sort(revisions)
	*p = historyFloors{common: revisions[maxFloors/2]}
	for prefix, floor := range all.All("", "", p.common+1) {
		p.own.Set(prefix, floor, floor)
	}
}

// of returns the floor of key's prefix.
func (p *historyFloors) of(key string) uint64 { return max(p.common, p.own.Get(prefixOf(key))) }

// under returns the highest floor of the keys that begin with start.
func (p *historyFloors) under(start string) uint64 {
	if prefixOf(start+"x") != "" { // start includes the whole first token
		return p.of(start + "x")
	}
	floor := max(p.common, p.own.Get(""))
	for _, own := range p.own.All(start, "", 0) {
		floor = max(floor, own)
	}
	return floor
}

// ofFilter returns the highest floor of the keys that filter can match.
func (p *historyFloors) ofFilter(filter fanout.Filter) (floor uint64) {
	for _, part := range filter.Each() {
		if key, one := part.Key(); one {
			floor = max(floor, p.of(key))
		} else {
			floor = max(floor, p.under(part.Prefix()))
		}
	}
	return floor
}

// copy needs the lock for writing; see [keytree.Tree].
func (p *historyFloors) copy() historyFloors { return historyFloors{p.common, p.own.Copy()} }

// Fields of a floor in a snapshot; see snapshot.go.
const (
	floorPrefix   protowire.Number = 1
	floorRevision protowire.Number = 2
)

// write writes a record for each prefix that has its own floor. The common one is in the header.
func (p *historyFloors) write(w *snapshotWriter, kind protowire.Number) {
	for prefix, floor := range p.own.All("", "", 0) {
		w.record(kind, func(dst []byte) []byte {
			return appendUint(appendBytes(dst, floorPrefix, prefix), floorRevision, floor)
		})
	}
}

// floor reads a record into floors, which snapshots have from format on.
func (r *snapshotReader) floor(f *fields, floors *historyFloors, format int) error {
	var (
		prefix string
		floor  uint64
	)
	for f.next() {
		switch f.num {
		case floorPrefix:
			prefix = string(f.bytes())
		case floorRevision:
			floor = f.uint()
		default:
			f.unknown()
		}
	}
	if err := f.finish(setOf(floorPrefix, floorRevision), 0); err != nil {
		return err
	}
	switch {
	case r.store.format < format || !r.history.limits.Enabled():
		return errors.New("its history has no prefixes")
	case floors.own.Len() == maxFloors:
		return fmt.Errorf("more than %d prefixes have a floor", maxFloors)
	case floors.own.Rank(prefix) != floors.own.Len():
		return fmt.Errorf("prefix %q is out of order", prefix)
	case floor <= floors.common || floor > r.store.revision:
		return fmt.Errorf("prefix %q cannot have a floor at revision %d", prefix, floor)
	}
	floors.own.Set(prefix, floor, floor)
	return nil
}
