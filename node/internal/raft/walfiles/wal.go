// Package walfiles verifies, opens and reads the files of a Raft log. It reports damage; package
// raftstore decides what that means. It depends on the file formats and internals of raft-wal
// v0.4.1 and bbolt v1.5.0, so review it before you update either.
package walfiles

import (
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"runtime/debug"
	"slices"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/types"

	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// Log is a [*wal.WAL] that verifies every read. It is an interface because Go recompiles a generic
// type's methods for every package that can reach the type through struct fields.
type Log interface {
	raft.LogStore
	raft.StableStore
	raft.MonotonicLogStore
	io.Closer
	Mark() datadir.LogMark // what is on disk now, also after Close
}

type openLog struct {
	*wal.WAL
	segments *segments
	meta     *metadata
}

// Close implements [io.Closer]. It returns once the space of deleted segments is free.
func (l openLog) Close() error {
	defer l.segments.reclaimer.Wait()
	return l.WAL.Close()
}

func (l openLog) Mark() datadir.LogMark {
	tail := l.segments.newest.Load()
	return datadir.LogMark{Transaction: l.meta.synced.Load(), Segment: tail.info.ID, Last: tail.LastIndex()}
}

// Open drops the entries up to v.Lost, and opens the log with segments of about size bytes. A
// background goroutine creates the next segment between writes, and calls noSegment with the reason
// if that fails.
func (v *Verified) Open(files types.VFS, size int, logger hclog.Logger, noSegment func(error)) (Log, error) {
	s, meta := newSegments(v.dir, &segmentFiles{VFS: files, logger: logger, failed: noSegment}), &metadata{failed: noSegment}
	log, err := v.open(s, meta, size)
	if _, ok := errors.AsType[syscall.Errno](err); ok && !errors.Is(err, datadir.ErrUnsynced) { // the files have just been read
		err = datadir.Unsynced(err)
	}
	return openLog{log, s, meta}, err
}

func (v *Verified) open(s *segments, meta types.MetaStore, size int) (log *wal.WAL, err error) {
	s.scans = v.scans
	if err = v.mendList(s, meta); err == nil {
		log, err = wal.Open(s.dir, wal.WithMetaStore(meta), wal.WithSegmentFiler(s), wal.WithSegmentSize(size), wal.WithLogger(s.files.logger))
	}
	if s.scans = nil; err != nil {
		return nil, errors.Join(err, meta.Close()) // otherwise the next start would wait for its lock
	}
	return log, nil
}

// Guard calls f and converts a panic or memory fault into an error. what names the file or entry
// that f reads.
func Guard(what string, f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%s: %v", what, p)
		}
	}()
	return f()
}

// mendList compacts the log past its corrupt entries, and starts a new segment if raft-wal cannot
// append to the newest. That is the case if it has corrupt entries, or if a crash or a full disk
// interrupted its rotation. raft-wal seals a segment by writing an index after its entries, and
// then records the seal and the next segment in its metadata.
//
// WORKAROUND(hashicorp/raft-wal): remove the second case when raft-wal completes the rotation
// itself. Version 0.4.1 rejects all further entries if the newest segment has an index but is not
// sealed in the metadata.
func (v *Verified) mendList(s *segments, meta types.MetaStore) error {
	if len(v.list.Segments) == 0 {
		return nil
	}
	tail := &v.list.Segments[len(v.list.Segments)-1]
	found := v.scans[tail.ID]
	last := max(found.last(), v.Lost)
	corrupt := found.lastLost(tail.BaseIndex, last) > 0
	if v.Lost == 0 && !corrupt && !found.sealed {
		return nil
	}
	if corrupt || found.sealed {
		next := *tail
		next.ID, next.BaseIndex, next.MinIndex, next.CreateTime = v.list.NextSegmentID, last+1, last+1, time.Now()
		tail.MaxIndex, tail.IndexStart, tail.SealTime = last, uint64(found.end+frameBytes), time.Now()
		v.list.NextSegmentID++
		v.list.Segments = append(v.list.Segments, next)
	}
	v.list.Segments = slices.DeleteFunc(v.list.Segments, func(info types.SegmentInfo) bool {
		return !info.SealTime.IsZero() && info.MaxIndex <= v.Lost
	})
	v.list.Segments[0].MinIndex = max(v.list.Segments[0].MinIndex, v.Lost+1)
	if _, err := meta.Load(s.dir); err != nil {
		return err
	}
	return meta.CommitState(v.list)
}

// WORKAROUND(hashicorp/raft-wal): remove when raft-wal no longer imports capnslog. Version 0.4.1
// does, through etcd, and capnslog takes over every application's standard logger. This restores
// the defaults, unless the application has already configured the logger.
func init() {
	if fmt.Sprintf("%T", log.Writer()) == "capnslog.packageWriter" {
		log.SetOutput(os.Stderr)
		log.SetFlags(log.LstdFlags)
	}
}
