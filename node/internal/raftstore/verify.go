package raftstore

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/watchcast/watchcast/node/internal/datadir"
)

// evidence is what the rest of a data directory says about its log. The zero value says nothing.
type evidence struct {
	mark    datadir.LogMark
	covered func(index uint64) bool // whether an intact snapshot includes an entry
}

// markOf returns the mark of the log in dir. An orphaned mark applies if only the identity was lost, but not if the log
// is also new.
func markOf(dir *datadir.Dir) datadir.LogMark {
	mark := dir.LogMark()
	if mark.Orphaned {
		if meta, err := readMetadata(dir.Raft()); err != nil || !meta.sawElection {
			return datadir.LogMark{}
		}
	}
	return mark
}

// verifiedLog describes a log that has every entry that the node needs.
type verifiedLog struct {
	types.PersistentState
	scans map[uint64]*scan // by segment ID

	lost   uint64 // the last corrupt or missing entry, which a snapshot covers; 0 if there is none
	damage error  // where that entry is
}

// errUnsynced marks a failed sync, which does not imply corruption.
var errUnsynced = errors.New("the disk did not confirm a write")

// verifyLog reads the whole log, and fails if it has lost anything that no snapshot covers. It changes nothing.
//
// A corrupt batch at the end of the log is a torn write, unless the mark shows that it was synced.
func verifyLog(dir string, known evidence) (*verifiedLog, error) {
	files, err := segment.NewFiler(dir, walfs.New()).List()
	if err != nil {
		return nil, fmt.Errorf("list the segments by their names: %w", err)
	}
	meta, err := readMetadata(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist) && len(files) == 0 && known.mark.Last == 0:
		return &verifiedLog{}, nil // a new log
	case err != nil:
		return nil, err
	case meta.transaction < known.mark.Transaction: // the database silently falls back to its previous state
		return nil, fmt.Errorf("%s has lost its latest changes", metadb.FileName)
	}
	if err := checkList(meta.PersistentState, files); err != nil {
		return nil, err
	}
	v := &verifiedLog{PersistentState: meta.PersistentState, scans: make(map[uint64]*scan)}
	for _, info := range v.Segments {
		name, isTail := segment.FileName(info), info.SealTime.IsZero()
		_, exists := files[info.ID]
		if isTail && exists {
			if err := dropCache(filepath.Join(dir, name)); err != nil {
				return nil, err
			}
		}
		found, err := scanSegment(dir, info)
		if err != nil && exists {
			return nil, err
		}
		v.scans[info.ID] = found
		last, endUnknown := info.MaxIndex, false
		if isTail {
			last = found.last()
			if info.ID == known.mark.Segment {
				last = max(last, known.mark.Last)
			}
			if info.MinIndex > max(info.BaseIndex, last) { // compaction leaves at least one entry in a segment
				last, endUnknown = info.MinIndex, true
			}
		}
		lost := found.lastLost(info.MinIndex, last)
		damage := fmt.Errorf("segment %s is corrupt or truncated, and lacks entry %d", name, lost)
		if !exists {
			damage = fmt.Errorf("segment %s is missing", name)
		}
		if endUnknown { // so no snapshot is known to cover it
			return nil, damage
		}
		// After a crash, the newest segment may not exist yet. But raft-wal deletes the replaced ones only after it has
		// created the new one, so a log that was used has at least one.
		if len(files) == 0 && meta.hasTerm && (known.mark.Last == 0 || known.mark.Segment != info.ID) {
			return nil, damage
		}
		if lost > 0 {
			v.lost, v.damage = lost, damage
		}
	}
	if v.lost > 0 && (known.covered == nil || !known.covered(v.lost)) {
		return nil, v.damage
	}
	return v, nil
}

// checkList checks that the list of segments is consistent, and agrees with the files, whose base indexes are given by
// ID. After a crash there may be more files, which were about to be deleted. Older releases wrote no checksum for the
// list.
//
// WORKAROUND(hashicorp/raft-wal): remove when raft-wal checks this. Version 0.4.1 creates missing segments and deletes
// those that the list lacks.
func checkList(list types.PersistentState, files map[uint64]uint64) error {
	for id, base := range files {
		if id >= list.NextSegmentID || len(list.Segments) == 0 {
			return fmt.Errorf("%s does not list segment %s", metadb.FileName, segment.FileName(types.SegmentInfo{ID: id, BaseIndex: base}))
		}
	}
	for i, s := range list.Segments {
		base, exists := files[s.ID]
		valid := s.BaseIndex > 0 && s.MinIndex >= s.BaseIndex && (!exists || base == s.BaseIndex)
		if i == len(list.Segments)-1 {
			valid = valid && s.SealTime.IsZero() && s.ID+1 == list.NextSegmentID
		} else {
			next := list.Segments[i+1]
			valid = valid && !s.SealTime.IsZero() && s.ID < next.ID && s.MaxIndex+1 == next.BaseIndex && next.MinIndex == next.BaseIndex
		}
		if !valid {
			return fmt.Errorf("%s has an invalid record for segment %s", metadb.FileName, segment.FileName(s))
		}
	}
	return nil
}
