package access_test

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
	"golang.org/x/crypto/bcrypt"

	"github.com/watchcast/watchcast/internal/base/textfile"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

func hashedUser(t *testing.T, name, password string, cost int) string {
	t.Helper()
	hash, err := bcrypt.GenerateFromPassword([]byte(password), cost)
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf(`{user: %s, password: "%s"}`, name, hash)
}

func newNKey(t *testing.T) (public string, sign natsgo.SignatureHandler) {
	t.Helper()
	key, err := nkeys.CreateUser()
	if err != nil {
		t.Fatal(err)
	}
	if public, err = key.PublicKey(); err != nil {
		t.Fatal(err)
	}
	return public, key.Sign
}

// TestFleetLogsInDespiteWrongPasswords: 600 clients with a hashed password log in over NATS and
// HTTP at a node that has just started, while 300 others use three old ones. Running bcrypt for
// each would take longer than the test waits. It runs alone, because all nodes in a process share
// their turns at bcrypt, and the race detector makes each take seconds.
func TestFleetLogsInDespiteWrongPasswords(t *testing.T) {
	config := clustertest.SingleWithHTTP(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, usersText(hashedUser(t, "app", "secret", bcrypt.DefaultCost)))
	n := clustertest.StartReady(t, config)
	ctx := wait.Bounded(t)
	connect := func(password string) error {
		conn, err := natsgo.Connect(n.NATSURL(), natsgo.UserInfo("app", password), natsgo.Timeout(wait.Timeout))
		if err == nil {
			conn.Close()
		}
		return err
	}
	var clients sync.WaitGroup
	for i := range 300 {
		clients.Go(func() {
			if password := fmt.Sprint("old", i%3); connect(password) == nil {
				t.Errorf("the password %q was accepted", password)
			}
		})
	}
	for range 550 {
		clients.Go(func() {
			if err := connect("secret"); err != nil {
				t.Errorf("NATS login with the right password: %v", err)
			}
		})
	}
	for range 50 {
		clients.Go(func() {
			if status, _ := withAuthorization(t, "GET", n.HTTPURL()+"/v1/status", basic("app", "secret")); status != http.StatusOK {
				t.Errorf("HTTP status with the right password = %d, want 200", status)
			}
		})
	}
	clients.Wait()
	if ctx.Err() != nil {
		t.Errorf("the logins took longer than %v", wait.Timeout)
	}
}

// TestLoginsAgreeWithNATSServer: for each kind of credentials and listener, the node admits the
// same clients as a standalone nats-server with the same file, and as the same users.
func TestLoginsAgreeWithNATSServer(t *testing.T) {
	t.Parallel()
	authority := clustertest.NewAuthority(t)
	files := authority.Issue()
	type name = pkix.AttributeTypeAndValue
	cn, org, unit := asn1.ObjectIdentifier{2, 5, 4, 3}, asn1.ObjectIdentifier{2, 5, 4, 10}, asn1.ObjectIdentifier{2, 5, 4, 11}
	dc, title := asn1.ObjectIdentifier{0, 9, 2342, 19200300, 100, 1, 25}, asn1.ObjectIdentifier{2, 5, 4, 12}
	cert := func(change func(*x509.Certificate)) []natsgo.Option {
		f := authority.Issue(change)
		return []natsgo.Option{natsgo.ClientCert(f.Cert, f.Key)}
	}
	subject := func(names ...name) []natsgo.Option {
		return cert(func(c *x509.Certificate) { c.Subject = pkix.Name{ExtraNames: names} })
	}
	is := func(kind asn1.ObjectIdentifier, value string) name { return name{Type: kind, Value: value} }
	dns := func(names ...string) []natsgo.Option { return cert(func(c *x509.Certificate) { c.DNSNames = names }) }
	stranger := slices.Clip(dns("stranger.example.com"))
	as := func(option natsgo.Option) []natsgo.Option { return append(stranger, option) }
	key, sign := newNKey(t)
	browserKey, browserSign := newNKey(t)
	unknownKey, unknownSign := newNKey(t)

	users := []string{
		`{user: plain, password: secret}`,
		hashedUser(t, "hashed", "secret", bcrypt.MinCost),
		`{user: browser, password: secret, allowed_connection_types: [websocket]}`,
		`{user: standard, password: secret, allowed_connection_types: [STANDARD]}`,
		`{user: leaf, password: secret, allowed_connection_types: [LEAFNODE, IN_PROCESS]}`,
		`{user: both.example.com, password: secret}`,
		`{nkey: ` + key + `}`,
		`{nkey: ` + browserKey + `, allowed_connection_types: [WEBSOCKET]}`,
	}
	var mapped []string
	for _, user := range []string{
		"ann@example.com", "app.example.com", "spiffe://example.com/app", "CN=a,O=x", "O=x,CN=a", " cn = b , o = x y ", "O=x,CN=c",
		`CN=d\\,O\\=x`, `CN=\\65\\ `, "CN=f,OU=1+OU=2", "CN=g,DC=example,DC=com", "CN=h", "CN=i,DC=com",
	} {
		mapped = append(mapped, `{user: "`+user+`"}`)
	}
	mapped = append(mapped, `{user: tcp.example.com, allowed_connection_types: [STANDARD]}`)

	clients := map[string][]natsgo.Option{
		"nothing":                 nil,
		"unknown certificate":     stranger,
		"token":                   as(natsgo.Token("secret")),
		"plain":                   as(natsgo.UserInfo("plain", "secret")),
		"plain, wrong":            as(natsgo.UserInfo("plain", "wrong")),
		"hashed":                  as(natsgo.UserInfo("hashed", "secret")),
		"hashed, empty":           as(natsgo.UserInfo("hashed", "")),
		"browser":                 as(natsgo.UserInfo("browser", "secret")),
		"standard":                as(natsgo.UserInfo("standard", "secret")),
		"posing as a browser":     append(as(natsgo.UserInfo("browser", "secret")), natsgo.Name(" - wid:1")),
		"posing as standard":      append(as(natsgo.UserInfo("standard", "secret")), natsgo.Name(" - cid:1")),
		"leaf":                    as(natsgo.UserInfo("leaf", "secret")),
		"name of a certificate":   as(natsgo.UserInfo("app.example.com", "")),
		"NKey":                    as(natsgo.Nkey(key, sign)),
		"NKey of a browser":       as(natsgo.Nkey(browserKey, browserSign)),
		"NKey, wrong signature":   as(natsgo.Nkey(key, unknownSign)),
		"unknown NKey":            as(natsgo.Nkey(unknownKey, unknownSign)),
		"unknown NKey, password":  append(as(natsgo.Nkey(unknownKey, unknownSign)), natsgo.UserInfo("plain", "secret")),
		"DNS name":                dns("other.example.com", "app.example.com"),
		"DNS name, another user":  append(dns("app.example.com"), natsgo.UserInfo("ann@example.com", "")),
		"DNS name, no password":   dns("both.example.com"),
		"DNS name, password":      append(dns("both.example.com"), natsgo.UserInfo("x", "secret")),
		"DNS name for TCP only":   dns("tcp.example.com", "app.example.com"),
		"subject":                 subject(is(org, "x"), is(cn, "a")),
		"subject, other order":    subject(is(cn, "a"), is(org, "x")),
		"subject with spaces":     subject(is(org, "x y"), is(cn, "b")),
		"subject, reordered":      subject(is(org, "x"), is(cn, "c")),
		"subject, other case":     subject(is(org, "x"), is(cn, "A")),
		"subject, shorter":        subject(is(cn, "a")),
		"subject, longer":         subject(is(unit, "1"), is(org, "x"), is(cn, "a")),
		"subject with a comma":    subject(is(cn, "d,O=x")),
		"subject posing as two":   subject(is(cn, "a,O=x")),
		"subject with escapes":    subject(is(cn, "e ")),
		"subject without a space": subject(is(cn, "e")),
		"subject with a domain":   subject(is(dc, "com"), is(dc, "example"), is(cn, "g")),
		"subject with a title":    subject(is(title, "t"), is(cn, "h")),
		"title and domain":        subject(is(title, "t"), is(dc, "com"), is(cn, "i")),
		"empty subject":           subject(),
		"subject with two units": cert(func(c *x509.Certificate) {
			c.Subject = pkix.Name{CommonName: "f", OrganizationalUnit: []string{"2", "1"}}
		}),
		"email before DNS name": cert(func(c *x509.Certificate) {
			c.EmailAddresses, c.DNSNames = []string{"ann@example.com"}, []string{"app.example.com"}
		}),
		"URI before subject": cert(func(c *x509.Certificate) {
			c.URIs, c.Subject = []*url.URL{{Scheme: "spiffe", Host: "example.com", Path: "/app"}}, pkix.Name{CommonName: "h"}
		}),
	}

	for _, verify := range [][2]string{{"verify", "verify"}, {"verify_and_map", "verify"}, {"verify", "verify_and_map"}, {"verify_and_map", "verify_and_map"}} {
		t.Run(verify[0]+", WebSocket "+verify[1], func(t *testing.T) {
			t.Parallel()
			file := func(websocket string) string {
				block := func(i int) string { return strings.Replace(clustertest.TLSBlock(files, true), "verify", verify[i], 1) }
				all := users
				if verify[0] == "verify_and_map" { // otherwise the node requires passwords
					all = slices.Concat(users, mapped)
				}
				return clustertest.NATSConfigFile(t, fmt.Sprintf("%s%s\nwebsocket { listen: %q, %s }", usersText(all...), block(0), websocket, block(1)))
			}
			config, ourSocket, theirSocket := clustertest.SingleInMemory(t), freeport.Address(t), freeport.Address(t)
			config.NATSConfig = file(ourSocket)
			n := clustertest.StartReady(t, config)
			ours, theirs := clustertest.Inside(n).Broker.Server().(*server.Server), standalone(t, file(theirSocket))
			admitted := 0
			for client, options := range clients {
				options = slices.Concat(options, []natsgo.Option{natsgo.RootCAs(files.CA), natsgo.Timeout(wait.Timeout)})
				for _, urls := range [][2]string{{ours.ClientURL(), theirs.ClientURL()}, {"wss://" + ourSocket, "wss://" + theirSocket}} {
					got, want := loggedInAs(t, ours, urls[0], options), loggedInAs(t, theirs, urls[1], options)
					if got != want {
						t.Errorf("%s at %s: user = %q, want %q", client, urls[0], got, want)
					}
					if got != notAdmitted {
						admitted++
					}
				}
			}
			if admitted < 5 {
				t.Errorf("clients admitted = %d, want at least 5", admitted)
			}
		})
	}
}

func standalone(t *testing.T, file string) *server.Server {
	t.Helper()
	o, err := server.ProcessConfigFile(file)
	if err != nil {
		t.Fatal(err)
	}
	o.Host, o.Port, o.NoSigs, o.AuthTimeout = "127.0.0.1", server.RANDOM_PORT, true, wait.Timeout.Seconds()
	o.Websocket.HandshakeTimeout = wait.Timeout
	s, err := server.NewServer(o)
	if err != nil {
		t.Fatal(err)
	}
	s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	if !s.ReadyForConnections(wait.Timeout) {
		t.Fatal("nats-server did not start")
	}
	return s
}

const notAdmitted = "(refused)"

// loggedInAs returns the user as which a server admits a client, or notAdmitted.
func loggedInAs(t *testing.T, s *server.Server, url string, options []natsgo.Option) string {
	t.Helper()
	conn, err := natsgo.Connect(url, options...)
	if err != nil {
		return notAdmitted
	}
	defer conn.Close()
	id, _ := conn.GetClientID()
	z, err := s.Connz(&server.ConnzOptions{CID: id, Username: true})
	if err != nil || len(z.Conns) != 1 {
		t.Fatalf("Connz = %v, %v; want the client", z, err)
	}
	return z.Conns[0].AuthorizedUser
}

// TestReloadDoesNotWaitForHandshakes: a client that stalls in its TLS handshake does not hold up a
// revocation, and is not told that its credentials are wrong.
func TestReloadDoesNotWaitForHandshakes(t *testing.T) {
	t.Parallel()
	files := clustertest.NewAuthority(t).Issue()
	block := strings.NewReplacer("verify", "verify_and_map", "timeout: 30", "timeout: 3600").Replace(clustertest.TLSBlock(files, true))
	config := clustertest.SingleInMemory(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, usersText(`{user: "CN=node"}`)+block)
	n := clustertest.StartReady(t, config)
	address := clustertest.Inside(n).Broker.Server().Addr().String()
	dial := func() net.Conn {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		if _, err := conn.Read(make([]byte, 4096)); err != nil { // the greeting
			t.Fatal(err)
		}
		return conn
	}
	dial()
	pair, err := tls.LoadX509KeyPair(files.Cert, files.Key)
	if err != nil {
		t.Fatal(err)
	}
	silent := tls.Client(dial(), &tls.Config{RootCAs: poolOf(t, files), ServerName: "127.0.0.1", Certificates: []tls.Certificate{pair}})
	if err := silent.Handshake(); err != nil {
		t.Fatal(err)
	}
	client := clustertest.Connect(t, n.NATSURL(), natsgo.RootCAs(files.CA), natsgo.ClientCert(files.Cert, files.Key), natsgo.NoReconnect())

	replace(t, config.NATSConfig, usersText(`{user: "CN=other"}`)+block)
	wait.Eventually(t, "the client is disconnected", client.IsClosed)
	if said, _ := io.ReadAll(silent); strings.Contains(string(said), "Authorization") {
		t.Errorf("a client that was still connecting received %q, want no authorization error", said)
	}
	replace(t, config.NATSConfig, usersText(`{user: "CN=node"}`)+block)
	wait.Eventually(t, "the next reload takes effect", func() bool {
		return admits(n, natsgo.RootCAs(files.CA), natsgo.ClientCert(files.Cert, files.Key))
	})
}

func poolOf(t *testing.T, files node.RaftTLS) *x509.CertPool {
	t.Helper()
	pool, err := textfile.CertPool(files.CA)
	if err != nil {
		t.Fatal(err)
	}
	return pool
}
