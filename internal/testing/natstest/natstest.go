// Package natstest starts NATS servers for tests and connects to them, with faults on demand.
package natstest

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// Timeout limits every wait in a test. It is long, because only a failing test reaches it.
const Timeout = 60 * time.Second

var errTimeout = errors.New("the test timed out")

// Context returns a context that ends with the test, or after [Timeout].
func Context(t testing.TB) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeoutCause(context.Background(), Timeout, errTimeout)
	t.Cleanup(cancel)
	return ctx
}

// Receive returns the next value from a channel. If none comes, the test fails with a message
// that begins with what.
func Receive[T any](t testing.TB, ctx context.Context, what string, from <-chan T) T {
	t.Helper()
	select {
	case v := <-from:
		return v
	case <-ctx.Done():
		t.Fatalf("%s: %v", what, context.Cause(ctx))
		panic("unreachable")
	}
}

// Dial returns a connection to url, or to an in-process server if the options specify one. The
// connection is closed when the test ends.
func Dial(t testing.TB, url string, options ...nats.Option) *nats.Conn {
	t.Helper()
	options = append([]nats.Option{
		nats.MaxReconnects(-1),
		nats.ReconnectWait(time.Millisecond),
		nats.ReconnectJitter(0, 0),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}), // the default handler prints errors
	}, options...)
	return Connect(t, url, options...)
}

// Connect returns a connection to url that is closed when the test ends. The client library and the
// server allow each other two seconds for the handshake, which may not be enough on a busy host, so
// Connect retries. Over TCP it does not raise these limits, because they also apply to later
// reconnects, which may be what the test is about.
func Connect(t testing.TB, url string, options ...nats.Option) *nats.Conn {
	t.Helper()
	options = append(slices.Clip(options), waitForPipe)
	conn, err := nats.Connect(url, options...)
	for begun := time.Now(); isHandshakeTimeout(err) && time.Since(begun) < Timeout; {
		conn, err = nats.Connect(url, options...)
	}
	if err != nil {
		t.Fatalf("connect to %s: %v", url, err)
	}
	t.Cleanup(conn.Close)
	return conn
}

// waitForPipe raises the default limit for an in-process handshake, because a retry would come too
// late. A client that gives up flushes the pipe while the server is still writing its INFO, and
// both then block for a minute.
func waitForPipe(o *nats.Options) error {
	if o.InProcessServer != nil && o.Timeout == nats.DefaultTimeout {
		o.Timeout = Timeout
	}
	return nil
}

// isHandshakeTimeout reports whether the handshake took too long. It compares the text, because the
// client library and the server report that with different errors.
func isHandshakeTimeout(err error) bool {
	return err != nil && strings.HasSuffix(err.Error(), "timeout")
}

// Flush waits until the NATS server has processed everything that was sent on conn.
func Flush(t testing.TB, ctx context.Context, conn *nats.Conn) {
	t.Helper()
	if err := conn.FlushWithContext(ctx); err != nil {
		t.Fatalf("flush: %v", err)
	}
}

// NeverRead subscribes to all events on a plain TCP connection and reads nothing until the test
// ends.
func NeverRead(t testing.TB, brokerURL string) {
	t.Helper()
	u, err := url.Parse(brokerURL)
	if err != nil {
		t.Fatal(err)
	}
	conn, err := net.Dial("tcp", u.Host)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	if err := conn.(*net.TCPConn).SetReadBuffer(4 << 10); err != nil {
		t.Fatal(err)
	}
	if err := conn.SetDeadline(time.Now().Add(Timeout)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(conn, "CONNECT {\"verbose\":false,\"headers\":true,\"no_responders\":true}\r\nSUB watch.> 1\r\nPING\r\n"); err != nil {
		t.Fatal(err)
	}
	for lines := bufio.NewReader(conn); ; {
		line, err := lines.ReadString('\n')
		if err != nil {
			t.Fatalf("the NATS server did not confirm the subscription: %v", err)
		}
		if strings.HasPrefix(line, "PONG") {
			return
		}
	}
}

// ServiceStats returns the statistics of a service of package micro.
func ServiceStats(t testing.TB, ctx context.Context, conn *nats.Conn, service string) (stats micro.Stats) {
	t.Helper()
	m, err := conn.RequestWithContext(ctx, "$SRV.STATS."+service, nil)
	if err == nil {
		err = json.Unmarshal(m.Data, &stats)
	}
	if err != nil {
		t.Fatalf("statistics of %s: %v", service, err)
	}
	return stats
}

// GoroutineIn reports whether any goroutine is in one of the functions, each given as a substring
// of its name.
func GoroutineIn(functions ...string) bool {
	buf := make([]byte, 1<<20)
	stacks := string(buf[:runtime.Stack(buf, true)])
	return slices.ContainsFunc(functions, func(f string) bool { return strings.Contains(stacks, f) })
}

// WantNoGoroutineIn waits until no goroutine is in any of the functions.
func WantNoGoroutineIn(t testing.TB, functions ...string) {
	t.Helper()
	wait.Eventually(t, fmt.Sprintf("no goroutine is left in %v", functions), func() bool { return !GoroutineIn(functions...) })
}

// LogBuffer is a buffer for log output that several goroutines may use.
type LogBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *LogBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *LogBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}
