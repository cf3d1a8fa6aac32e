package natslink

import (
	"context"
	"log/slog"
	"net"
	"net/url"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// fakeSocket records whether it was closed.
type fakeSocket struct {
	net.Conn
	closed chan struct{}
}

func (s fakeSocket) RemoteAddr() net.Addr { return &net.TCPAddr{} }

func (s fakeSocket) Close() error {
	close(s.closed)
	return nil
}

// server stands for the servers of a monitored connection, which reconnects immediately.
type server struct {
	link   *Link
	closed chan struct{}
}

func monitored(t *testing.T, anotherResponds bool) *server {
	s := &server{link: new(Link)}
	s.accept()
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	go s.link.leaveSilent(ctx, DefaultLimit, slog.New(slog.DiscardHandler), func() bool { return anotherResponds })
	return s
}

func (s *server) accept() {
	s.closed = make(chan struct{})
	s.link.socket.Store(newSocket(fakeSocket{closed: s.closed}, ""))
}

// replyAfter replies after each delay, for the given time, and returns the number of reconnects.
func (s *server) replyAfter(delay, duration time.Duration) (reconnects int) {
	for end := time.After(duration); ; {
		select {
		case <-time.After(delay):
			s.link.socket.Load().heard.Store(true)
		case <-s.closed:
			reconnects++
			s.accept()
		case <-end:
			return reconnects
		}
	}
}

// TestOverloadCausesNoReconnectLoop: servers that are all slow cost one reconnect. Once they have
// kept up again, a silent one is left as quickly as before.
func TestOverloadCausesNoReconnectLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := monitored(t, true)
		if n := s.replyAfter(5*time.Second, time.Hour); n != 1 {
			t.Errorf("%d reconnects in an hour of slow replies; want 1", n)
		}
		if n := s.replyAfter(pingPeriod, 2*calm); n != 0 {
			t.Errorf("%d reconnects with prompt replies; want none", n)
		}
		if n := s.replyAfter(time.Hour, 4*time.Second); n != 1 {
			t.Errorf("%d reconnects in 4 s of silence; want 1", n)
		}
	})
}

// TestServerIsNotLeftUnlessAnotherResponds: a reconnect would gain nothing, but the silence is
// reported.
func TestServerIsNotLeftUnlessAnotherResponds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := monitored(t, false)
		if n := s.replyAfter(time.Hour, time.Minute); n != 0 || s.link.Silence() < time.Minute-time.Second {
			t.Errorf("%d reconnects and %v of silence; want none and a minute", n, s.link.Silence())
		}
	})
}

// TestReconnectDoesNotEndTheSilence: a leader whose servers are all silent must find itself unfit
// in time.
func TestReconnectDoesNotEndTheSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := monitored(t, true)
		if n := s.replyAfter(time.Hour, 4*time.Second); n != 1 || s.link.Silence() < 3*time.Second {
			t.Errorf("%d reconnects and %v of silence; want one, and at least 3s", n, s.link.Silence())
		}
	})
}

// TestResponds: the kernel accepts connections for a paused server, so only its greeting counts.
func TestResponds(t *testing.T) {
	t.Parallel()
	paused, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer paused.Close()
	l := &Link{dialer: new(net.Dialer)}
	responds := func(address string) bool { return l.responds(&url.URL{Scheme: "nats", Host: address}, false) }
	for name, address := range map[string]string{"paused": paused.Addr().String(), "stopped": freeport.Address(t)} {
		if responds(address) {
			t.Errorf("a %s server counts as responding", name)
		}
	}
	running, _ := natstest.StartBroker(t)
	wait.Eventually(t, "a running server counts as responding", func() bool { return responds(running.Addr().String()) })
}
