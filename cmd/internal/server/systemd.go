package server

import (
	"net"
	"os"
)

// notifySystemd tells systemd that the node has started, if it runs as a service with Type=notify. It
// sends one datagram to the socket in NOTIFY_SOCKET. It does not wait for a leader, because systemd may
// start the other nodes only after this one.
func notifySystemd() error {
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
