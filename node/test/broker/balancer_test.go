package broker_test

import (
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestNoAdvertise: clients learn the addresses of other nodes, unless NoAdvertise is set.
func TestNoAdvertise(t *testing.T) {
	t.Parallel()
	for _, off := range []bool{false, true} {
		n := clustertest.StartCluster(t, 2, clustertest.InMemory, func(c *node.Config) { c.NoAdvertise = off })[0]
		conn := clustertest.Connect(t, n.NATSURL())
		if !off {
			wait.Eventually(t, "the client learns an address", func() bool { return len(conn.DiscoveredServers()) > 0 })
			continue
		}
		for _, conn := range []*natsgo.Conn{conn, clustertest.Connect(t, n.NATSURL())} {
			if got := conn.DiscoveredServers(); len(got) > 0 {
				t.Errorf("discovered servers = %v, want none", got)
			}
		}
	}
}

// TestHealthChecksAreNotLogged: a load balancer that opens a connection to a port with TLS, and
// closes or resets it, causes no warning or error.
func TestHealthChecksAreNotLogged(t *testing.T) {
	t.Parallel()
	files, websocket, log := clustertest.NewAuthority(t).Issue(), freeport.Address(t), &clustertest.Log{}
	block := clustertest.TLSBlock(files, false)
	config := clustertest.SingleWithHTTP(t)
	config.HTTPTLS = node.HTTPTLS{Cert: files.Cert, Key: files.Key}
	config.NATSConfig = clustertest.NATSConfigFile(t, fmt.Sprintf("%s%s\nwebsocket { listen: %q, %s }", clustertest.OneUser, block, websocket, block))
	config.Logger = slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	n := clustertest.StartReady(t, config)
	natsAddress := clustertest.Inside(n).Broker.Server().Addr().String()
	for _, address := range []string{natsAddress, websocket, strings.TrimPrefix(n.HTTPURL(), "https://")} {
		for _, linger := range []int{-1, 0} { // 0 resets the connection, as HAProxy does
			conn, err := net.Dial("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			if address == natsAddress { // otherwise it may end before the handshake starts
				_, _ = conn.Read(make([]byte, 4096))
			}
			_ = conn.(*net.TCPConn).SetLinger(linger)
			conn.Close()
			var lines []string
			wait.Eventually(t, "the debug log mentions the check of "+address, func() bool {
				lines = log.Lines(conn.LocalAddr().String())
				return len(lines) > 0
			})
			for _, line := range lines {
				if !strings.Contains(line, "level=DEBUG") {
					t.Errorf("log = %s, want only debug lines", line)
				}
			}
		}
	}
}
