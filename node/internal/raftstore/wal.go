package raftstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"runtime/debug"
	"time"

	"github.com/hashicorp/go-hclog"
	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// OpenLog opens the Raft log in dir. A goroutine of the log creates the next segment between writes.
// If that fails, it calls noSegment with the reason.
func OpenLog(dir string, logger hclog.Logger, noSegment func(error)) (*wal.WAL, error) {
	meta := &metadata{&metadb.BoltMetaDB{}, noSegment}
	log, err := openSegments(dir, &segmentFiles{VFS: walfs.New(), logger: logger, failed: noSegment}, meta, wal.DefaultSegmentSize)
	if err != nil {
		return nil, errors.Join(err, meta.Close()) // otherwise the next start would wait for its lock
	}
	return log, nil
}

// openSegments opens a log whose segments have about size bytes.
func openSegments(dir string, files *segmentFiles, meta types.MetaStore, size int) (*wal.WAL, error) {
	if err := checkLog(dir); err != nil {
		return nil, err
	}
	if err := finishRotation(dir, files, meta); err != nil {
		return nil, err
	}
	return wal.Open(dir, wal.WithMetaStore(meta), wal.WithSegmentFiler(newSegments(dir, files)),
		wal.WithSegmentSize(size), wal.WithLogger(files.logger))
}

// metadata reports errors when the list of segments is stored.
//
// WORKAROUND(hashicorp/raft-wal): remove, with failed in [segmentFiles], when raft-wal returns the
// reason why it has no next segment. Version 0.4.1 only logs it.
type metadata struct {
	types.MetaStore
	failed func(error)
}

// CommitState implements [types.MetaStore].
func (m *metadata) CommitState(s types.PersistentState) error {
	err := m.MetaStore.CommitState(s)
	if err != nil {
		m.failed(fmt.Errorf("store its list of segments: %w", err))
	}
	return err
}

// checkLog checks whether the metadata and the segments match.
//
// WORKAROUND(hashicorp/raft-wal): remove when raft-wal refuses a log that is incomplete. Version
// 0.4.1 creates missing segments, and deletes those that are not in the metadata.
//
// It reads a copy of the metadata, and also writes to the copy. The database maps its file into
// memory. If the file is damaged, it panics or faults, at the latest during the first write.
// Otherwise that would happen in a goroutine of Raft.
func checkLog(dir string) (err error) {
	segments, err := segment.NewFiler(dir, walfs.New()).List()
	if err != nil {
		return fmt.Errorf("list the segments by their names: %w", err)
	}
	data, err := os.ReadFile(filepath.Join(dir, metadb.FileName))
	switch {
	case errors.Is(err, fs.ErrNotExist) && len(segments) == 0:
		return nil // a new log
	case err != nil:
		return err
	case len(data) == 0:
		return fmt.Errorf("%s is empty", metadb.FileName)
	}
	tmp := filepath.Join(dir, "check")
	if err := errors.Join(os.RemoveAll(tmp), os.Mkdir(tmp, 0o750)); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(tmp)) }()
	if err := os.WriteFile(filepath.Join(tmp, metadb.FileName), data, 0o640); err != nil {
		return err
	}
	return guard(metadb.FileName, func() error {
		meta := &metadb.BoltMetaDB{}
		state, err := meta.Load(tmp)
		if err != nil {
			return err
		}
		used, err := meta.GetStable([]byte(CurrentTerm))
		if err != nil {
			return err
		}
		if err := checkSegments(state, segments, used != nil); err != nil {
			return err
		}
		for range 4 { // the database uses freed pages again only after some writes
			if err := meta.SetStable([]byte("check"), nil); err != nil {
				return err
			}
		}
		return meta.Close()
	})
}

// checkSegments compares the segments in the metadata with the existing ones, by id. After a crash
// there may be older segments that were about to be deleted, and the newest one may not exist yet.
// But if the log was used, at least one segment must exist: raft-wal deletes the replaced segments
// only after it has created the new one.
func checkSegments(state types.PersistentState, have map[uint64]uint64, used bool) error {
	for i, s := range state.Segments {
		newest := i == len(state.Segments)-1
		if _, ok := have[s.ID]; !ok && (!newest || used && len(have) == 0) {
			return fmt.Errorf("segment %s is missing", segment.FileName(s))
		}
	}
	for id := range have {
		if id >= state.NextSegmentID {
			return fmt.Errorf("segment %d is newer than %s", id, metadb.FileName)
		}
	}
	return nil
}

// guard calls f, and returns an error if f panics or accesses memory that cannot be read. what is
// the file or entry that f reads.
func guard(what string, f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%s: %v", what, p)
		}
	}()
	return f()
}

// finishRotation completes the change to the next segment if a crash or a full disk has interrupted
// it. raft-wal seals a segment by writing an index after its entries. Then it stores in its
// metadata that this segment is sealed, and which one is next.
//
// WORKAROUND(hashicorp/raft-wal): remove when raft-wal completes the change itself. Version 0.4.1
// refuses every further entry if the newest segment has an index, but is not sealed in the
// metadata.
func finishRotation(dir string, files *segmentFiles, meta types.MetaStore) error {
	state, err := meta.Load(dir)
	if err != nil || len(state.Segments) == 0 {
		return err
	}
	tail := &state.Segments[len(state.Segments)-1]
	if !tail.SealTime.IsZero() {
		return nil
	}
	next := *tail
	all := *tail
	all.MinIndex = all.BaseIndex // the index also has the deleted entries
	recovered, err := newSegments(dir, files).RecoverTail(all)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // the crash came before the segment was created; raft-wal creates it
	}
	if err != nil {
		return err
	}
	defer recovered.Close()
	sealed, at, err := recovered.Sealed()
	if err != nil || !sealed {
		return err
	}
	if last := recovered.LastIndex(); last > 0 {
		if err := writeIndex(recovered.(*tailSegment), all.BaseIndex, int64(at)); err != nil {
			return fmt.Errorf("seal segment %s: %w", segment.FileName(all), err)
		}
		tail.MaxIndex, tail.IndexStart, tail.SealTime = last, at, time.Now()
		next.BaseIndex = last + 1
	} else { // no entry is complete; raft-wal deletes the segment
		state.Segments = state.Segments[:len(state.Segments)-1]
	}
	next.ID, next.MinIndex, next.CreateTime = state.NextSegmentID, next.BaseIndex, time.Now()
	state.NextSegmentID++
	state.Segments = append(state.Segments, next)
	return meta.CommitState(state)
}

// writeIndex writes the index of a segment again at the same offset. The existing index may be
// incomplete, or have entries that are incomplete.
func writeIndex(s *tailSegment, first uint64, at int64) error {
	var index []byte
	for i := first; i <= s.LastIndex(); i++ {
		offset, err := s.OffsetForFrame(i)
		if err != nil {
			return err
		}
		if int64(offset) >= at {
			return fmt.Errorf("%w: entry %d starts after the index", types.ErrCorrupt, i)
		}
		index = binary.LittleEndian.AppendUint32(index, offset)
	}
	file := s.entries.file.(types.WritableFile)
	_, err := file.WriteAt(index, at)
	return errors.Join(err, file.Sync())
}

// WORKAROUND(hashicorp/raft-wal): remove when raft-wal does not import capnslog any more. Version 0.4.1 does, by way of
// etcd, and that package takes over the standard logger of every program. Here the logger gets its defaults back, unless
// the program has set it already.
func init() {
	if fmt.Sprintf("%T", log.Writer()) == "capnslog.packageWriter" {
		log.SetOutput(os.Stderr)
		log.SetFlags(log.LstdFlags)
	}
}
