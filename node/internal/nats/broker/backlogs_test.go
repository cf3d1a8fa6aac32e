package broker

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/nats/uplink"
)

// large is more than the kernel buffers for a socket.
const large = 8 << 20

// slowServer runs an embedded server without users, whose own limits for slow clients are more
// lenient than the node's.
func slowServer(t *testing.T, change ...func(*server.Options)) *Broker {
	t.Helper()
	o := Options{
		ID:       "n1",
		Logger:   slog.New(slog.NewTextHandler(t.Output(), nil)),
		Embedded: Embedded{Listen: "127.0.0.1:0", MaxPayload: large, MaxClients: 100},
	}
	settings, err := ServerOptions(&o, nil)
	if err != nil {
		t.Fatal(err)
	}
	settings.Nkeys, settings.NoAuthUser, settings.NoLog, settings.WriteDeadline = nil, "", true, wait.Timeout
	for _, f := range change {
		f(settings)
	}
	s, err := server.NewServer(settings)
	if err != nil {
		t.Fatal(err)
	}
	go s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	if !s.ReadyForConnections(wait.Timeout) {
		t.Fatalf("the NATS server was not ready within %v", wait.Timeout)
	}
	return withServer(s, &Broker{
		Publisher: natstest.Connect(t, s.ClientURL()), Service: natstest.Connect(t, s.ClientURL()),
		options: o, log: o.Logger,
	})
}

// withServer gives a broker a server that the test has started.
func withServer(s *server.Server, b *Broker) *Broker {
	b.instance.Store(&instance{server: s, auth: new(clientAuth)})
	return b
}

func connections(t *testing.T, b *Broker, state server.ConnState) []*server.ConnInfo {
	t.Helper()
	z, err := natsServer(b).Connz(&server.ConnzOptions{State: state})
	if err != nil {
		t.Fatal(err)
	}
	return z.Conns
}

// waitingFor returns the clients whose backlog exceeds one large value.
func waitingFor(t *testing.T, b *Broker) (clients []uint64) {
	t.Helper()
	for _, c := range connections(t, b, server.ConnOpen) {
		if c.Pending > large {
			clients = append(clients, c.Cid)
		}
	}
	return clients
}

// twoBacklogs returns two clients that never read, and were sent three large values and two.
func twoBacklogs(t *testing.T, b *Broker) []uint64 {
	t.Helper()
	for i := range 3 {
		if i < 2 {
			natstest.NeverRead(t, b.Server().ClientURL())
		}
		if err := errors.Join(b.Publisher.Publish("watch.k", make([]byte, large-1<<20)), b.Publisher.FlushTimeout(wait.Timeout)); err != nil {
			t.Fatal(err)
		}
	}
	return waitingFor(t, b)
}

// monitor runs an [uplink.Monitor] until the test ends. budget may be nil.
func monitor(t *testing.T, b *Broker, budget func() int64) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	t.Cleanup(func() { cancel(); running.Wait() })
	m := uplink.New(uplink.Options{Server: b, Limits: b.Limits(), HTTP: func() []net.Conn { return nil }, Budget: budget})
	running.Go(func() { m.Run(ctx) })
}

// wantFirstClosed waits until the first of the clients is closed, and checks that only that one is.
func wantFirstClosed(t *testing.T, b *Broker, clients []uint64, reason server.ClosedState) {
	t.Helper()
	wait.Eventually(t, "a client is disconnected", func() bool { return len(connections(t, b, server.ConnClosed)) > 0 && b.SlowClients() > 0 })
	closed := connections(t, b, server.ConnClosed)
	if left := waitingFor(t, b); closed[0].Reason != reason.String() || !slices.Equal(left, clients[1:]) {
		t.Errorf("of clients %v, %v are left, and one was closed with %q; want only the first, with %q", clients, left, closed[0].Reason, reason)
	}
}

// TestSlowClientIsDisconnected: the node disconnects a client that is slow for a second. The server
// alone would wait longer.
func TestSlowClientIsDisconnected(t *testing.T) {
	t.Parallel()
	b := slowServer(t)
	clients := twoBacklogs(t, b)
	monitor(t, b, nil)
	wantFirstClosed(t, b, clients, server.Kicked)
}

// TestLargestBacklogIsFreed: beyond the budget, only the largest backlog goes, and the server does
// not keep it for a last flush.
func TestLargestBacklogIsFreed(t *testing.T) {
	t.Parallel()
	b := slowServer(t)
	clients := twoBacklogs(t, b)
	socket := b.ClientSocket(clients[0])
	monitor(t, b, func() int64 { return 2 * large })
	wantFirstClosed(t, b, clients, server.Kicked)
	wait.Eventually(t, "the socket is closed", func() bool { return errors.Is(socket.SetReadDeadline(time.Time{}), net.ErrClosed) })
}

// TestWriteDeadlineIsTheSockets: a new deadline applies to the flush in progress. Here it is
// immediate, so it shows as a disconnect.
func TestWriteDeadlineIsTheSockets(t *testing.T) {
	t.Parallel()
	b := slowServer(t)
	clients := twoBacklogs(t, b)
	socket := b.ClientSocket(clients[0])
	wait.Eventually(t, "the deadline expires", func() bool { return socket.SetWriteDeadline(time.Now()) != nil })
	wantFirstClosed(t, b, clients, server.SlowConsumerWriteDeadline)
}

func TestListRoutes(t *testing.T) {
	t.Parallel()
	a, b := startWithRoutes(t, ""), startNamedWithRoutes(t, "n2", "")
	if err := a.dialRoutes([]string{b.RoutesAddr()}); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "both ends list the route", func() bool {
		dialed, accepted := a.ListRoutes(), b.ListRoutes()
		return len(dialed) == 1 && len(accepted) == 1 && dialed[0].Socket.(*net.TCPConn).LocalAddr().String() == accepted[0].Socket.RemoteAddr().String()
	})
}

// TestNoMultipathTCP: the kernel could not slow down such a client.
func TestNoMultipathTCP(t *testing.T) {
	t.Parallel()
	var dialer net.Dialer
	dialer.SetMultipathTCP(true)
	conn, err := dialer.Dial("tcp", slowServer(t).Server().Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if multipath, _ := conn.(*net.TCPConn).MultipathTCP(); multipath {
		t.Error("the server has accepted Multipath TCP")
	}
}
