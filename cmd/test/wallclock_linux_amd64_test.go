package test

import (
	"bytes"
	"debug/elf"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// wallClock changes the wall clock that one process sees. No namespace does that, and the host's
// clock must not change. A process reads clocks through the vDSO, code that the kernel maps into
// it. With ptrace the test replaces this code with its own, which calls the kernel and adds some
// hours to the time of day. Timers and the monotonic clock do not change, as when a real clock is
// set.
type wallClock struct {
	t     *testing.T
	mem   string // path of the process's memory
	hours int64  // address of the byte with the hours
}

// clockCode replaces __vdso_clock_gettime(edi clock, rsi *timespec). The byte after it holds the
// offset in hours, because a single byte can be written atomically.
var clockCode = []byte{
	0xb8, 0xe4, 0, 0, 0, // mov $228, %eax: clock_gettime
	0x0f, 0x05, // syscall
	0x85, 0xff, // test %edi, %edi: CLOCK_REALTIME?
	0x75, 0x12, // jne to ret
	0x48, 0x0f, 0xbe, 0x0d, 11, 0, 0, 0, // movsbq hours(%rip), %rcx
	0x48, 0x69, 0xc9, 0x10, 0x0e, 0, 0, // imul $3600, %rcx
	0x48, 0x01, 0x0e, // add %rcx, (%rsi)
	0xc3, // ret
	0,    // hours
}

// startWithClock starts a node, and replaces its clock before its first instruction runs.
func startWithClock(t *testing.T, env []string, args ...string) (*clitest.Process, *wallClock) {
	t.Helper()
	runtime.LockOSThread() // ptrace works only from the thread that started the process
	defer runtime.UnlockOSThread()
	cmd := exec.Command(os.Args[0], args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Ptrace: true}
	p := clitest.StartCommand(t, cmd, env)
	pid := cmd.Process.Pid
	var status unix.WaitStatus
	if _, err := unix.Wait4(pid, &status, 0, nil); err != nil || !status.Stopped() {
		t.Fatalf("this test needs to trace its own child (ptrace): status %#x, %v", status, err)
	}
	c := &wallClock{t: t, mem: fmt.Sprintf("/proc/%d/mem", pid)}
	c.hours = c.install(pid)
	if err := unix.PtraceDetach(pid); err != nil {
		t.Fatal(err)
	}
	return p, c
}

// install replaces the function that reads the clock, and returns the address of the hours.
func (c *wallClock) install(pid int) int64 {
	c.t.Helper()
	base, end := c.vdso(pid)
	image := make([]byte, end-base)
	mem, err := os.Open(c.mem)
	if err != nil {
		c.t.Fatal(err)
	}
	defer mem.Close()
	if _, err := mem.ReadAt(image, base); err != nil {
		c.t.Fatalf("read the vDSO at %#x: %v", base, err)
	}
	vdso, err := elf.NewFile(bytes.NewReader(image))
	if err != nil {
		c.t.Fatal(err)
	}
	symbols, err := vdso.DynamicSymbols()
	if err != nil {
		c.t.Fatal(err)
	}
	for _, s := range symbols {
		if s.Name != "__vdso_clock_gettime" {
			continue
		}
		if s.Size < uint64(len(clockCode)) {
			c.t.Fatalf("this kernel's %s has %d bytes; the test needs %d", s.Name, s.Size, len(clockCode))
		}
		at := base + int64(s.Value)
		c.write(clockCode, at)
		return at + int64(len(clockCode)) - 1
	}
	c.t.Fatal("this kernel's vDSO has no __vdso_clock_gettime")
	panic("unreachable")
}

// vdso returns the addresses of the vDSO.
func (c *wallClock) vdso(pid int) (base, end int64) {
	c.t.Helper()
	maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", pid))
	if err != nil {
		c.t.Fatal(err)
	}
	for line := range strings.Lines(string(maps)) {
		if !strings.HasSuffix(line, "[vdso]\n") {
			continue
		}
		if _, err := fmt.Sscanf(line, "%x-%x", &base, &end); err != nil {
			c.t.Fatalf("%q: %v", line, err)
		}
		return base, end
	}
	c.t.Fatal("this kernel maps no vDSO")
	panic("unreachable")
}

func (c *wallClock) write(data []byte, at int64) {
	c.t.Helper()
	mem, err := os.OpenFile(c.mem, os.O_WRONLY, 0)
	if err != nil {
		c.t.Fatal(err)
	}
	defer mem.Close()
	if _, err := mem.WriteAt(data, at); err != nil {
		c.t.Fatal(err)
	}
}

// set changes the wall clock of the process to this many hours after the host's.
func (c *wallClock) set(hours int8) {
	c.t.Helper()
	c.write([]byte{byte(hours)}, c.hours)
}
