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

// OpenLog opens the Raft log in dir. A background goroutine creates the next segment between writes, and calls
// noSegment with the reason if that fails.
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

// metadata reports failures to store the list of segments.
//
// WORKAROUND(hashicorp/raft-wal): remove it, and failed in [segmentFiles], when raft-wal returns why it has no next
// segment. Version 0.4.1 only logs the reason.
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

// checkLog checks that the metadata matches the segments.
//
// WORKAROUND(hashicorp/raft-wal): remove when raft-wal rejects an incomplete log. Version 0.4.1 creates missing
// segments and deletes those that the metadata does not list.
//
// checkLog works on a copy of the metadata, and also writes to it. The database is memory-mapped, so a corrupt file
// causes a panic or fault by the first write at the latest. Without this check, that would happen on one of Raft's
// goroutines.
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
		for range 4 { // the database reuses freed pages only after a few writes
			if err := meta.SetStable([]byte("check"), nil); err != nil {
				return err
			}
		}
		return meta.Close()
	})
}

// checkSegments compares the segments in the metadata with the existing ones, by ID. After a crash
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

// guard calls f and converts a panic or memory fault into an error. what names the file or entry that f reads.
func guard(what string, f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%s: %v", what, p)
		}
	}()
	return f()
}

// finishRotation completes a segment rotation that a crash or a full disk interrupted. raft-wal seals a segment by
// writing an index after its entries, and then records the seal and the next segment in its metadata.
//
// WORKAROUND(hashicorp/raft-wal): remove when raft-wal completes the rotation itself. Version 0.4.1 rejects all further
// entries if the newest segment has an index but is not sealed in the metadata.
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
	all.MinIndex = all.BaseIndex // the index also covers deleted entries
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

// writeIndex rewrites a segment's index in place. The existing one may be incomplete, or refer to incomplete entries.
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

// WORKAROUND(hashicorp/raft-wal): remove when raft-wal no longer imports capnslog. Version 0.4.1 does, through etcd,
// and capnslog takes over every application's standard logger. This restores the defaults, unless the application has
// already configured the logger.
func init() {
	if fmt.Sprintf("%T", log.Writer()) == "capnslog.packageWriter" {
		log.SetOutput(os.Stderr)
		log.SetFlags(log.LstdFlags)
	}
}
