package uplink

import (
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// TestPeersResendSooner checks the one option of tcpsock.ResendAfter that every kernel has.
func TestPeersResendSooner(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	peer, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer peer.Close()
	New(Options{Raft: only(), Routes: only(peer)}).check(time.Now())
	file, err := peer.(*net.TCPConn).File()
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if on, err := unix.GetsockoptInt(int(file.Fd()), unix.IPPROTO_TCP, unix.TCP_THIN_LINEAR_TIMEOUTS); on != 1 {
		t.Errorf("the connection to a peer still backs off after each loss: %v", err)
	}
}
