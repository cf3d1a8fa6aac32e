package main

import (
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// openTUN creates a TUN device, in a new network namespace if separate is set, and returns the path
// of its namespace.
func openTUN(name string, separate bool) (device *os.File, namespace string, err error) {
	open := func() error {
		if separate {
			if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
				return err
			}
		}
		request, err := unix.NewIfreq(name)
		if err != nil {
			return err
		}
		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
		if err != nil {
			return err
		}
		request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
		device, namespace = os.NewFile(uintptr(fd), name), fmt.Sprintf("/proc/%d/task/%d/ns/net", os.Getpid(), unix.Gettid())
		return err
	}
	opened := make(chan error)
	go func() {
		runtime.LockOSThread()
		opened <- open()
		select {} // the path is valid while this thread exists
	}()
	if err := <-opened; err != nil {
		return nil, "", fmt.Errorf("create a TUN device: %w", err)
	}
	return device, namespace, nil
}
