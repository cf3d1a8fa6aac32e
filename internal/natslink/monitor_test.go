package natslink

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// fakeSocket records whether it was closed.
type fakeSocket struct {
	net.Conn
	closed chan struct{}
}

func (s fakeSocket) RemoteAddr() net.Addr { return &net.TCPAddr{} }

func (s fakeSocket) Close() error {
	select {
	case <-s.closed:
		return net.ErrClosed
	default:
		close(s.closed)
		return nil
	}
}

// server stands for the servers of a monitored connection, which reconnects immediately.
type server struct {
	link   *Link
	closed chan struct{}
}

func monitored(t *testing.T, hasOthers bool) *server {
	s := &server{link: new(Link)}
	s.accept()
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	go s.link.leaveSilent(ctx, DefaultLimit, func() bool { return hasOthers }, slog.New(slog.DiscardHandler))
	return s
}

func (s *server) accept() {
	s.closed = make(chan struct{})
	s.link.socket.Store(&socket{Conn: fakeSocket{closed: s.closed}})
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

// TestOverloadCausesNoReconnectLoop: servers that are all slow cost one reconnect. Once they have kept up again, a silent
// one is left as quickly as before.
func TestOverloadCausesNoReconnectLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := monitored(t, true)
		if n := s.replyAfter(4*time.Second, time.Hour); n != 1 {
			t.Errorf("%d reconnects in an hour of slow replies; want 1", n)
		}
		if n := s.replyAfter(pingPeriod, 2*calm); n != 0 {
			t.Errorf("%d reconnects with prompt replies; want none", n)
		}
		if n := s.replyAfter(time.Hour, 3*time.Second); n != 1 {
			t.Errorf("%d reconnects in 3 s of silence; want 1", n)
		}
	})
}

// TestTheOnlyServerIsNotLeft: a reconnect would gain nothing, but the silence is reported.
func TestTheOnlyServerIsNotLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := monitored(t, false)
		if n := s.replyAfter(time.Hour, time.Minute); n != 0 || s.link.Silence() < time.Minute-time.Second {
			t.Errorf("%d reconnects and %v of silence; want none and a minute", n, s.link.Silence())
		}
	})
}

// TestReconnectDoesNotEndTheSilence: a leader whose servers are all silent must find itself unfit in time.
func TestReconnectDoesNotEndTheSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := monitored(t, true)
		if n := s.replyAfter(time.Hour, 4*time.Second); n != 1 || s.link.Silence() < 3*time.Second {
			t.Errorf("%d reconnects and %v of silence; want one, and at least 3s", n, s.link.Silence())
		}
	})
}
