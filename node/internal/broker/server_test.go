package broker

import (
	"errors"
	"log/slog"
	"net"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
)

// TestAddressTakenAfterCheck: the node recognizes nats-server's fatal error for an address in use, at each listener.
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
		b := &Broker{Server: s}
		b.serving.Go(s.Start)
		if err := awaitServer(fatal, s.ReadyForConnections); !errors.Is(err, errAddressTaken) {
			t.Errorf("%s: error = %v, want %v", name, err, errAddressTaken)
		}
		b.stopServer()
	}
}
