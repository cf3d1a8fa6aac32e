package raftwatch

import (
	"fmt"
	"iter"
	"os"
	"runtime/debug"
	"syscall"
	"testing"
)

// TestSnapshotDoesNotReadLargeValues: all but the first and last page of each value is unreadable
// memory.
func TestSnapshotDoesNotReadLargeValues(t *testing.T) {
	t.Parallel()
	value, err := syscall.Mmap(-1, 0, 2*snapshotBudget, syscall.PROT_READ, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Munmap(value)
	m, _ := newMachine(t, func(o *Options) {
		o.State = func() iter.Seq2[string, []byte] {
			return func(yield func(string, []byte) bool) {
				for i := 0; i < 3 && yield(fmt.Sprint("k", i), value); i++ {
				}
			}
		}
	})
	page := os.Getpagesize()
	if err := syscall.Mprotect(value[page:len(value)-page], syscall.PROT_NONE); err != nil {
		t.Fatal(err)
	}
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if fault := recover(); fault != nil {
			t.Errorf("Snapshot read the middle of a large value: %v", fault)
		}
	}()
	if _, err := m.FSM().Snapshot(); err != nil {
		t.Fatal(err)
	}
}
