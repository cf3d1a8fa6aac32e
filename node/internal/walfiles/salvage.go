package walfiles

import (
	"iter"
	"maps"
	"math"
	"slices"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// IntactEntries returns the entries after an index that can still be read from a corrupt log, in order but with gaps.
// It includes compacted entries, which can stand in for a corrupt snapshot.
func IntactEntries(dir string, after uint64) iter.Seq[*raft.Log] {
	return func(yield func(*raft.Log) bool) {
		for _, info := range salvageList(dir) {
			found, _ := scanSegment(dir, info)
			info.MinIndex = info.BaseIndex
			entries, err := openSealed(walfs.New(), dir, info, found)
			if err != nil {
				continue
			}
			defer entries.Close()
			for index := max(after+1, found.base); index <= found.last(); index++ {
				content, err := entries.GetLog(index)
				if err != nil {
					continue
				}
				var l raft.Log
				err = new(wal.BinaryCodec).Decode(content.Bs, &l)
				if content.Close(); err == nil && !yield(&l) {
					return
				}
			}
		}
	}
}

// salvageList returns the segments in order, each with the index up to which no later leader replaced its entries. Without
// valid metadata the file names suffice, because replacing entries always starts a new segment.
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
