package connect

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats"
)

// TestAttemptTimeout: a server that hangs does not use up the time for trying the others.
func TestAttemptTimeout(t *testing.T) {
	for _, c := range []struct {
		servers     string
		limit, want time.Duration
	}{
		{"a", 0, 5 * time.Second},
		{"a", time.Second, time.Second},
		{"a,b,c", 0, 2 * time.Second},
		{"a,b,c", 10 * time.Second, 2 * time.Second},
		{"a,b,c", time.Second, time.Second}, // not divided among the servers, because a distant one needs time
	} {
		if got := (&ServerFlags{Server: c.servers, ConnectTimeout: c.limit}).attemptTimeout(); got != c.want {
			t.Errorf("with %s and %v, the attempt timeout is %v; want %v", c.servers, c.limit, got, c.want)
		}
	}
}

// silentServers accepts every connection, and never sends anything.
type silentServers struct{}

func (silentServers) Dial(string, string) (net.Conn, error) {
	conn, server := net.Pipe()
	go io.Copy(io.Discard, server) // until the client closes its end
	return conn, nil
}

// TestSilentServersGetMostOfTheTimeout: the retries neither end early nor outlast --timeout.
func TestSilentServersGetMostOfTheTimeout(t *testing.T) {
	for _, c := range []struct {
		servers              string
		timeout, least, most time.Duration // in seconds
	}{
		{"a", 0, 5, 5}, // for a command that retries in its own way
		{"a", 1, 1, 1},
		{"a", 10, 9, 10},
		{"a", 30, 29, 30},
		{"a", 120, 119, 120},
		{"a,b,c", 10, 7, 10},
		{"a,b,c", 60, 57, 60},
	} {
		synctest.Test(t, func(t *testing.T) {
			flags, began := &ServerFlags{Server: c.servers, ConnectTimeout: c.timeout * time.Second}, time.Now()
			_, err := flags.dial([]natsgo.Option{natsgo.SetCustomDialer(silentServers{}), natsgo.SkipHostLookup()})
			if took := time.Since(began); err == nil || took < c.least*time.Second || took > c.most*time.Second {
				t.Errorf("with %s and %v, dial returned %v after %v; want an error after %d to %d s", c.servers, flags.ConnectTimeout, err, took, c.least, c.most)
			}
		})
	}
}

// TestHTTPPortIsDiagnosed: an HTTP server waits for a request while a NATS client waits for the
// greeting, so a node's HTTP port that is used as its NATS port just looks silent.
func TestHTTPPortIsDiagnosed(t *testing.T) {
	t.Parallel()
	web := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(web.Close)
	at := web.Listener.Addr().String()
	_, err := natsgo.Connect(at, natsgo.Timeout(50*time.Millisecond), natsgo.SetCustomDialer(new(net.Dialer))) // only the greeting can time out
	if err == nil {
		t.Fatal("connecting to an HTTP server succeeded, want an error")
	}
	for _, err := range []error{err, io.EOF} { // some servers hang up first
		if got := new(ServerFlags).hint(nats.RedactError(at, err)); !strings.Contains(got, "it is not a NATS server") {
			t.Errorf("advice for %v = %q, want it to report that this is not a NATS server", err, got)
		}
	}
}

// muteClient dials connections that discard what is written. A write cannot fail because the server
// has already hung up, so the client always reads the server's reason.
type muteClient struct{ net.Conn }

func (muteClient) Dial(network, address string) (net.Conn, error) {
	conn, err := net.Dial(network, address)
	if err != nil {
		return nil, err
	}
	return muteClient{conn}, nil
}

func (muteClient) Write(p []byte) (int, error) { return len(p), nil }

// TestLateLoginIsDiagnosed: a server that drops a late login is running, and has not rejected the
// credentials.
func TestLateLoginIsDiagnosed(t *testing.T) {
	t.Parallel()
	strict, _ := natstest.Serve(t, &server.Options{Authorization: "right", AuthTimeout: 0.05})
	flags := &ServerFlags{Server: strict.ClientURL(), User: "right"}
	_, err := natsgo.Connect(flags.Server, natsgo.Token(flags.User), natsgo.Timeout(natstest.Timeout), natsgo.SetCustomDialer(muteClient{}))
	if err == nil {
		t.Fatal("a login that never arrived succeeded")
	}
	if got := flags.hint(nats.RedactError(flags.Server, err)); !strings.Contains(got, "authorization.timeout") {
		t.Errorf("advice for %v = %q, want it to mention authorization.timeout", err, got)
	}
}
