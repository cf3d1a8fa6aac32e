package natslink

import (
	"context"
	"io"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
)

// logIn starts a handshake as nats.go does, with a server that sends at most its greeting. It
// returns how long that lasted.
func logIn(t *testing.T, l *Link, greets bool) time.Duration {
	t.Helper()
	near, far := net.Pipe()
	defer far.Close()
	conn, err := l.open("", func() (net.Conn, error) { return near, nil })
	if err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	conn.SetDeadline(began.Add(nats.DefaultTimeout))
	defer conn.SetDeadline(time.Time{})
	if greets {
		go io.WriteString(far, "INFO")
	}
	io.Copy(io.Discard, conn)
	return time.Since(began)
}

// TestLoginTimeout: only a server that has sent something gets more time, and only until a shutdown
// begins.
func TestLoginTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const shutdown = 5 * time.Second // into the third login
		ctx, cancel := context.WithTimeout(t.Context(), nats.DefaultTimeout+MaxLoginTimeout+shutdown)
		defer cancel()
		l := new(Link)
		if err := HurryAfter(ctx)(&nats.Options{CustomDialer: l}); err != nil {
			t.Fatal(err)
		}
		for _, step := range []struct {
			what   string
			greets bool
			want   time.Duration
		}{
			{"at a frozen server", false, nats.DefaultTimeout},
			{"at a busy server", true, MaxLoginTimeout},
			{"that a shutdown interrupts", true, shutdown},
			{"during a shutdown", true, nats.DefaultTimeout},
		} {
			if got := logIn(t, l, step.greets); got != step.want {
				t.Errorf("a login %s lasted %v; want %v", step.what, got, step.want)
			}
		}
	})
}

// TestSlowLoginIsLeftOnce: a server that freezes after its greeting is left, but if all logins are
// slow, the second one gets its full time. Neither delays leaving a server that freezes later.
func TestSlowLoginIsLeftOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := new(Link)
		go l.leaveSilent(t.Context(), DefaultLimit, slog.New(slog.DiscardHandler), func() bool { return true })
		for range 2 {
			if took := logIn(t, l, true); took > 4*time.Second {
				t.Errorf("the first login was left after %v; want at most 4s", took)
			}
			if took := logIn(t, l, true); took != MaxLoginTimeout {
				t.Errorf("the second login was left after %v; want %v", took, MaxLoginTimeout)
			}
			l.ponged.Store(true)
		}
		s := &server{link: l}
		s.accept()
		if n := s.replyAfter(time.Hour, 4*time.Second); n != 1 {
			t.Errorf("%d reconnects in 4 s of silence; want 1", n)
		}
	})
}
