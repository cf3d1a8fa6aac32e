package client

import (
	"context"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/fanout"
)

// stuckWriter is a pipe that nobody reads: writes block until it is released.
type stuckWriter struct {
	once              sync.Once
	entered, released chan struct{}
}

func (w *stuckWriter) Write(p []byte) (int, error) {
	w.once.Do(func() { close(w.entered) })
	<-w.released
	return len(p), nil
}

// startStopped starts a subscriber. stop ends it and returns its exit code.
func startStopped(t *testing.T, stdout io.Writer, stderr *syncBuffer, args ...string) (stop func() int) {
	ctx, cancel := context.WithCancel(t.Context())
	s := &subscriber{t: t, stderr: stderr, code: make(chan int, 1)}
	go func() { s.code <- Subscriber(ctx, args, stdout, stderr) }()
	return func() int {
		cancel()
		return s.exit()
	}
}

// TestStopWhileNobodyReads: a signal ends the command while its output is blocked, for example by a
// pager.
func TestStopWhileNobodyReads(t *testing.T) {
	t.Parallel()
	conn := startBroker(t)
	w := &stuckWriter{entered: make(chan struct{}), released: make(chan struct{})}
	t.Cleanup(func() { close(w.released) })
	stderr := &syncBuffer{}
	stop := startStopped(t, w, stderr, "-s", conn.ConnectedUrl(), "k")
	e := &fanout.Event{Op: fanout.Put, Key: "k", Value: []byte("v"), Revision: 5, Time: at}
	for deadline, printing := time.After(limit), false; !printing; e.Revision++ {
		publish(t, conn, e)
		select {
		case <-w.entered:
			printing = true
		case <-time.After(20 * time.Millisecond): // the subscriber may not have subscribed yet: publish again
		case <-deadline:
			t.Fatalf("not printed within %v; on standard error: %s", limit, stderr)
		}
	}
	if code := stop(); code != cli.OK {
		t.Errorf("exit code %d; want %d", code, cli.OK)
	}
}

// TestStopWhileConnecting: a signal ends the command while a server does not answer. That is not an
// error.
func TestStopWhileConnecting(t *testing.T) {
	t.Parallel()
	mute, err := net.Listen("tcp", "127.0.0.1:0") // accepts connections, but never sends anything
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mute.Close() })
	stderr := &syncBuffer{}
	stop := startStopped(t, io.Discard, stderr, "-s", "nats://"+mute.Addr().String(), "k")
	conn, err := mute.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	if code := stop(); code != cli.OK || stderr.String() != "" {
		t.Errorf("exit code %d, said %q; want %d and nothing", code, stderr, cli.OK)
	}
}

type readingCommand func(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int

// startReading starts a command that has a standard input.
func startReading(t *testing.T, run readingCommand, stdin io.Reader, args ...string) (s *subscriber, stop func()) {
	ctx, stop := context.WithCancel(t.Context())
	s = &subscriber{t: t, stderr: &syncBuffer{}, code: make(chan int, 1)}
	go func() { s.code <- run(ctx, args, stdin, io.Discard, s.stderr) }()
	return s, stop
}

// TestStopOwnerWhileConnecting: a signal ends hold and lock, too, before they give up a server that does not answer.
func TestStopOwnerWhileConnecting(t *testing.T) {
	t.Parallel()
	mute, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mute.Close() })
	url := "nats://" + mute.Addr().String()
	hold, stopHold := startReading(t, Hold, nil, "-s", url, "k", "v")
	lock, stopLock := startReading(t, Lock, nil, "-s", url, "k", "--", "true")
	for range 2 {
		conn, err := mute.Accept()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
	}
	stopHold()
	stopLock()
	for name, s := range map[string]*subscriber{"hold": hold, "lock": lock} {
		if code, want := s.exit(), "watchcast "+name+": stopped before a node has answered\n"; code != cli.Failed || s.stderr.String() != want {
			t.Errorf("exit code %d, said %q; want %d, %q", code, s.stderr, cli.Failed, want)
		}
	}
}

// TestStopWhileReading: a signal ends put and import while their standard input has no end yet.
func TestStopWhileReading(t *testing.T) {
	t.Parallel()
	mute, err := net.Listen("tcp", "127.0.0.1:0") // a command that does not end would ask this server, and no other
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mute.Close() })
	for args, run := range map[string]readingCommand{"-": Import, "k -": Put} {
		stdin, in := io.Pipe()
		t.Cleanup(func() { in.Close() })
		s, stop := startReading(t, run, stdin, strings.Fields("-s nats://"+mute.Addr().String()+" "+args)...)
		if _, err := in.Write([]byte("{")); err != nil { // returns when the command has read it
			t.Fatal(err)
		}
		stop()
		if code := s.exit(); code != cli.Failed || !strings.HasSuffix(s.stderr.String(), ": interrupted\n") {
			t.Errorf("exit code %d, said %q", code, s.stderr)
		}
	}
}
