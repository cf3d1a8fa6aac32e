package access_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// exchange sends bytes to a port, and returns all that it sends until it closes the connection.
func exchange(t *testing.T, address, request string) string {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(time.Minute))
	io.WriteString(conn, request)
	response, err := io.ReadAll(conn)
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		t.Fatalf("the connection stays open after %q, with the response %q", request, response)
	}
	return string(response)
}

// A process without the secret gets nothing from the ports between nodes: no data, no change, and
// nothing that it could send back as a proof.
func TestPortsBetweenNodesNeedTheSecret(t *testing.T) {
	t.Parallel()
	for _, n := range clustertest.StartCluster(t, 2) {
		c := clustertest.ConfigOf(n)
		for _, proof := range []string{"", "salt", "salt 00"} {
			for _, route := range []string{
				"GET /v1/kv/a", "PUT /v1/kv/a", "GET /v1/members", "DELETE /v1/members/n2", "GET /v1/identity", "GET /v1/health", "POST /v1/meet",
			} {
				got := exchange(t, c.Raft, route+" HTTP/1.1\r\nHost: "+c.Raft+"\r\nWatchcast-Secret-Proof: "+proof+"\r\n\r\n")
				if !strings.Contains(got, "cluster secret") || strings.Contains(got, "Proof") {
					t.Errorf("%s with the proof %q: %q; want a rejection", route, proof, got)
				}
			}
			hello := fmt.Sprintf(`{"node":"n9","directory":"d","proof":%q}`, proof)
			got := exchange(t, c.Raft, string(binary.BigEndian.AppendUint16([]byte(transport.HandshakeMagic), uint16(len(hello))))+hello)
			if !strings.HasSuffix(got, `{"node":"","directory":"","cluster":"","refused":"secret"}`) {
				t.Errorf("Raft's handshake with the proof %q: %q; want only a refusal", proof, got)
			}
		}
		for _, first := range []string{`CONNECT {"name":"n9"}`, `INFO {"server_id":"n9"}`, "RS+ $G >"} {
			got := exchange(t, c.Routes, first+"\r\n")
			if !strings.Contains(got, "-ERR") || strings.Contains(got, c.ClusterSecret) {
				t.Errorf("a route that starts with %s: %q; want an error without the secret", first, got)
			}
		}
	}
}

func TestNoPageReachesTheRaftPort(t *testing.T) {
	t.Parallel()
	_, port, _ := net.SplitHostPort(freeport.Address(t))
	name, ip := "localhost:"+port, "127.0.0.1:"+port
	clustertest.StartSeed(t, func(c *node.Config) { c.Raft, c.RaftAdvertise = ip, name })
	const (
		rebound = "Host: rebound.example:7000\r\nUser-Agent: Go-http-client/1.1\r\n"
		browser = "Accept: */*\r\nAccept-Encoding: gzip, deflate\r\n"
		relayed = "Watchcast-Relay: pool\r\n"
		closing = "Connection: close\r\n"
	)
	for what, c := range map[string]struct {
		headers string
		served  bool
	}{
		"form or no-cors POST":        {"Host: " + ip + "\r\nOrigin: null\r\n", false},
		"image":                       {"Host: " + ip + "\r\nSec-Fetch-Site: cross-site\r\n", false},
		"WebSocket":                   {"Host: " + ip + "\r\nOrigin: http://a.example\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n", false},
		"rebinding":                   {rebound + browser, false},
		"rebinding without Accept":    {rebound + "Connection: keep-alive\r\n", false},
		"rebinding through a proxy":   {rebound + "Accept-Encoding: identity\r\n", false},
		"rebinding, posing as relay":  {rebound + browser + relayed, false},
		"node that dials an alias":    {"Host: nodes.example:7000\r\nAccept-Encoding: gzip\r\n" + closing, true},
		"relay of a browser, by name": {"Host: " + name + "\r\n" + browser + relayed + closing, true},
		"relay of a browser, by IP":   {"Host: " + ip + "\r\n" + browser + relayed + closing, true},
	} {
		got := exchange(t, ip, "GET /v1/members HTTP/1.1\r\n"+c.headers+"\r\n")
		if served := strings.Contains(got, "200 OK"); served != c.served {
			t.Errorf("%s: served is %t, want %t: %q", what, served, c.served, got)
		}
	}
}

// The steps under "Add a secret to a running cluster" in docs/guide/cluster.md lead from a cluster that
// cannot have logins to one that has them.
func TestFirstSecret(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, func(c *node.Config) { c.ClusterSecret, c.Insecure = "", true })
	if _, err := clustertest.AwaitLeader(t, nodes).Put(wait.Bounded(t), "a", []byte("kept")); err != nil {
		t.Fatal(err)
	}
	for _, n := range nodes {
		clustertest.Stop(t, n)
	}
	users := clustertest.NATSConfigFile(t, usersText(`{user: app, password: secret}`))
	for what, addLogin := range map[string]func(*node.Config){
		"users":   func(c *node.Config) { c.NATSConfig = users },
		"a token": func(c *node.Config) { c.HTTPTokenFile = clustertest.TokenFile(t, "a-token-of-this-test") },
		"external NATS": func(c *node.Config) {
			c.NATSURL, c.NATS, c.Routes, c.JoinRoutes = "nats://a:b@127.0.0.1:1", "", "", nil
		},
		"only routes": func(c *node.Config) { c.NATSConfig, c.Raft, c.Peers = users, "", nil },
	} {
		t.Run(what, func(t *testing.T) {
			c := clustertest.ConfigOf(nodes[0])
			addLogin(&c)
			wantNoStart(t, c, "any process could bypass it")
		})
	}

	secret := clustertest.WriteTemp(t, "secret", []byte("the first secret of this cluster\n"))
	for i, n := range nodes {
		nodes[i] = clustertest.Restart(t, n, func(c *node.Config) { c.ClusterSecretFile, c.NATSConfig = secret, users })
	}
	if entry, err := clustertest.AwaitLeader(t, nodes).Get(wait.Bounded(t), "a"); err != nil || string(entry.Value) != "kept" {
		t.Errorf("Get = %q, %v; want the value from before", entry.Value, err)
	}
}

// wantNoStart checks that both Check and Start reject a configuration with this text.
func wantNoStart(t *testing.T, c node.Config, text string) {
	t.Helper()
	if err := errors.Join(c.Check()...); err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("Check = %v; want %q", err, text)
	}
	wantStartError(t, c, text)
}

func wantStartError(t *testing.T, c node.Config, text string) {
	t.Helper()
	n, err := node.Start(wait.Bounded(t), c)
	n.Close()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("Start = %v; want %q", err, text)
	}
}
