package dial

import (
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
)

// A handler may prompt for the secret, or return the next of several candidates, so the hint must
// not call it again.
func TestRejectedLoginCallsItsHandlerOnce(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t, func(o *server.Options) { o.Authorization = "right" })
	calls := 0
	secret := func() string {
		calls++
		return "right\n"
	}
	for name, login := range map[string]nats.Option{
		"token":    nats.TokenHandler(secret),
		"password": nats.UserInfoHandler(func() (string, string) { return "app", secret() }),
	} {
		calls = 0
		_, err := Connect(t.Context(), broker.ClientURL(), []nats.Option{login})
		if !errors.Is(err, nats.ErrAuthorization) || !strings.Contains(err.Error(), "ends with a newline") || calls != 1 {
			t.Errorf("%s: %v after %d calls; want a hint after 1", name, err, calls)
		}
	}
}

// TestHangUpIsRetriedBeforeARefusal: nats.Connect reports only the last server's error.
func TestHangUpIsRetriedBeforeARefusal(t *testing.T) {
	t.Parallel()
	good, _ := natstest.Serve(t, &server.Options{})
	hangsUp := httptest.NewUnstartedServer(nil)
	hangsUp.Config.ConnState = func(c net.Conn, _ http.ConnState) { c.Close() }
	hangsUp.Start()
	defer hangsUp.Close()
	rude, down := hangsUp.Listener.Addr().String(), freeport.Address(t)
	for name, c := range map[string]struct {
		first, later string
		attempts     int
		want         error
	}{
		"one hang-up":     {rude, good.Addr().String(), 2, nil},
		"always hangs up": {rude, rude, 1 + maxHangUps, nats.ErrNoServers},
		"all are down":    {down, down, 1, nats.ErrNoServers},
	} {
		attempts := 0
		options := append(Options(), nats.DontRandomize(), func(o *nats.Options) error {
			o.Servers = []string{c.later, down}
			if attempts++; attempts == 1 {
				o.Servers[0] = c.first
			}
			return nil
		})
		conn, err := Connect(natstest.Context(t), "", options)
		conn.Close() // accepts nil
		if !errors.Is(err, c.want) || attempts != c.attempts {
			t.Errorf("%s: %v after %d attempts; want %v after %d", name, err, attempts, c.want, c.attempts)
		}
	}
}

// TestLateLoginIsRetried: nats-server drops a client that has not logged in after 2 s, which a busy
// host can cause on either side. A login that is always too late is not retried for long.
func TestLateLoginIsRetried(t *testing.T) {
	t.Parallel()
	ca, err := certs.OpenAuthority(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	cert, err := ca.Issue("server", "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}
	for name, secure := range map[string]*tls.Config{"login": nil, "TLS handshake": {Certificates: []tls.Certificate{cert}}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			good, _ := natstest.Serve(t, &server.Options{Authorization: "right", TLSConfig: secure})
			strict, _ := natstest.Serve(t, &server.Options{Authorization: "right", TLSConfig: secure, AuthTimeout: 0.05, TLSTimeout: 0.05})
			late := faultnet.NewLink(t, strict.Addr().String())
			late.Stall(faultnet.ToServer)
			connect := func(url func() string) error {
				options := append(Options(), nats.Token("right"), nats.Timeout(time.Second), func(o *nats.Options) error {
					o.Servers = []string{url()}
					if secure != nil {
						o.TLSConfig = &tls.Config{InsecureSkipVerify: true}
					}
					return nil
				})
				conn, err := ConnectWhile(natstest.Context(t), "", options, func(time.Duration) bool { return true })
				conn.Close() // accepts nil
				return err
			}

			attempts := 0
			if err := connect(func() string {
				if attempts++; attempts == 1 {
					return late.URL()
				}
				return "nats://" + good.Addr().String()
			}); err != nil {
				t.Errorf("after one late login: %v; want a connection", err)
			}

			attempts = 0
			if err := connect(func() string { attempts++; return late.URL() }); err == nil || attempts > 10 {
				t.Errorf("if every login is late: %v after %d attempts; want an error after a few", err, attempts)
			}
		})
	}
}
