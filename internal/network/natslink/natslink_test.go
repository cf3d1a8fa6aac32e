package natslink

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/network/resolver"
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

// TestHoldEndsWithItsConnection: a publisher that was idle during a reconnect cannot publish on the
// new connection.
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

// TestSilentServerIsSkippedOnce: the reconnect does not wait for the server that was just left for
// its silence. That server is tried again afterwards, and no other reconnect is delayed.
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

// TestNodeLeavesMovedName: both connections of a node follow a late answer, although they share a
// resolver.
func TestNodeLeavesMovedName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		names := resolver.New(slog.New(slog.DiscardHandler))
		defer names.Close()
		moves := time.Now().Add(time.Minute)
		names.Query = func(context.Context, string, bool) ([]string, error) {
			if time.Sleep(time.Second); time.Now().Before(moves) {
				return []string{"10.0.0.1"}, nil
			}
			return []string{"10.0.0.2"}, nil
		}
		links := []*Link{{dialer: fakeDialer{}}, {dialer: fakeDialer{}}}
		for _, l := range links {
			if err := Resolve(names)(&nats.Options{CustomDialer: l}); err != nil {
				t.Fatal(err)
			}
		}
		for _, want := range []struct {
			address string
			open    bool
		}{{"10.0.0.1:4222", true}, {"10.0.0.1:4222", false}, {"10.0.0.2:4222", true}} {
			sockets := []*socket{mustDial(t, links[0], "nats.test:4222"), mustDial(t, links[1], "nats.test:4222")}
			time.Sleep(time.Minute)
			for _, s := range sockets {
				if open := s.open.Err() == nil; s.address != want.address || open != want.open {
					t.Errorf("the connection to %s has open = %v; want %+v", s.address, open, want)
				}
			}
		}
	})
}
