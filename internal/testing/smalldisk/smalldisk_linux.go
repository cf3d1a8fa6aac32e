// Package smalldisk provides a small file system for tests of a full disk. Writes fail in the
// kernel with ENOSPC, whichever process makes them.
package smalldisk

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// Disk is a tmpfs with a limited size.
type Disk struct {
	Dir string // root directory, which every process of the same user can reach

	t testing.TB
}

// script mounts and unmounts file systems. It reads one command per line and replies to each with
// one line, which is empty on success. It exits when its standard input is closed, which happens
// however the test's process exits.
const script = `while read -r what size at; do
	case $what in
	mount) said=$(mount -t tmpfs -o "size=$size,mode=0700" none "$at" 2>&1) ;;
	*) said=$(umount -l "$at" 2>&1) ;;
	esac && echo || echo $said
done`

// holder is the process in whose mount namespace the disks are mounted. All disks share one
// holder, for two reasons. A process that is being started keeps all open files of the test's
// process until it executes its own program, so a removed disk would still use memory. And it
// takes some time to create a namespace.
type holder struct {
	pid int

	mu  sync.Mutex
	in  io.Writer
	out *bufio.Reader
}

var hold = sync.OnceValues(func() (*holder, error) {
	cmd := exec.Command("/bin/sh", "-c", script)
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	missing := "CAP_SYS_ADMIN, which root has unless its container takes it away"
	if os.Geteuid() != 0 {
		cmd.SysProcAttr.Cloneflags = syscall.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}}
		missing = "user namespaces for ordinary users (see user_namespaces(7)), or root"
	}
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("this test mounts a small file system, which needs %s: %w", missing, err)
	}
	return &holder{pid: cmd.Process.Pid, in: in, out: bufio.NewReader(out)}, nil
})

// do sends a command to the holder and waits for the result.
func (h *holder) do(what string, size int64, at string) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if _, err := fmt.Fprintln(h.in, what, size, at); err != nil {
		return err
	}
	reply, err := h.out.ReadString('\n')
	if reply = strings.TrimSpace(reply); err == nil && reply != "" {
		err = errors.New(reply)
	}
	return err
}

// New mounts a disk with the given size in bytes, which exists until the test ends.
//
// The disk is mounted in the mount namespace of another process, the holder, and is accessed
// through that process's root directory, so other processes do not see the mount, and it
// disappears with the holder, even if the test is killed. For an ordinary user the holder needs
// a user namespace. If the system does not allow that, the test fails and reports what is missing.
func New(t testing.TB, size int64) *Disk {
	t.Helper()
	at := t.TempDir()
	h, err := hold()
	if err != nil {
		t.Fatal(err)
	}
	if err := h.do("mount", size, at); err != nil {
		t.Fatalf("this test mounts a small file system, which needs mount(8) and the right to do so: %v", err)
	}
	t.Cleanup(func() {
		if err := h.do("umount", 0, at); err != nil {
			t.Errorf("unmount the small file system: %v", err)
		}
	})
	return &Disk{Dir: fmt.Sprintf("/proc/%d/root%s", h.pid, at), t: t}
}

// ballast returns the path of the file that fills the disk.
func (d *Disk) ballast() string { return filepath.Join(d.Dir, "ballast") }

// Fill writes to the ballast until at most the given number of bytes is free, rounded to pages.
func (d *Disk) Fill(leave int64) {
	d.t.Helper()
	f, err := os.OpenFile(d.ballast(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		d.t.Fatal(err)
	}
	defer f.Close()
	free := d.Free()
	if info, err := f.Stat(); err == nil && free > leave {
		// Reserving is faster than writing. If another process takes some of the space in the
		// meantime, this has no effect, and the loop writes everything.
		unix.Fallocate(int(f.Fd()), 0, info.Size(), free-leave)
		free = d.Free()
	}
	for page := make([]byte, 4096); free > leave; free = d.Free() {
		switch _, err := f.Write(page[:min(int64(len(page)), free-leave)]); {
		case errors.Is(err, unix.ENOSPC):
			return // the disk is full, although some bytes are reported as free
		case err != nil:
			d.t.Fatal(err)
		}
	}
}

// Free returns the number of free bytes.
func (d *Disk) Free() int64 {
	d.t.Helper()
	var s unix.Statfs_t
	if err := unix.Statfs(d.Dir, &s); err != nil {
		d.t.Fatal(err)
	}
	return int64(s.Bavail) * int64(s.Bsize)
}

// MakeRoom frees the space that Fill has taken. It truncates the file first, because a process
// that is being started may still have it open.
func (d *Disk) MakeRoom() {
	d.t.Helper()
	if err := os.Truncate(d.ballast(), 0); err != nil && !errors.Is(err, fs.ErrNotExist) {
		d.t.Fatal(err)
	}
	if err := os.Remove(d.ballast()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		d.t.Fatal(err)
	}
}

// Thin frees the space that a file has reserved but not used, as if the file system did not
// support reservations. Later writes to that part need free space.
func (d *Disk) Thin(file string) {
	d.t.Helper()
	f, err := os.OpenFile(file, os.O_RDWR, 0)
	if err != nil {
		d.t.Fatal(err)
	}
	defer f.Close()
	fd := int(f.Fd())
	for at, last := int64(0), false; !last; {
		hole, err := unix.Seek(fd, at, unix.SEEK_HOLE)
		if err != nil {
			d.t.Fatal(err)
		}
		at, err = unix.Seek(fd, hole, unix.SEEK_DATA)
		if last = errors.Is(err, unix.ENXIO); last {
			at, err = unix.Seek(fd, 0, unix.SEEK_END)
		}
		if err == nil && at > hole {
			err = unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, hole, at-hole)
		}
		if err != nil {
			d.t.Fatal(err)
		}
	}
}
