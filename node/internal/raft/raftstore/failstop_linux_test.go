package raftstore

import (
	"errors"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	walfs "github.com/hashicorp/raft-wal/fs"

	"github.com/watchcast/watchcast/internal/testing/smalldisk"
)

// TestNoRoomForNextSegment: a segment is full and the disk has no room for the next one. The log
// reports the cause once and rejects all further entries. Once space is freed, it contains every
// stored entry and accepts more.
func TestNoRoomForNextSegment(t *testing.T) {
	t.Parallel()
	const segment, size = 64 << 10, 1000
	disk := smalldisk.New(t, 1<<20)
	var reasons []error
	open := func() (*failStop, func()) {
		t.Helper()
		store := &failStop{fail: func(err error) { reasons = append(reasons, err) }}
		log, err := openSegments(disk.Dir, walfs.New(), segment, store.noteSegmentFailure)
		if err != nil {
			t.Fatal(err)
		}
		store.Log = log
		return store, func() {
			if err := log.Close(); err != nil {
				t.Error(err)
			}
		}
	}

	store, stop := open()
	disk.Fill(segment / 2)
	stored := uint64(0)
	for len(reasons) == 0 && stored < 2*segment/size {
		if store.StoreLog(entry(stored+1, size)) == nil {
			stored++
		}
	}
	if err := store.StoreLog(entry(stored+1, size)); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("storing an entry after the first failure = %v, want ENOSPC", err)
	}
	if len(reasons) != 1 || !errors.Is(reasons[0], syscall.ENOSPC) || !strings.Contains(reasons[0].Error(), "append to the Raft log: create its next segment") {
		t.Errorf("%d entries are stored, and the log reports %v; want one reason", stored, reasons)
	}
	stop()

	disk.MakeRoom()
	store, stop = open()
	defer stop()
	if last, err := store.LastIndex(); err != nil || last != stored || stored < segment/size/2 {
		t.Errorf("the last entry is %d, %v; want %d", last, err, stored)
	}
	for i := uint64(1); i <= stored; i++ {
		var got raft.Log
		if err := store.GetLog(i, &got); err != nil || string(got.Data) != string(entry(i, size).Data) {
			t.Fatalf("entry %d has %d bytes, %v", i, len(got.Data), err)
		}
	}
	if err := store.StoreLog(entry(stored+1, size)); err != nil {
		t.Error(err)
	}
}
