package datadir

import "os"

// LogMark records what Raft's files held at some point. A truncated log looks like a short one, so
// only a record outside the log can reveal the loss. It is stored with the position of [Published].
//
// An outdated mark is still true, so it needs no sync: transaction IDs only grow, and a segment's
// file keeps its entries even if a new leader replaces them.
type LogMark struct {
	Directory   string `json:"directory"`   // as in [Identity]
	Transaction uint64 `json:"transaction"` // ID of a synced transaction in the log's metadata
	Segment     uint64 `json:"segment"`     // ID of the newest segment
	Last        uint64 `json:"last"`        // last synced entry in that segment; 0 if it is empty

	// The end of the newest snapshot, if the segment is empty.
	Snapshot     uint64 `json:"snapshot,omitempty"`
	SnapshotTerm uint64 `json:"snapshot_term,omitempty"`

	Orphaned bool `json:"-"` // the identity is new, so it does not show whether the mark belongs to this log
}

// LogMark returns the stored mark. It is zero if the record is missing or corrupt, or if it was
// written by an older release or in another directory.
func (d *Dir) LogMark() LogMark {
	var record Published
	if record.Load(d.Published()) != nil || record.written.Log == (LogMark{}) {
		return LogMark{}
	}
	var who identityContent
	data, _ := os.ReadFile(d.Identity())
	if _, err := decodeRecord(data, &who); err == nil && who.Directory != record.written.Log.Directory {
		if who.Begun || who.Cluster != "" {
			return LogMark{}
		}
		record.written.Log.Orphaned = true
	}
	return record.written.Log
}
