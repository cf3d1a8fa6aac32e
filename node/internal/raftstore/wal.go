package raftstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"runtime/debug"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// OpenLog opens the Raft log in dir without the rest of its data directory. It is for tests. A background goroutine
// creates the next segment between writes, and calls noSegment with the reason if that fails.
func OpenLog(dir string, logger hclog.Logger, noSegment func(error)) (*wal.WAL, error) {
	files := &segmentFiles{VFS: walfs.New(), logger: logger, failed: noSegment}
	return openLog(newSegments(dir, files), &metadata{failed: noSegment}, wal.DefaultSegmentSize, evidence{})
}

// openLog verifies and opens a log whose segments have about size bytes.
func openLog(s *segments, meta types.MetaStore, size int, known evidence) (_ *wal.WAL, err error) {
	verified, err := verifyLog(s.dir, known)
	if err != nil {
		return nil, err
	}
	defer func() {
		if s.scans = nil; err != nil {
			err = errors.Join(err, meta.Close()) // otherwise the next start would wait for its lock
		}
	}()
	s.scans = verified.scans
	if err := mendList(s, meta, verified); err != nil {
		return nil, err
	}
	return wal.Open(s.dir, wal.WithMetaStore(meta), wal.WithSegmentFiler(s), wal.WithSegmentSize(size), wal.WithLogger(s.files.logger))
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

// mendList compacts the log past its corrupt entries, and starts a new segment if raft-wal cannot append to the newest.
// That is the case if it has corrupt entries, or if a crash or a full disk interrupted its rotation. raft-wal seals a
// segment by writing an index after its entries, and then records the seal and the next segment in its metadata.
//
// WORKAROUND(hashicorp/raft-wal): remove the second case when raft-wal completes the rotation itself. Version 0.4.1
// rejects all further entries if the newest segment has an index but is not sealed in the metadata.
func mendList(s *segments, meta types.MetaStore, v *verifiedLog) error {
	if len(v.Segments) == 0 {
		return nil
	}
	tail := &v.Segments[len(v.Segments)-1]
	found := v.scans[tail.ID]
	last := max(found.last(), v.lost)
	corrupt := found.lastLost(tail.BaseIndex, last) > 0
	switch {
	case v.lost > 0:
		s.files.logger.Error(coveredDamage, "error", v.damage)
	case corrupt:
		s.files.logger.Error(coveredDamage, "segment", segment.FileName(*tail))
	case !found.sealed:
		return nil
	}
	if corrupt || found.sealed {
		next := *tail
		next.ID, next.BaseIndex, next.MinIndex, next.CreateTime = v.NextSegmentID, last+1, last+1, time.Now()
		tail.MaxIndex, tail.IndexStart, tail.SealTime = last, uint64(found.end+frameBytes), time.Now()
		if last > v.lost {
			if err := writeIndex(s, *tail, found.offsets); err != nil {
				return fmt.Errorf("seal segment %s: %w", segment.FileName(*tail), err)
			}
		}
		v.NextSegmentID++
		v.Segments = append(v.Segments, next)
	}
	v.Segments = slices.DeleteFunc(v.Segments, func(info types.SegmentInfo) bool {
		return !info.SealTime.IsZero() && info.MaxIndex <= v.lost
	})
	v.Segments[0].MinIndex = max(v.Segments[0].MinIndex, v.lost+1)
	if _, err := meta.Load(s.dir); err != nil {
		return err
	}
	return meta.CommitState(v.PersistentState)
}

// writeIndex writes a segment's index. Only older releases read it, after a rollback.
func writeIndex(s *segments, info types.SegmentInfo, offsets []uint32) error {
	file, err := s.files.VFS.OpenWriter(s.dir, segment.FileName(info))
	if err != nil {
		return err
	}
	err = binary.Write(io.NewOffsetWriter(file, int64(info.IndexStart)), binary.LittleEndian, offsets)
	return errors.Join(err, file.Sync(), file.Close())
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
