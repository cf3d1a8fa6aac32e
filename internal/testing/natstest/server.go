package natstest

import (
	"cmp"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

// StartBroker is like [Serve], with settings for tests whose subscribers may be slow.
func StartBroker(t testing.TB, change ...func(*server.Options)) (s *server.Server, stop func()) {
	t.Helper()
	o := &server.Options{MaxPending: 256 << 20, WriteDeadline: Timeout}
	setDefaults(o) // change may copy o for a reload
	for _, f := range change {
		f(o)
	}
	return Serve(t, o)
}

// Serve runs a nats-server on a loopback port until the test ends or stop is called. It chooses a
// free port if o has none, and applies [AllowSlowLogins].
func Serve(t testing.TB, o *server.Options) (s *server.Server, stop func()) {
	t.Helper()
	setDefaults(o)
	for deadline := time.Now().Add(Timeout); ; {
		s, stop, fatal := serve(t, o)
		if fatal == "" {
			t.Cleanup(stop)
			return s, stop
		}
		stop()
		// A child process that the test has just started can still hold a stopped server's port.
		if !strings.Contains(fatal, syscall.EADDRINUSE.Error()) || time.Now().After(deadline) {
			t.Fatalf("the NATS server is not listening: %s", fatal)
		}
	}
}

// AllowSlowLogins gives clients [Timeout] for the TLS handshake and for the login, unless o sets a
// limit. nats-server's default is 2 s, which a busy host can exceed.
func AllowSlowLogins(o *server.Options) {
	o.AuthTimeout = cmp.Or(o.AuthTimeout, Timeout.Seconds())
	o.TLSTimeout = cmp.Or(o.TLSTimeout, Timeout.Seconds())
}

func setDefaults(o *server.Options) {
	o.NoSigs, o.NoLog = true, true
	AllowSlowLogins(o)
	if o.Host == "" {
		o.Host = "127.0.0.1"
	}
	if o.Port == 0 {
		o.Port = server.RANDOM_PORT
	}
}

// serve returns a fatal error of the server, or an empty string when it is ready.
func serve(t testing.TB, o *server.Options) (s *server.Server, stop func(), fatal string) {
	t.Helper()
	s, err := server.NewServer(o)
	if err != nil {
		t.Fatal(err)
	}
	log := make(fatalErrors, 1)
	s.SetLogger(log, false, false)
	var wg sync.WaitGroup
	wg.Go(s.Start)
	stop = sync.OnceFunc(func() {
		s.Shutdown()
		s.WaitForShutdown()
		wg.Wait()
	})
	for deadline := time.Now().Add(Timeout); !s.ReadyForConnections(10 * time.Millisecond); {
		select {
		case fatal = <-log:
			return s, stop, fatal
		default:
		}
		if time.Now().After(deadline) {
			return s, stop, fmt.Sprintf("not within %v", Timeout)
		}
	}
	return s, stop, ""
}

// fatalErrors is a [server.Logger] that keeps the first fatal error. nats-server does not report it
// in any other way.
type fatalErrors chan string

func (f fatalErrors) Fatalf(format string, v ...any) {
	select {
	case f <- fmt.Sprintf(format, v...):
	default:
	}
}

func (fatalErrors) Noticef(string, ...any) {}
func (fatalErrors) Warnf(string, ...any)   {}
func (fatalErrors) Errorf(string, ...any)  {}
func (fatalErrors) Debugf(string, ...any)  {}
func (fatalErrors) Tracef(string, ...any)  {}
