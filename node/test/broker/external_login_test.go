package broker_test

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

// newNKey creates an NKey, and returns it with its public key.
func newNKey(t *testing.T, create func() (nkeys.KeyPair, error)) (nkeys.KeyPair, string) {
	t.Helper()
	key, err := create()
	if err != nil {
		t.Fatal(err)
	}
	public, err := key.PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	return key, public
}

// TestNKeysAndClientCertificate: both connections log in with an NKey, and present a client
// certificate to a server that requires one.
func TestNKeysAndClientCertificate(t *testing.T) {
	t.Parallel()
	authority := clustertest.NewAuthority(t)
	broker, own := authority.Issue(), authority.Issue()
	var seeds, public []string
	for range 2 {
		key, name := newNKey(t, nkeys.CreateUser)
		seed, err := key.Seed()
		if err != nil {
			t.Fatal(err)
		}
		seeds, public = append(seeds, clustertest.WriteTemp(t, "seed", seed)), append(public, name)
	}
	addr := freeport.Address(t)
	clustertest.NATSServers(t)(clustertest.NATSConfigFile(t, fmt.Sprintf(`listen: %q, %s, authorization { users: [
		{nkey: %s, permissions: {publish: {deny: ["watch.>", "_watch.>", "kv.>"]}, subscribe: ["kv.>", "_watch.>", "$SRV.>"]}}
		{nkey: %s, permissions: {publish: ["watch.>", "_watch.>"], subscribe: {deny: ">"}}}
		{user: client, password: secret} ] }`, addr, clustertest.TLSBlock(broker, true), public[0], public[1])), addr)

	config := clustertest.Single(t)
	config.NATS, config.NATSURL = "", "tls://"+addr
	config.NATSLogin.NKey, config.NATSPublisherLogin.NKey = seeds[0], seeds[1]
	config.NATSTLS = node.NATSTLS{Cert: own.Cert, Key: own.Key, CA: broker.CA}
	n := clustertest.StartReady(t, config)
	wantServed(t, n, clustertest.Connect(t, "tls://client:secret@"+addr, natsgo.RootCAs(broker.CA), natsgo.ClientCert(own.Cert, own.Key)))

	config.DataDir, config.NATSTLS.Cert, config.NATSTLS.Key = t.TempDir(), "", ""
	if n, err := node.Start(wait.Bounded(t), config); err == nil {
		clustertest.Stop(t, n)
		t.Error("the node started without the client certificate that the NATS server requires")
	} else if strings.Contains(err.Error(), "\n") || !strings.Contains(err.Error(), "connect to the NATS server at tls://"+addr) {
		t.Errorf("start without a certificate = %v, want one line with the server's address", err)
	}
}

// wantServed makes a write over conn, and waits for its event.
func wantServed(t *testing.T, n *node.Node, conn *natsgo.Conn) {
	t.Helper()
	events := clustertest.Subscribe(t, conn, ">")
	revision, err := clustertest.RevisionOf(clustertest.Request(t, conn, "kv.put.k", []byte("v")))
	if err != nil {
		t.Fatal(err)
	}
	events.Seen(revision)
	clustertest.WantValue(t, n, "k", "v", revision)
}

// TestCredentials: both connections log in with files that hold a JWT and its seed. The server
// knows only the operator's key. A user whose JWT was signed by another account is refused.
func TestCredentials(t *testing.T) {
	t.Parallel()
	operator, operatorName := newNKey(t, nkeys.CreateOperator)
	account, accountName := newNKey(t, nkeys.CreateAccount)
	operatorJWT, err := jwt.NewOperatorClaims(operatorName).Encode(operator)
	if err != nil {
		t.Fatal(err)
	}
	accountJWT, err := jwt.NewAccountClaims(accountName).Encode(operator)
	if err != nil {
		t.Fatal(err)
	}
	credentials := func(signer nkeys.KeyPair, set func(*jwt.UserClaims)) string {
		key, name := newNKey(t, nkeys.CreateUser)
		claims := jwt.NewUserClaims(name)
		set(claims)
		token, err := claims.Encode(signer)
		if err != nil {
			t.Fatal(err)
		}
		seed, err := key.Seed()
		if err != nil {
			t.Fatal(err)
		}
		file, err := jwt.FormatUserConfig(token, seed)
		if err != nil {
			t.Fatal(err)
		}
		return clustertest.WriteTemp(t, "user.creds", file)
	}
	service := func(c *jwt.UserClaims) {
		c.Pub.Deny.Add("watch.>", "_watch.>", "kv.>", "$SYS.>")
		c.Sub.Allow.Add("kv.>", "_watch.>", "$SRV.>")
	}
	publisher := func(c *jwt.UserClaims) {
		c.Pub.Allow.Add("watch.>", "_watch.>")
		c.Sub.Deny.Add(">")
	}
	client := func(c *jwt.UserClaims) {
		c.Pub.Deny.Add("watch.>", "_watch.>", "$SYS.>")
		c.Sub.Deny.Add("kv.>")
	}
	addr := freeport.Address(t)
	clustertest.NATSServers(t)(clustertest.NATSConfigFile(t, fmt.Sprintf("listen: %q\noperator: %s\nresolver: MEMORY\nresolver_preload { %s: %s }", addr, operatorJWT, accountName, accountJWT)), addr)

	config := clustertest.Single(t)
	config.NATS, config.NATSURL = "", "nats://"+addr
	config.NATSLogin.Creds, config.NATSPublisherLogin.Creds = credentials(account, service), credentials(account, publisher)
	n := clustertest.StartReady(t, config)
	as := natsgo.UserCredentials(credentials(account, client))
	wantServed(t, n, clustertest.Connect(t, "nats://"+addr, as))
	clustertest.WantClientRules(t, n, "nats://"+addr, as)

	stranger, _ := newNKey(t, nkeys.CreateAccount)
	t.Run("replaced", func(t *testing.T) { // the next connection uses the new content of the file
		replace := func(file string) {
			t.Helper()
			data, err := os.ReadFile(file)
			if err == nil {
				err = os.WriteFile(config.NATSLogin.Creds, data, 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		replace(credentials(stranger, service))
		if err := clustertest.Inside(n).Broker.Service.ForceReconnect(); err != nil {
			t.Fatal(err)
		}
		wait.Eventually(t, "the new credentials are rejected", func() bool {
			return errors.Is(clustertest.Inside(n).Broker.Service.LastError(), natsgo.ErrAuthorization)
		})
		replace(credentials(account, service))
		wantServed(t, n, clustertest.Connect(t, "nats://"+addr, as))
	})
	config.DataDir, config.NATSLogin.Creds = t.TempDir(), credentials(stranger, service)
	if n, err := node.Start(wait.Bounded(t), config); err == nil {
		clustertest.Stop(t, n)
		t.Error("a user without a valid signature is accepted")
	} else if !strings.Contains(err.Error(), "NATS server rejects the credentials of the node's service connection") || strings.Contains(err.Error(), "\n") {
		t.Errorf("start without a valid signature = %v, want one line about the rejected credentials", err)
	}
}

// TestConnectionClosedPermanently: nats.go does not reconnect after some server errors. Here a
// reply's protocol line is too long, although the request's was not. The node shuts down, because
// it would otherwise remain the leader without serving requests.
func TestConnectionClosedPermanently(t *testing.T) {
	t.Parallel()
	const longest = 1024
	broker := oneBroker(t, 0, func(o *server.Options) { o.MaxControlLine = longest })
	c := clustertest.Single(t)
	c.NATS, c.NATSURL = "", broker.ClientURL()
	n := clustertest.StartReady(t, c)
	for i := range 64 {
		clustertest.Put(t, n, "k."+string(rune('0'+i)), strings.Repeat("x", 4<<10)) // so that a list has several chunks
	}
	client := clustertest.Connect(t, broker.ClientURL())
	reply := strings.Repeat("r", longest-len("kv.list  0"))
	// The server's error may be lost with the connection, so retry.
	wait.Eventually(t, "the node shuts down", func() bool {
		if err := client.PublishRequest("kv.list", reply, nil); err != nil {
			t.Fatal(err)
		}
		select {
		case <-n.Failed():
			return true
		default:
			return false
		}
	})
	errstest.OneLine(t, n.Err(), node.ErrBroker, "as service", "maximum control line exceeded", "restart the node")
	if client.IsClosed() {
		t.Error("the client that sent the request was also disconnected")
	}
	_, err := n.Put(wait.Bounded(t), "k", nil)
	errstest.OneLine(t, err, node.ErrBroker)
	clustertest.Stop(t, n)

	n = clustertest.StartReady(t, c)
	clustertest.Stop(t, n)
	if err := n.Err(); err != nil {
		t.Errorf("a cleanly closed node reports the failure %v", err)
	}
}

// TestLoginRefusedTemporarily: the node keeps reconnecting while the server refuses its
// credentials, and resumes once they are accepted again.
func TestLoginRefusedTemporarily(t *testing.T) {
	t.Parallel()
	_, port, err := net.SplitHostPort(freeport.Address(t))
	if err != nil {
		t.Fatal(err)
	}
	run := func(password string) *server.Server {
		return oneBroker(t, 0, func(o *server.Options) {
			if o.Port, err = net.LookupPort("tcp", port); err != nil {
				t.Fatal(err)
			}
			o.Users = []*server.User{{Username: "node", Password: password}}
		})
	}
	broker := run("right")
	c := clustertest.Single(t)
	c.NATS, c.NATSURL = "", "nats://node:right@127.0.0.1:"+port
	n := clustertest.StartReady(t, c)
	broker.Shutdown()
	broker = run("wrong")
	refused := func(conn *natsgo.Conn) bool { return errors.Is(conn.LastError(), natsgo.ErrAuthorization) }
	for range 3 { // nats.go would give up only after the second refusal
		wait.Eventually(t, "both connections are refused", func() bool {
			return refused(clustertest.Inside(n).Broker.Publisher) && refused(clustertest.Inside(n).Broker.Service)
		})
		was := [2]uint64{clustertest.Inside(n).Broker.Publisher.Stats().Reconnects, clustertest.Inside(n).Broker.Service.Stats().Reconnects}
		wait.Eventually(t, "both connections retry", func() bool {
			return clustertest.Inside(n).Broker.Publisher.Stats().Reconnects > was[0] && clustertest.Inside(n).Broker.Service.Stats().Reconnects > was[1]
		})
	}
	broker.Shutdown()
	run("right")
	client := clustertest.Connect(t, c.NATSURL)
	wait.Eventually(t, "a request is served", func() bool {
		reply, err := client.Request("kv.put.k", []byte("v"), wait.Timeout)
		if err != nil {
			return false
		}
		_, err = clustertest.RevisionOf(reply)
		return err == nil
	})
	if err := n.Err(); err != nil {
		t.Error(err)
	}
}
