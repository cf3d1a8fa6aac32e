package http_test

import (
	"bufio"
	"cmp"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/base/logging"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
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

// TestUnknownConnectionsAreLimited: the number of connections that have not authenticated as nodes
// is limited, whatever they send. When they close, new ones are accepted. The node logs one refusal
// per period.
func TestUnknownConnectionsAreLimited(t *testing.T) {
	t.Parallel()
	var log clustertest.Log
	c := clustertest.Single(t)
	clustertest.Tuning(&c).OpenFiles = 128
	c.ID, c.Raft, c.Logger = "n1", "127.0.0.1:0", slog.New(slog.NewTextHandler(&log, nil))
	n := clustertest.StartReady(t, c)
	port := clustertest.Inside(n).Consensus.Port
	addr, began := port.Addr().String(), time.Now()
	for _, says := range []string{"", "G", "GET /v1/identity HTTP/1.1\r\n", transport.HandshakeMagic, "\x07"} {
		var strangers []net.Conn
		wait.Eventually(t, "no more connections are accepted that send "+says, func() bool {
			strangers = append(strangers, connectAndSend(t, addr, says))
			return port.Strangers.Count() == int(port.Strangers.Max)
		})
		for _, conn := range strangers {
			conn.Close()
		}
		wait.Eventually(t, "closed connections do not count that sent "+says, func() bool { return port.Strangers.Count() == 0 })
	}
	for range port.Strangers.Max + 1 {
		connectAndSend(t, addr, "")
	}
	const refusal = "refused a connection: too many are open"
	wait.Eventually(t, "the refused connection is logged", func() bool {
		connectAndSend(t, addr, "") // on a busy host, the first ones may have timed out
		return len(log.Lines(refusal)) > 0
	})
	if lines, most := log.Lines(refusal), 1+int(time.Since(began)/logging.Period); len(lines) > most {
		t.Errorf("logged %q, want at most %d lines", lines, most)
	}
}

// TestPeerConnectionsAreNotLimited: connections between nodes do not count toward this limit.
func TestPeerConnectionsAreNotLimited(t *testing.T) {
	t.Parallel()
	for _, n := range clustertest.StartCluster(t, 3, clustertest.InMemory) {
		wait.Eventually(t, n.ID()+" has started to exchange health reports", func() bool { return clustertest.Inside(n).Verdict().Serving })
		wait.Eventually(t, "no unknown connection is left at "+n.ID(), func() bool { return clustertest.Inside(n).Consensus.Port.Strangers.Count() == 0 })
	}
}

// TestHTTPConnectionLimit: above the HTTP connection limit, requests get 503, with and without TLS.
// Health checks still work.
func TestHTTPConnectionLimit(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"http", "https"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := clustertest.SingleWithHTTP(t)
			clustertest.Tuning(&c).OpenFiles = 128
			if name == "https" {
				files := clustertest.NewAuthority(t).Issue()
				c.HTTPTLS = node.HTTPTLS{Cert: files.Cert, Key: files.Key}
			}
			n := clustertest.StartReady(t, c)
			most := clustertest.Inside(n).MaxHTTPConns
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
			wait.Eventually(t, "the idle connections are accepted", func() bool { return clustertest.Inside(n).Web.Connections() == len(idle) })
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
				t.Errorf("response = %s %s, want 503 and a closed connection", resp.Status, body)
			}
			for _, path := range []string{"/healthz", "/readyz"} {
				if resp, body := get(path); resp.StatusCode != http.StatusOK || !resp.Close {
					t.Errorf("%s: %s %s; want 200 and a closed connection", path, resp.Status, body)
				}
			}
			for _, conn := range idle {
				conn.Close()
			}
			wait.Eventually(t, "connections are accepted again", func() bool { resp, _ := get("/v1/status"); return resp.StatusCode == http.StatusOK })
		})
	}
}

// TestMissingBodyTimesOut: a connection is closed if the client sends a request's headers but not
// its body, with or without a token.
func TestMissingBodyTimesOut(t *testing.T) {
	t.Parallel()
	c := clustertest.SingleWithHTTP(t)
	c.HTTPTokenFile = clustertest.TokenFile(t, clustertest.TokenOne)
	n := clustertest.StartReady(t, c)
	conns := make(map[string]net.Conn)
	for _, request := range []string{"POST /v1/members", "POST /v1/members/n2/promote", "DELETE /v1/members/n2", "GET /v1/status", "GET /healthz", "PUT /v1/nothing"} {
		for _, shown := range []string{"", clustertest.TokenOne} {
			conn, err := net.Dial("tcp", strings.TrimPrefix(n.HTTPURL(), "http://"))
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if err := conn.SetDeadline(time.Now().Add(wait.Timeout)); err != nil {
				t.Fatal(err)
			}
			if _, err := fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: n1\r\nAuthorization: Bearer %s\r\nContent-Type: application/json\r\nContent-Length: 20\r\n\r\n{", request, shown); err != nil {
				t.Fatal(err)
			}
			conns[fmt.Sprint(request, ", token shown: ", shown != "")] = conn
		}
	}
	for request, conn := range conns {
		if said, err := io.ReadAll(conn); err != nil {
			t.Errorf("%s: the connection was not closed: %v, after reading %q", request, err, said)
		}
	}
}

// TestSlowHeaders: a connection is closed if the client does not send the headers of its request.
func TestSlowHeaders(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	conn, err := net.Dial("tcp", strings.TrimPrefix(n.HTTPURL(), "http://"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(wait.Timeout)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(conn, "GET /v1/kv/k HTTP/1.1\r\nHost: local"); err != nil {
		t.Fatal(err)
	}
	if said, err := io.ReadAll(bufio.NewReader(conn)); err != nil {
		t.Errorf("the connection was not closed: %v, after reading %q", err, said)
	}
}

// TestClientsOfFollowersDoNotFillTheRaftPort: four followers have more writers than the leader has
// connections for. A put therefore waits for several commits, which on a busy disk would take longer
// than a follower waits, so the nodes run in memory.
func TestClientsOfFollowersDoNotFillTheRaftPort(t *testing.T) {
	t.Parallel()
	var log clustertest.Log
	nodes := clustertest.StartCluster(t, 5, clustertest.WithHTTP, clustertest.InMemory, func(c *node.Config) {
		clustertest.Tuning(c).OpenFiles, c.Logger = 1024, slog.New(slog.NewTextHandler(io.MultiWriter(&log, t.Output()), nil))
	})
	const followerTimeout = 10 * time.Second
	wait.Unpaused(t, followerTimeout, func() error {
		_, followers := clustertest.Split(t, nodes)
		var writers sync.WaitGroup
		failures := make([]error, 4*80)
		for i := range failures {
			writers.Go(func() { failures[i] = putRepeatedly(followers[i%4].HTTPURL()+"/v1/kv/k", 10) })
		}
		writers.Wait()
		if lines := log.Lines("refused a connection"); len(lines) > 0 {
			t.Fatalf("the nodes logged %q", lines)
		}
		return cmp.Or(failures...)
	})
}

// putRepeatedly sends puts over a connection of its own, and stops at the first failure.
func putRepeatedly(url string, count int) error {
	client := &http.Client{Transport: new(http.Transport)}
	defer client.CloseIdleConnections()
	for range count {
		request, _ := http.NewRequest("PUT", url, nil)
		began := time.Now()
		resp, err := client.Do(request)
		if err != nil {
			return err
		}
		body, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return fmt.Errorf("after %v, a put got %s %s", time.Since(began), resp.Status, body)
		}
	}
	return nil
}

// TestWatchLimitWithFewFiles: if the open-file limit caps the HTTP watches, the error advises
// raising it.
func TestWatchLimitWithFewFiles(t *testing.T) {
	t.Parallel()
	c := clustertest.SingleWithHTTP(t)
	clustertest.Tuning(&c).OpenFiles = 128
	url := clustertest.StartReady(t, c).HTTPURL() + "/v1/watch?match=a"
	for range 9 {
		clustertest.WatchHTTP(t, url, "")
	}
	const want = "its limit of 9 HTTP watches; use another node, or raise the open-file limit"
	if resp, body := clustertest.Fetch(t, "GET", url); resp.StatusCode != http.StatusServiceUnavailable || !strings.Contains(body, want) {
		t.Errorf("response = %s %s; want 503 with %q", resp.Status, body, want)
	}
}
