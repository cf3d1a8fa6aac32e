package server

import (
	"context"
	"fmt"
	"io"
	"os"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestNodeCommandRaisesTimerSlack is not parallel, because the slack belongs to the whole process.
// The command runs in-process, because reading the slack of any other thread requires CAP_SYS_NICE.
func TestNodeCommandRaisesTimerSlack(t *testing.T) {
	stopped, cancel := context.WithCancel(t.Context())
	cancel()
	for before, want := range map[time.Duration]time.Duration{kernelTimerSlack: time.Millisecond, time.Microsecond: time.Microsecond} {
		_, _, errno := syscall.AllThreadsSyscall(syscall.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(before), 0)
		if errno == syscall.ENOTSUP { // cgo, as with the race detector: the node must start with its slack unchanged
			want = threadTimerSlack(t)
		}
		if code := Watchcast(stopped, clitest.NodeArgs(t.TempDir()), io.Discard, io.Discard); code != cli.OK {
			t.Fatalf("exit code %d, want 0", code)
		}
		const threads = 32
		var locked, done sync.WaitGroup
		locked.Add(threads)
		for range threads {
			done.Go(func() {
				runtime.LockOSThread()
				defer runtime.UnlockOSThread()
				locked.Done()
				locked.Wait() // every goroutine now has its own thread
				if got := threadTimerSlack(t); got != want {
					t.Errorf("started with a timer slack of %v: a thread's slack is %v, want %v", before, got, want)
				}
			})
		}
		done.Wait()
	}
}

func threadTimerSlack(t *testing.T) time.Duration {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	ns, err := os.ReadFile(fmt.Sprintf("/proc/%d/timerslack_ns", unix.Gettid()))
	if err != nil {
		t.Error(err)
	}
	slack, _ := time.ParseDuration(strings.TrimSpace(string(ns)) + "ns")
	return slack
}
