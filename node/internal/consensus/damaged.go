package consensus

import "time"

const (
	replacePause = time.Second // between two attempts to replace a damaged snapshot

	// ReplacePeriod is the usual value of [Options.ReplacePeriod].
	ReplacePeriod = 10 * time.Second
)

// replacement is the state of replacing damaged snapshots.
type replacement struct {
	again <-chan time.Time // when to try again; nil if there is nothing to replace
	id    string           // damaged snapshot that was logged last
	last  time.Time        // when a damaged snapshot was last replaced
}

// replaceDamaged takes a new snapshot if the newest one is damaged. A follower that needs a
// snapshot receives only the newest one, and this node might find none at its next start. The log
// need not have grown, so [compaction.isDue] does not matter here.
func (n *Participant) replaceDamaged(r *replacement) {
	r.again = nil
	id, index, damage := n.Store.Damage()
	if damage == nil || n.Compaction.Over() != nil {
		return
	}
	if id != r.id {
		r.id = id
		n.log.Error("the latest snapshot is corrupt; taking a new one; check the disk", "error", damage)
	}
	if wait := n.options.ReplacePeriod - time.Since(r.last); wait > 0 && !r.last.IsZero() {
		r.again = time.After(wait)
		return
	}
	if n.Raft.AppliedIndex() < index { // after a start; a snapshot taken now would not count as the newest
		r.again = time.After(replacePause)
		return
	}
	err := n.Compact(n.Compaction.trailing())
	if still, _, _ := n.Store.Damage(); still != id {
		r.last = time.Now()
		return
	}
	if err != nil && n.Compaction.Over() == nil {
		n.log.Warn("cannot replace the corrupt snapshot yet; retrying", "error", err)
	}
	r.again = time.After(replacePause)
}
