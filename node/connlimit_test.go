package node

import (
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/node/internal/transport"
)

// connectAndSend connects to an address and sends some bytes.
func connectAndSend(t *testing.T, addr, says string) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	conn.Write([]byte(says)) // fails if the connection was refused
	return conn
}

// TestUnknownConnectionsAreLimited: the number of connections that have not proved to be nodes is limited,
// whatever they send. When they close, new ones are accepted. The node logs a refusal once.
func TestUnknownConnectionsAreLimited(t *testing.T) {
	t.Parallel()
	var log logged
	c := single(t)
	c.tuning.OpenFiles = 128
	c.ID, c.Raft, c.Logger = "n1", "127.0.0.1:0", slog.New(slog.NewTextHandler(&log, nil))
	n := lead(t, c)
	port := n.consensus.Port
	addr := port.Addr().String()
	for _, says := range []string{"", "G", "GET /v1/identity HTTP/1.1\r\n", transport.HandshakeMagic, "\x07"} {
		var strangers []net.Conn
		eventually(t, "no more connections are accepted that send "+says, func() bool {
			strangers = append(strangers, connectAndSend(t, addr, says))
			return port.Strangers.Count() == int(port.Strangers.Most)
		})
		for _, conn := range strangers {
			conn.Close()
		}
		eventually(t, "closed connections do not count that sent "+says, func() bool { return port.Strangers.Count() == 0 })
	}
	for range port.Strangers.Most + 1 {
		connectAndSend(t, addr, "")
	}
	eventually(t, "the log says so", func() bool { return len(log.lines("refused a connection: there are too many")) == 1 })
}

// TestNodesDoNotCount: connections between nodes do not count for this limit.
func TestNodesDoNotCount(t *testing.T) {
	t.Parallel()
	for _, n := range clusterOf(t, 3, inMemory) {
		eventually(t, "no unknown connection is left at "+n.ID(), func() bool { return n.consensus.Port.Strangers.Count() == 0 })
	}
}

// TestFullWeb: above the limit of HTTP connections, requests get 503, with and without TLS. Health
// checks still work.
func TestFullWeb(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"http", "https"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := serving(t)
			c.tuning.OpenFiles = 128
			if name == "https" {
				files := newAuthority(t).issue()
				c.HTTPTLS = HTTPTLS{files.Cert, files.Key}
			}
			n := lead(t, c)
			most := n.config.shares.http
			_, addr, _ := strings.Cut(n.HTTPURL(), "://")
			encryption := &tls.Config{InsecureSkipVerify: true}
			client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: encryption}}
			var idle []net.Conn
			for range most * 3 / 4 {
				conn := connectAndSend(t, addr, "")
				if name == "https" {
					conn = tls.Client(conn, encryption)
				}
				if _, err := io.WriteString(conn, "GET /healthz HTTP/1.1\r\nHost: n1\r\n\r\n"); err != nil {
					t.Fatal(err)
				}
				idle = append(idle, conn)
			}
			eventually(t, "they are in", func() bool { return n.web.Connections() == len(idle) })
			get := func(path string) (*http.Response, string) {
				t.Helper()
				resp, err := client.Get(n.HTTPURL() + path)
				if err != nil {
					t.Fatal(err)
				}
				defer resp.Body.Close()
				body, err := io.ReadAll(resp.Body)
				if err != nil {
					t.Error(err)
				}
				return resp, string(body)
			}
			if resp, body := get("/v1/status"); resp.StatusCode != http.StatusServiceUnavailable || !resp.Close || !strings.Contains(body, "too many connections") {
				t.Errorf("%s %s", resp.Status, body)
			}
			for _, path := range []string{"/healthz", "/readyz"} {
				if resp, body := get(path); resp.StatusCode != http.StatusOK || !resp.Close {
					t.Errorf("%s: %s %s", path, resp.Status, body)
				}
			}
			for _, conn := range idle {
				conn.Close()
			}
			eventually(t, "there is room again", func() bool { resp, _ := get("/v1/status"); return resp.StatusCode == http.StatusOK })
		})
	}
}
