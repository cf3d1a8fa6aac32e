package broker

import (
	"errors"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestAddressTakenAfterCheck: the node recognizes nats-server's fatal error for an address in use,
// at each listener.
func TestAddressTakenAfterCheck(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	const host = "127.0.0.1"
	taken := l.Addr().(*net.TCPAddr).Port
	for name, o := range map[string]*server.Options{
		"clients":   {Port: taken},
		"routes":    {Port: server.RANDOM_PORT, Cluster: server.ClusterOpts{Name: "c", Host: host, Port: taken}},
		"WebSocket": {Port: server.RANDOM_PORT, Websocket: server.WebsocketOpts{Host: host, Port: taken, NoTLS: true}},
	} {
		o.Host, o.NoSigs = host, true
		s, err := server.NewServer(o)
		if err != nil {
			t.Fatal(err)
		}
		fatal := make(chan string, 1)
		s.SetLoggerV2(logger{log: slog.New(slog.DiscardHandler), fatal: func(text string) { fatal <- text }}, false, false, false)
		b := withServer(s, &Broker{})
		b.serving.Go(s.Start)
		if err := awaitServer(fatal, s.ReadyForConnections); !errors.Is(err, errAddressTaken) {
			t.Errorf("%s: error = %v, want %v", name, err, errAddressTaken)
		}
		b.stopServer()
	}
}

// TestStartOutlastsAPausedHost: only a server that has had its time counts as stuck.
func TestStartOutlastsAPausedHost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		polls := 0
		err := awaitServer(nil, func(time.Duration) bool {
			time.Sleep(2 * startTimeout)
			polls++
			return polls == 3
		})
		if err != nil {
			t.Errorf("after a pause: %v", err)
		}
		began := time.Now()
		err = awaitServer(nil, func(poll time.Duration) bool { time.Sleep(poll / 10); return false })
		if took := time.Since(began); err == nil || took != startTimeout {
			t.Errorf("a stuck server: error %v after %v, want one after %v", err, took, startTimeout)
		}
	})
}

func TestDepartedClientsAreForgotten(t *testing.T) {
	t.Parallel()
	o := embeddedOptions(t, Embedded{MaxClients: 1000})
	o.DontListen = true
	s, err := server.NewServer(o)
	if err != nil {
		t.Fatal(err)
	}
	s.Start()
	defer s.Shutdown()
	for range 200 {
		conn, err := natsgo.Connect("", natsgo.InProcessServer(s), natsgo.Timeout(wait.Timeout))
		if err != nil {
			t.Fatal(err)
		}
		conn.Close()
	}
	var closed *server.Connz
	wait.Eventually(t, "all clients have left", func() bool {
		left := s.NumClients() == 0
		closed, err = s.Connz(&server.ConnzOptions{State: server.ConnClosed})
		return left && err == nil && len(closed.Conns) >= 128
	})
	if len(closed.Conns) != 128 {
		t.Errorf("the server remembers %d of 200 closed connections, want 128", len(closed.Conns))
	}
}
