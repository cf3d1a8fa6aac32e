package natslink

import (
	"net"
	"testing"
)

// fakeDialer connects to any address.
type fakeDialer struct{}

func (fakeDialer) Dial(string, string) (net.Conn, error) {
	return fakeSocket{closed: make(chan struct{})}, nil
}

func mustDial(t *testing.T, l *Link, address string) *socket {
	t.Helper()
	conn, err := l.Dial("tcp", address)
	if err != nil {
		t.Fatalf("Dial(%s): %v", address, err)
	}
	return conn.(*socket)
}

// TestHoldEndsWithItsConnection: a publisher that was idle during a reconnect cannot publish on the new connection.
func TestHoldEndsWithItsConnection(t *testing.T) {
	l := &Link{dialer: fakeDialer{}}
	mustDial(t, l, "a:4222")
	old := l.Epoch()
	mustDial(t, l, "b:4222")
	if l.Hold(old, func() { t.Error("the previous connection's publisher ran on the new one") }) {
		t.Error("Hold returned true for the previous epoch; want false")
	}
	if !l.Hold(l.Epoch(), func() {}) {
		t.Error("Hold returned false for the current epoch; want true")
	}
}

// TestSilentServerIsSkippedOnce: the reconnect does not wait for the server that was just left for its silence. That server
// is tried again afterwards, and no other reconnect is delayed.
func TestSilentServerIsSkippedOnce(t *testing.T) {
	l := &Link{dialer: fakeDialer{}}
	mustDial(t, l, "a:4222").Close()
	mustDial(t, l, "a:4222").abort()
	mustDial(t, l, "b:4222").abort()
	if _, err := l.Dial("tcp", "b:4222"); err == nil {
		t.Error("Dial connected to the silent server again; want an error")
	}
	mustDial(t, l, "b:4222")
}
