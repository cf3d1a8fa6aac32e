package broker

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/nats/unexported"
)

// TestAddingARouteLeavesClientsAlone: with and without a config file, the reload disconnects no
// client, and delivers no denied message. An address that the server dials already causes no
// further reload.
func TestAddingARouteLeavesClientsAlone(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ file, denied string }{
		"no config file": {"", "kv.put.k"},
		"users":          {`authorization { users = [{user: app, password: app, permissions: {publish: ">", subscribe: {deny: "secret"}}}] }`, "secret"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := startWithRoutes(t, c.file)
			options := []natsgo.Option{natsgo.NoReconnect(), natsgo.Timeout(wait.Timeout)}
			if c.file != "" {
				options = append(options, natsgo.UserInfo("app", "app"))
			}
			auth := &pausedAuth{clientAuth: b.auth()}
			b.running.(*server.Options).CustomClientAuthentication = auth
			conn, err := natsgo.Connect(b.URL(), options...)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			all, err := conn.SubscribeSync(">")
			if err := errors.Join(err, conn.FlushTimeout(wait.Timeout)); err != nil {
				t.Fatal(err)
			}

			auth.after.Store(new(func() {
				if err := errors.Join(conn.Publish(c.denied, nil), conn.FlushTimeout(wait.Timeout)); err != nil {
					t.Errorf("publish during the reload: %v", err)
				}
			}))
			address := freeport.Address(t)
			if err := b.dialRoutes([]string{address}); err != nil {
				t.Fatal(err)
			}
			if err := conn.Publish("last", nil); err != nil {
				t.Fatalf("the client was disconnected: %v", err)
			}
			if m, err := all.NextMsg(wait.Timeout); err != nil || m.Subject != "last" {
				t.Errorf("the client received %+v, %v; want only the last message", m, err)
			}

			if got := b.undialed(map[string]string{"n2": address, "n3": "n3.test:6222", "n4": ""}); !slices.Equal(got, []string{"n3.test:6222"}) {
				t.Errorf("the addresses still to dial are %q; want only the new one", got)
			}
		})
	}
}

// TestAddingARouteAwaitsLogins: the reload reaches a client that has been greeted, but whose
// credentials are still on their way. They are checked as usual once they arrive.
func TestAddingARouteAwaitsLogins(t *testing.T) {
	t.Parallel()
	for password, want := range map[string]string{"app": "PONG\r\n", "wrong": "-ERR 'Authorization Violation'\r\n"} {
		t.Run(password, func(t *testing.T) {
			t.Parallel()
			b := startWithRoutes(t, `authorization { users = [{user: app, password: app}] }`)
			b.auth().loginGrace = wait.Timeout
			conn, err := net.Dial("tcp", b.Server().Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			lines := bufio.NewReader(conn)
			if _, err := lines.ReadString('\n'); err != nil {
				t.Fatal(err)
			}

			address, reloaded := freeport.Address(t), make(chan error, 1)
			go func() { reloaded <- b.dialRoutes([]string{address}) }()
			wait.Eventually(t, "the reload has started", func() bool { return b.auth().reloading.Load() != nil || len(reloaded) > 0 })
			time.Sleep(100 * time.Millisecond) // the client's round trip
			_, err = io.WriteString(conn, `CONNECT {"verbose":false,"user":"app","pass":"`+password+`"}`+"\r\nPING\r\n")
			if err := errors.Join(err, conn.SetDeadline(time.Now().Add(wait.Timeout))); err != nil {
				t.Fatal(err)
			}
			if got, err := lines.ReadString('\n'); got != want {
				t.Errorf("the server replied %q, %v; want %q", got, err, want)
			}
			if err := wait.Within(t, "the reload", func() error { return <-reloaded }); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestAddingARouteAdmitsNoSilentClient: a client that sends nothing delays the reload only briefly,
// and is then disconnected.
func TestAddingARouteAdmitsNoSilentClient(t *testing.T) {
	t.Parallel()
	b := startWithRoutes(t, `authorization { users = [{user: app, password: app}], timeout: 3600 }`)
	conn, err := net.Dial("tcp", b.Server().Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	lines := bufio.NewReader(conn)
	if _, err := lines.ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	address := freeport.Address(t)
	err = wait.Within(t, "the reload", func() error { return b.dialRoutes([]string{address}) })
	if err := errors.Join(err, conn.SetDeadline(time.Now().Add(wait.Timeout))); err != nil {
		t.Fatal(err)
	}
	if got, err := lines.ReadString('\n'); err != io.EOF {
		t.Errorf("the silent client read %q, %v; want it disconnected", got, err)
	}
}

// TestRouteSendsNothingAfterHalfAMessage: a route is closed while its peer has stalled in the middle
// of a message, and then the write times out. The peer would take any further bytes for the rest of
// that message, and might store or deliver it.
func TestRouteSendsNothingAfterHalfAMessage(t *testing.T) {
	t.Parallel()
	const size = 4 << 20 // more than the sockets hold
	o := embeddedOptions(t, Embedded{
		Listen: "127.0.0.1:0", Routes: "127.0.0.1:0", MaxPayload: size, MaxClients: 1, RoutePing: time.Hour,
		Secrets: func() ([]string, error) { return nil, nil },
	})
	o.Cluster.WriteDeadline = time.Hour // the test lets it expire
	s, err := server.NewServer(o)
	if err != nil {
		t.Fatal(err)
	}
	s.Start()
	defer s.Shutdown()
	wait.Eventually(t, "the server accepts routes", func() bool { return s.ClusterAddr() != nil })
	check := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	peer, err := net.DialTCP("tcp", nil, s.ClusterAddr())
	check(err)
	defer peer.Close()
	_, err = fmt.Fprintf(peer, `CONNECT {"user":%q,"name":"n2","cluster":%q}`+"\r\n"+`INFO {"server_id":"n2"}`+"\r\nRS+ $G k\r\n", routeUser, o.Cluster.Name)
	check(err, peer.SetDeadline(time.Now().Add(wait.Timeout)))
	wait.Eventually(t, "the peer has subscribed", func() bool { return s.GlobalAccount().SubscriptionInterest("k") })
	socket := unexported.Routes(s)[0].Conn().(*net.TCPConn)
	check(socket.SetWriteBuffer(64<<10), peer.SetReadBuffer(64<<10))

	client, err := natsgo.Connect("", natsgo.InProcessServer(s), natsgo.Timeout(wait.Timeout))
	check(err)
	defer client.Close()
	check(client.Publish("k", bytes.Repeat([]byte("a"), size)))
	received := bufio.NewReader(peer)
	for line := ""; !strings.HasPrefix(line, "RMSG $G k "); {
		line, err = received.ReadString('\n')
		check(err)
	}
	check(client.Publish("k", []byte("next")), client.FlushTimeout(wait.Timeout))

	_, err = io.WriteString(peer, "-ERR 'Stale Connection'\r\n") // closes the route as unanswered pings do
	check(err)
	wait.Eventually(t, "the route is closed", func() bool { return s.NumRoutes() == 0 })
	check(socket.SetWriteDeadline(time.Now()))
	rest, err := io.ReadAll(received)
	check(err)
	if after := bytes.TrimLeft(rest, "a"); len(after) > 0 {
		t.Errorf("the route sent %q after %d of a message's %d bytes", after, len(rest)-len(after), size)
	}
}

// startWithRoutes starts an embedded server that listens for routes, with this config file unless
// it is empty.
func startWithRoutes(t *testing.T, file string) *Broker {
	t.Helper()
	return startNamedWithRoutes(t, "n1", file)
}

func startNamedWithRoutes(t *testing.T, id, file string) *Broker {
	t.Helper()
	o := Options{ID: id, Subjects: nats.Subjects{Watch: "watch", KV: "kv"}, Logger: wait.Logger(t), Failed: func(err error) { t.Error(err) }}
	o.Embedded = Embedded{
		Listen: "127.0.0.1:0", Routes: "127.0.0.1:0", MaxPayload: 1 << 20, MaxClients: 10, ClientWrite: wait.Timeout,
		Secrets: func() ([]string, error) { return []string{"secret"}, nil },
	}
	if file != "" {
		path := filepath.Join(t.TempDir(), "users.conf")
		err := os.WriteFile(path, []byte(file), 0o600)
		if err == nil {
			o.Embedded.File, err = ReadConfig(path, o.Subjects)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	b, err := Start(wait.Bounded(t), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.Close)
	return b
}
