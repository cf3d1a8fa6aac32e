package watch

import (
	"context"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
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

// startStoppable starts a subscriber. stop cancels it and returns its exit code.
func startStoppable(t *testing.T, stdout io.Writer, stderr *clitest.Buffer, args ...string) (stop func() int) {
	ctx, cancel := context.WithCancel(t.Context())
	s := &subscriber{t: t, stderr: stderr, code: make(chan int, 1)}
	go func() { s.code <- Subscriber(ctx, args, stdout, stderr) }()
	return func() int {
		cancel()
		return s.exit()
	}
}

// TestStopWhileOutputIsBlocked: a signal stops the command even if its output is blocked, for
// example by a pager.
func TestStopWhileOutputIsBlocked(t *testing.T) {
	t.Parallel()
	conn := startBroker(t)
	w := &stuckWriter{entered: make(chan struct{}), released: make(chan struct{})}
	t.Cleanup(func() { close(w.released) })
	stderr := &clitest.Buffer{}
	stop := startStoppable(t, w, stderr, "-s", conn.ConnectedUrl(), "k")
	e := &fanout.Event{Op: fanout.Put, Key: "k", Value: []byte("v"), Revision: 5, Time: at}
	for deadline, printing := time.After(clitest.Timeout), false; !printing; e.Revision++ {
		publish(t, conn, e)
		select {
		case <-w.entered:
			printing = true
		case <-time.After(20 * time.Millisecond): // the subscriber may not have subscribed yet: publish again
		case <-deadline:
			t.Fatalf("not printed within %v; on standard error: %s", clitest.Timeout, stderr)
		}
	}
	if code := stop(); code != cli.OK {
		t.Errorf("exit code %d; want %d", code, cli.OK)
	}
}

// TestStopWhileConnecting: a signal stops the command without an error while the server is
// unresponsive.
func TestStopWhileConnecting(t *testing.T) {
	t.Parallel()
	mute, err := net.Listen("tcp", "127.0.0.1:0") // accepts connections, but never sends anything
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mute.Close() })
	stderr := &clitest.Buffer{}
	stop := startStoppable(t, io.Discard, stderr, "-s", "nats://"+mute.Addr().String(), "k")
	conn, err := mute.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	if code := stop(); code != cli.OK || stderr.String() != "" {
		t.Errorf("exit code %d, stderr %q; want %d and nothing", code, stderr, cli.OK)
	}
}
