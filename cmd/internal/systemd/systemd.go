// Package systemd reports readiness to systemd, for services with Type=notify.
package systemd

import (
	"net"
	"os"
	"strconv"
)

// Ready sends one datagram to the socket in NOTIFY_SOCKET, if that is set.
func Ready() error {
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

// IsHelper reports whether another process is known to be the unit's main process, whose readiness this one must not report.
// Before version 248, systemd sets only MAINPID, and only for commands such as ExecStartPost.
func IsHelper() bool {
	isOther := func(pid string) bool { return pid != "" && pid != strconv.Itoa(os.Getpid()) }
	return isOther(os.Getenv("SYSTEMD_EXEC_PID")) || isOther(os.Getenv("MAINPID"))
}
