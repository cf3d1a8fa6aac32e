package walfiles

import (
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// Verified is what [Verify] found.
type Verified struct {
	Mark   datadir.LogMark // zero if it belongs to another log
	Lost   uint64          // the last entry of the log that is corrupt or missing; 0 if there is none
	Damage error           // where that entry is, or else a compacted one; nil if none was found

	dir   string
	list  types.PersistentState
	scans map[uint64]*scan // by segment ID
}

// Verify reads the whole log in dir, and changes nothing that is stored. It fails if it cannot tell
// which entries are lost.
//
// A corrupt batch at the end of the log is a torn write, unless the mark shows that it was synced.
func Verify(dir string, mark datadir.LogMark) (*Verified, error) {
	files, err := segment.NewFiler(dir, walfs.New()).List()
	if err != nil {
		return nil, fmt.Errorf("list the segments by their names: %w", err)
	}
	meta, err := readMetadata(dir)
	if mark.Orphaned && (err != nil || !meta.sawElection) { // it applies if only the identity was lost, not if the log is also new
		mark = datadir.LogMark{}
	}
	switch {
	case errors.Is(err, fs.ErrNotExist) && len(files) == 0 && mark.Last == 0:
		return &Verified{Mark: mark, dir: dir}, nil // a new log
	case err != nil:
		return nil, err
	case meta.transaction < mark.Transaction: // the database silently falls back to its previous state
		return nil, fmt.Errorf("%s has lost its latest changes", metadb.FileName)
	}
	if err := checkList(meta.PersistentState, files); err != nil {
		return nil, err
	}
	v := &Verified{Mark: mark, dir: dir, list: meta.PersistentState, scans: make(map[uint64]*scan)}
	for _, info := range meta.Segments {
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
			if info.ID == mark.Segment {
				last = max(last, mark.Last)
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
		// After a crash, the newest segment may not exist yet. But raft-wal deletes the replaced
		// ones only after it has created the new one, so a log that was used has at least one.
		if len(files) == 0 && meta.hasTerm && (mark.Last == 0 || mark.Segment != info.ID) {
			return nil, damage
		}
		if lost > 0 {
			v.Lost, v.Damage = lost, damage
		} else if isTail && v.Lost == 0 && found.lastLost(info.BaseIndex, last) > 0 {
			v.Damage = fmt.Errorf("segment %s is corrupt before entry %d", name, info.MinIndex)
		}
	}
	return v, nil
}

// checkList checks that the list of segments is consistent, and agrees with the files, whose base
// indexes are given by ID. After a crash there may be more files, which were about to be deleted.
// Older releases wrote no checksum for the list.
//
// WORKAROUND(hashicorp/raft-wal): remove when raft-wal checks this. Version 0.4.1 creates missing
// segments and deletes those that the list lacks.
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

// IntactEntries returns the entries after an index that can still be read from a corrupt log, in
// order but with gaps. It includes compacted entries, which can stand in for a corrupt snapshot.
func IntactEntries(dir string, after uint64) iter.Seq[*raft.Log] {
	return func(yield func(*raft.Log) bool) {
		for _, info := range salvageList(dir) {
			found, _ := scanSegment(dir, info)
			file, err := os.Open(filepath.Join(dir, segment.FileName(info)))
			if err != nil {
				continue
			}
			defer file.Close()
			info.MinIndex = max(after+1, info.BaseIndex)
			entries := &sealedSegment{file, info, found, pieceReader{file: file}}
			for index := info.MinIndex; index <= found.last(); index++ {
				if content, err := entries.GetLog(index); err == nil {
					var l raft.Log
					err = new(wal.BinaryCodec).Decode(content.Bs, &l)
					if content.Close(); err == nil && !yield(&l) {
						return
					}
				}
			}
		}
	}
}

// salvageList returns the segments in order, each with the index up to which no later leader
// replaced its entries. Without valid metadata the file names suffice, because replacing entries
// always starts a new segment.
func salvageList(dir string) []types.SegmentInfo {
	files, _ := segment.NewFiler(dir, walfs.New()).List()
	meta, err := readMetadata(dir)
	list := meta.Segments
	if err != nil || checkList(meta.PersistentState, files) != nil {
		list = nil
		for _, id := range slices.Sorted(maps.Keys(files)) {
			list = append(list, types.SegmentInfo{ID: id, BaseIndex: files[id]})
		}
	}
	limit := uint64(math.MaxUint64)
	for i, info := range slices.Backward(list) {
		list[i].MaxIndex, limit = limit, min(limit, info.BaseIndex-1)
	}
	return list
}
