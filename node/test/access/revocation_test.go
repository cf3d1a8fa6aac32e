package access_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"
	"golang.org/x/crypto/bcrypt"

	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// httpCaller sends requests with one set of credentials.
type httpCaller struct {
	t             *testing.T
	client        *http.Client
	url           string
	authorization string
}

func newCaller(t *testing.T, n *node.Node, config *tls.Config, http2 bool, authorization string) httpCaller {
	transport := &http.Transport{TLSClientConfig: config.Clone(), ForceAttemptHTTP2: http2}
	t.Cleanup(transport.CloseIdleConnections)
	return httpCaller{t, &http.Client{Transport: transport}, strings.Replace(n.HTTPURL(), "[::]", "127.0.0.1", 1), authorization}
}

func (c httpCaller) get(path string) *http.Response {
	c.t.Helper()
	r, err := http.NewRequestWithContext(c.t.Context(), http.MethodGet, c.url+path, nil)
	if err != nil {
		c.t.Fatal(err)
	}
	r.Header.Set("Authorization", c.authorization)
	resp, err := c.client.Do(r)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { resp.Body.Close() })
	return resp
}

func (c httpCaller) open(path string) io.ReadCloser {
	c.t.Helper()
	resp := c.get(path)
	if resp.StatusCode != http.StatusOK {
		c.t.Fatalf("status of %s = %d, want 200", path, resp.StatusCode)
	}
	return resp.Body
}

// wantEnd fails unless the node ends a response.
func wantEnd(t *testing.T, body io.ReadCloser) {
	t.Helper()
	inTime := context.AfterFunc(wait.Bounded(t), func() { body.Close() })
	_, _ = io.Copy(io.Discard, body)
	if !inTime() {
		t.Fatal("the response outlives its credentials")
	}
}

func wantNextPut(t *testing.T, n *node.Node, watch io.Reader) {
	t.Helper()
	clustertest.Put(t, n, "k", "written-later")
	for lines := bufio.NewScanner(watch); lines.Scan(); {
		if strings.Contains(lines.Text(), "written-later") {
			return
		}
	}
	t.Error("a watch with valid credentials was closed")
}

// TestRevokedHTTPCredentialsEndWatches: removing a token or a user, or changing a password, ends
// the watches that it opened and no others, even if they share an HTTP/2 connection.
func TestRevokedHTTPCredentialsEndWatches(t *testing.T) {
	t.Parallel()
	for _, http2 := range []bool{false, true} {
		t.Run(fmt.Sprint("HTTP/2 ", http2), func(t *testing.T) {
			t.Parallel()
			files := clustertest.NewAuthority(t).Issue()
			config := clustertest.SingleWithHTTP(t)
			config.HTTPTLS = node.HTTPTLS{Cert: files.Cert, Key: files.Key}
			config.HTTPTokenFile = clustertest.TokenFile(t, clustertest.TokenOne+"\n"+clustertest.TokenTwo)
			config.NATSConfig = clustertest.NATSConfigFile(t, usersText(`{user: stays, password: secret}`, `{user: goes, password: secret}`, `{user: changes, password: secret}`))
			n := clustertest.StartReady(t, config)
			c := newCaller(t, n, &tls.Config{RootCAs: poolOf(t, files)}, http2, "")
			watch := func(authorization string) io.ReadCloser {
				c.authorization = authorization
				return c.open("/v1/watch?match=k")
			}
			valid := []io.ReadCloser{watch("Bearer " + clustertest.TokenTwo), watch(basic("stays", "secret"))}
			revoked := []io.ReadCloser{
				watch("Bearer " + clustertest.TokenOne), watch(basic("", clustertest.TokenOne)),
				watch(basic("goes", "secret")), watch(basic("changes", "secret")),
			}
			replace(t, config.HTTPTokenFile, clustertest.TokenTwo)
			replace(t, config.NATSConfig, usersText(`{user: stays, password: secret}`, `{user: changes, password: other}`))
			for _, body := range revoked {
				wantEnd(t, body)
			}
			for _, body := range valid {
				wantNextPut(t, n, body)
			}
		})
	}
}

// TestReplacedCAEndsHTTPAccess: once a CA is replaced, its certificates have no access on the
// connections that they opened earlier.
func TestReplacedCAEndsHTTPAccess(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleWithHTTP(t)
	config.HTTP, config.Certs = "0.0.0.0:0", t.TempDir()
	var files node.RaftTLS
	files.Cert, files.Key, files.CA = certs.Files(config.Certs)
	asNode := func(c *x509.Certificate) { c.DNSNames = []string{"node.watchcast"} }
	clustertest.NewAuthority(t).Into(files, asNode)
	n := clustertest.StartReady(t, config)
	pair, err := tls.LoadX509KeyPair(files.Cert, files.Key)
	if err != nil {
		t.Fatal(err)
	}
	c := newCaller(t, n, &tls.Config{RootCAs: poolOf(t, files), Certificates: []tls.Certificate{pair}}, true, "")
	watch := c.open("/v1/watch?match=k")
	clustertest.NewAuthority(t).Into(files, asNode)
	wantEnd(t, watch)
	if status := c.get("/v1/status").StatusCode; status != http.StatusUnauthorized {
		t.Errorf("status on the old connection = %d, want 401", status)
	}
}

// TestRevokedNATSCredentialsDisconnect: removing an NKey, the user of a certificate, or a CA
// disconnects their clients, also over WebSocket, and no others.
func TestRevokedNATSCredentialsDisconnect(t *testing.T) {
	t.Parallel()
	kept, dropped := clustertest.NewAuthority(t), clustertest.NewAuthority(t)
	files := kept.Issue()
	files.CA = filepath.Join(t.TempDir(), "clients.pem")
	if err := os.WriteFile(files.CA, slices.Concat(kept.PEM, dropped.PEM), 0o600); err != nil {
		t.Fatal(err)
	}
	websocket := freeport.Address(t)
	file := func(users ...string) string {
		return usersText(users...) + strings.Replace(clustertest.TLSBlock(files, true), "verify", "verify_and_map", 1) + fmt.Sprintf("\nwebsocket { listen: %q }", websocket)
	}
	keptKey, keptSign := newNKey(t)
	droppedKey, droppedSign := newNKey(t)
	staying := []string{`{user: stays}`, `{nkey: ` + keptKey + `}`, hashedUser(t, "browser", "secret", bcrypt.MinCost)}
	config := clustertest.SingleInMemory(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, file(append(staying, `{user: goes}`, `{nkey: `+droppedKey+`}`, `{user: former, password: secret}`)...))
	n := clustertest.StartReady(t, config)
	certified := func(by *clustertest.Authority, name string, options ...natsgo.Option) *natsgo.Conn {
		f := by.Issue(func(c *x509.Certificate) { c.DNSNames = []string{name} })
		return clustertest.Connect(t, n.NATSURL(), append(options, natsgo.RootCAs(files.CA), natsgo.ClientCert(f.Cert, f.Key), natsgo.NoReconnect())...)
	}
	browser := func(login natsgo.Option) *natsgo.Conn {
		return clustertest.Connect(t, "ws://"+websocket, login, natsgo.NoReconnect())
	}
	valid := []*natsgo.Conn{certified(kept, "stays"), certified(kept, "x", natsgo.Nkey(keptKey, keptSign)), browser(natsgo.UserInfo("browser", "secret"))}
	removed := []*natsgo.Conn{certified(kept, "goes"), certified(kept, "x", natsgo.Nkey(droppedKey, droppedSign)), browser(natsgo.UserInfo("former", "secret"))}
	untrusted := certified(dropped, "stays")

	replace(t, config.NATSConfig, file(staying...))
	for i, conn := range removed {
		wait.Eventually(t, fmt.Sprintf("client %d of a removed user is disconnected", i), conn.IsClosed)
	}
	if err := untrusted.FlushWithContext(wait.Bounded(t)); err != nil {
		t.Fatalf("while its CA is trusted: %v", err)
	}
	replace(t, files.CA, string(kept.PEM))
	wait.Eventually(t, "the client of the removed CA is disconnected", untrusted.IsClosed)
	for i, conn := range valid {
		if err := conn.FlushWithContext(wait.Bounded(t)); err != nil {
			t.Errorf("client %d with valid credentials: %v", i, err)
		}
	}
}

// TestPasswordRotation follows the steps in docs/guide/security.md. No client that follows them is
// disconnected or rejected, and the old password ends up useless.
func TestPasswordRotation(t *testing.T) {
	t.Parallel()
	user := func(name, password string) string {
		return strings.TrimSuffix(hashedUser(t, name, password, bcrypt.MinCost), "}") + `, keys: {write: ["k"]}}`
	}
	before, after := user("shop", "old"), user("shop-2", "new")
	config := clustertest.SingleWithHTTP(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, usersText(before))
	n := clustertest.StartReady(t, config)
	// start runs a client over NATS and one over HTTP, neither of which reconnects.
	start := func(name, password string) (conn *natsgo.Conn, stillWorks func()) {
		conn = clustertest.Connect(t, n.NATSURL(), natsgo.UserInfo(name, password), natsgo.NoReconnect())
		client := clustertest.ClientOn(t, conn)
		mirror := clustertest.MirrorOf(t, client, "k", nats.WatchOptions{})
		watch := newCaller(t, n, nil, false, basic(name, password)).open("/v1/watch?match=k")
		return conn, func() {
			t.Helper()
			if _, err := client.Put(wait.Bounded(t), "k", []byte(name)); err != nil {
				t.Fatalf("put as %s: %v", name, err)
			}
			mirror.Equals("of "+name, map[string]string{"k": name})
			wantNextPut(t, n, watch)
		}
	}
	old, oldWorks := start("shop", "old")

	replace(t, config.NATSConfig, usersText(before, after))
	wait.Eventually(t, "the second user is accepted", func() bool {
		status, _ := withAuthorization(t, "GET", n.HTTPURL()+"/v1/kv", basic("shop-2", "new"))
		return status != http.StatusUnauthorized
	})
	_, newWorks := start("shop-2", "new")
	oldWorks()

	replace(t, config.NATSConfig, usersText(after))
	wait.Eventually(t, "a client that kept the old password is disconnected", old.IsClosed)
	newWorks()
	if admits(n, natsgo.UserInfo("shop", "old")) {
		t.Error("the old password is still accepted")
	}
}
