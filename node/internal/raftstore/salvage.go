package raftstore

import (
	"context"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/datadir"
)

// Salvage rebuilds the last consistent state from a corrupt directory: the newest intact snapshot, and the intact entries
// that follow it without a gap. It also returns the term of the last one. The state is empty if nothing is usable, and
// the only error is the cause of ctx.
func Salvage(ctx context.Context, dir *datadir.Dir) (_ *fsm.Backup, term uint64, err error) {
	r := salvageSnapshot(dir)
	for _, info := range salvageList(dir.Raft()) {
		r.replay(ctx, dir.Raft(), info)
	}
	return r.machine.Backup(), r.term, context.Cause(ctx)
}

// salvaged is a state, and the last entry that it includes.
type salvaged struct {
	machine     *fsm.FSM
	index, term uint64
}

// salvageSnapshot needs no metadata, because a snapshot's name has its position and its state has a checksum.
func salvageSnapshot(dir *datadir.Dir) *salvaged {
	names, _ := (&fileSnapshots{Dir: dir.Snapshots()}).names()
	for _, m := range newKnownSnapshots(nil, nil, names).all() {
		state, err := os.Open(filepath.Join(dir.Snapshots(), m.ID, StateFile))
		if err != nil {
			continue
		}
		machine := fsm.New(fsm.Options{})
		err = machine.Restore(state)
		state.Close() // read-only, so an error does not matter
		if err == nil {
			return &salvaged{machine, m.Index, m.Term}
		}
	}
	return &salvaged{machine: fsm.New(fsm.Options{})}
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

// replay applies the entries of a segment for as long as they continue the state.
func (s *salvaged) replay(ctx context.Context, dir string, info types.SegmentInfo) {
	found, _ := scanSegment(dir, info)
	info.MinIndex = info.BaseIndex // compacted entries can stand in for a corrupt snapshot
	entries, err := openSealed(walfs.New(), dir, info, found)
	if err != nil {
		return
	}
	defer entries.Close()
	for ctx.Err() == nil {
		content, err := entries.GetLog(s.index + 1)
		if err != nil {
			return
		}
		var l raft.Log
		err = new(wal.BinaryCodec).Decode(content.Bs, &l)
		content.Close()
		if err != nil || l.Term < s.term || NewerCommand([]any{s.machine.Apply(&l)}) != nil {
			return
		}
		s.index, s.term = l.Index, l.Term
	}
}
