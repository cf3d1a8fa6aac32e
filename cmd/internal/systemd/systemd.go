// Package systemd reports readiness to systemd, for services with Type=notify.
package systemd

import (
	"cmp"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
)

// NotifyReady sends one datagram to the socket in NOTIFY_SOCKET, if that is set.
func NotifyReady() error {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return nil
	}
	conn, err := net.Dial("unixgram", socket)
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = conn.Write([]byte("READY=1"))
	return err
}

// IsHelper reports whether another process is known to be the unit's main process, whose readiness
// this one must not report.
func IsHelper() bool {
	if pid := cmp.Or(os.Getenv("MAINPID"), os.Getenv("SYSTEMD_EXEC_PID")); pid != "" {
		return pid != strconv.Itoa(os.Getpid())
	}
	// Neither is set in a container, or by systemd before version 248. There a helper has inherited
	// its parent's socket.
	parent, _ := os.ReadFile("/proc/" + strconv.Itoa(os.Getppid()) + "/environ")
	return slices.Contains(strings.Split(string(parent), "\x00"), "NOTIFY_SOCKET="+os.Getenv("NOTIFY_SOCKET"))
}
