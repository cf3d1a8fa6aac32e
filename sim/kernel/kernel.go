// Package kernel simulates hosts, processes, clocks, disks, and TCP with Linux's default timers. It
// knows nothing about Watchcast, and works only in a program that is built with overlay.Stdlib.
//
// In such a program, one goroutine runs at a time, until it blocks or yields. Neither this package
// nor its users need locks, but any call that blocks lets everything else run.
package kernel

import (
	"context"
	"errors"
	"net"
	"runtime"
	"runtime/metrics"
	"syscall"
	"time"
	_ "unsafe" // for go:linkname
)

// The overlay defines these variables. Without it they are nil, so ordinary builds and the linters
// still work.
var (
	//go:linkname newGroup runtime.simNewGroup
	newGroup func(owner any) any
	//go:linkname groupOwner runtime.simOwner
	groupOwner func() any
	//go:linkname openHook net.simOpen
	openHook func(ctx context.Context, local, remote net.Addr) (any, error)
	//go:linkname syncHook syscall.simSync
	syncHook func(fd int) error
	//go:linkname changeHook syscall.simChange
	changeHook func(fd int, at, length int64) (int64, error)
	//go:linkname readHook syscall.simRead
	readHook func() error
)

const maxOpenFiles = 4096

// system runs the kernel's timers, and is never frozen.
var system *Process

// Boot starts the simulation, with the caller in a process on the given host.
func Boot(h *Host) error {
	if newGroup == nil {
		return errors.New("this program needs the edited standard library; run it with make sim")
	}
	openHook, syncHook, changeHook, readHook = open, syncFile, changeFile, readFile
	system = h.Spawn()
	system.Enter()
	useHugePages()
	go collectGarbage()
	// A node derives its own limits from this one, so it must not depend on the host.
	return syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: maxOpenFiles, Max: maxOpenFiles})
}

// useHugePages saves the CPU time of most page faults. It marks a part of the address space, which
// the heap then reuses.
func useHugePages() {
	syscall.Madvise(make([]byte, 512<<20), syscall.MADV_HUGEPAGE)
	runtime.GC()
}

// collectGarbage replaces Go's own trigger, which would switch goroutines at any allocation. It
// relies on GOGC=off and GODEBUG=gcstoptheworld=2.
func collectGarbage() {
	heap := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}, {Name: "/gc/heap/live:bytes"}}
	for range time.Tick(time.Second) {
		metrics.Read(heap)
		if heap[0].Value.Uint64() > 2*heap[1].Value.Uint64()+64<<20 {
			runtime.GC()
		}
	}
}

// Escape moves the calling goroutine out of its process, and so away from that host's faults.
func Escape() { system.Enter() }

// later runs f after d, even if the caller is frozen or killed by then.
func later(d time.Duration, f func()) {
	defer Self().Enter()
	system.Enter()
	time.AfterFunc(d, f)
}
