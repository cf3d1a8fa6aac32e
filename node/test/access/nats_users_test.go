package access_test

import (
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"math/big"
	"net"
	"net/url"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// everyKind returns a configuration with one user of each kind, each with full permissions.
func everyKind(t *testing.T) (file string, users map[string]natsgo.Option) {
	t.Helper()
	keys := make([]nkeys.KeyPair, 2)
	public := make([]string, 2)
	for i := range keys {
		var err error
		if keys[i], err = nkeys.CreateUser(); err != nil {
			t.Fatal(err)
		}
		if public[i], err = keys[i].PublicKey(); err != nil {
			t.Fatal(err)
		}
	}
	all := `{publish: {allow: [">", "watch.>", "_watch.>", "_watch.ack"]}, subscribe: {allow: [">", "kv.>", "kv.> q", "kv.put.*"]}}`
	file = clustertest.NATSConfigFile(t, fmt.Sprintf(`authorization {
		users = [
			{user: plain, password: secret}
			{user: all, password: secret, permissions: %s}
			{nkey: %s}
			{nkey: %s, permissions: %s}
		]
	}`, all, public[0], public[1], all))
	return file, map[string]natsgo.Option{
		"without permissions":         natsgo.UserInfo("plain", "secret"),
		"with all":                    natsgo.UserInfo("all", "secret"),
		"by key, without permissions": natsgo.Nkey(public[0], keys[0].Sign),
		"by key, with all":            natsgo.Nkey(public[1], keys[1].Sign),
	}
}

// TestUsersAreRestrictedLikeAllClients: the operator's users have the same restrictions as all
// clients, whatever the configuration permits. A client without credentials is refused.
func TestUsersAreRestrictedLikeAllClients(t *testing.T) {
	t.Parallel()
	file, users := everyKind(t)
	config := clustertest.Single(t)
	config.NATS, config.NATSConfig = "0.0.0.0:0", file // allowed without Insecure
	n := clustertest.StartReady(t, config)
	for name, option := range users {
		t.Run(name, func(t *testing.T) { clustertest.WantClientRules(t, n, local(t, n), option) })
	}
	for name, options := range map[string][]natsgo.Option{
		"no credentials": nil,
		"wrong password": {natsgo.UserInfo("all", "wrong")},
		"no password":    {natsgo.UserInfo("all", "")},
		"unknown user":   {natsgo.UserInfo("nobody", "secret")},
		"node's user":    {natsgo.UserInfo("publisher", "")},
	} {
		conn, err := natsgo.Connect(local(t, n), options...)
		if err == nil {
			conn.Close()
		}
		if !errors.Is(err, natsgo.ErrAuthorization) {
			t.Errorf("%s: %v; want the connection refused", name, err)
		}
	}
}

// local returns the URL at which this host reaches a node that listens on all addresses.
func local(t *testing.T, n *node.Node) string {
	t.Helper()
	u, err := url.Parse(n.NATSURL())
	if err != nil {
		t.Fatal(err)
	}
	return u.Scheme + "://" + net.JoinHostPort("127.0.0.1", u.Port())
}

// TestSampleUsers runs the configuration in docs/guide/security.md: a user for one prefix can use only
// that, and clients need TLS.
func TestSampleUsers(t *testing.T) {
	t.Parallel()
	authority := clustertest.NewAuthority(t)
	files := authority.Issue()
	watcher, err := nkeys.CreateUser()
	if err != nil {
		t.Fatal(err)
	}
	public, err := watcher.PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	config := clustertest.Single(t)
	config.NATS = "0.0.0.0:0"
	config.NATSConfig = clustertest.SampleConfig(t, "clients.conf",
		"/etc/watchcast/nats.pem", files.Cert, "/etc/watchcast/nats.key", files.Key,
		"UDXU4RCSJNZOIQHZNWXHXORDPRTGNJAHAHFRGZNEEJCPQTT2M7NLCNF4", public)
	n := clustertest.StartReady(t, config)
	url := local(t, n)
	if !strings.HasPrefix(n.NATSURL(), "tls://") {
		t.Errorf("the URL for clients is %s, want tls://", n.NATSURL())
	}
	ca := natsgo.RootCAs(files.CA)

	if conn, err := natsgo.Connect(strings.Replace(url, "tls://", "nats://", 1), natsgo.UserInfo("app", "change-this-2")); err == nil {
		conn.Close()
		t.Error("a client connected without verifying the NATS server")
	}

	option, refused := clustertest.Refusals()
	app := clustertest.Connect(t, url, ca, option, natsgo.UserInfo("app", "change-this-2"), natsgo.CustomInboxPrefix("_INBOX_app"))
	clustertest.WantOnlyApp(t, n, app, refused)

	option, refused = clustertest.Refusals()
	sees := clustertest.Connect(t, url, ca, option, natsgo.Nkey(public, watcher.Sign))
	events, err := sees.SubscribeSync("watch.>")
	if err != nil {
		t.Fatal(err)
	}
	if err := sees.Publish("kv.put.app.x", nil); err != nil {
		t.Fatal(err)
	}
	clustertest.WantRefusal(t, refused, "publish", "kv.put.app.x")
	clustertest.Put(t, n, "other.k", "v")
	if m, err := events.NextMsgWithContext(wait.Bounded(t)); err != nil || m.Subject != "watch.other.k" {
		t.Errorf("the user with full read access received %v, %v; want watch.other.k", m, err)
	}
}

// TestNATSCertificateReload: the NATS server picks up a replaced certificate without a restart, and
// ignores an invalid one.
func TestNATSCertificateReload(t *testing.T) {
	t.Parallel()
	authority := clustertest.NewAuthority(t)
	numbered := func(number int64) func(*x509.Certificate) {
		return func(c *x509.Certificate) { c.SerialNumber = big.NewInt(number) }
	}
	files := authority.Issue(numbered(1))
	log := &clustertest.Log{}
	config := clustertest.Single(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, clustertest.OneUser+clustertest.TLSBlock(files, false))
	config.Logger = slog.New(slog.NewTextHandler(log, nil))
	n := clustertest.StartReady(t, config)
	shown := func() int64 {
		conn := clustertest.Connect(t, n.NATSURL(), natsgo.RootCAs(files.CA), natsgo.UserInfo("app", "secret"))
		defer conn.Close()
		state, err := conn.TLSConnectionState()
		if err != nil {
			t.Fatal(err)
		}
		return state.PeerCertificates[0].SerialNumber.Int64()
	}
	if number := shown(); number != 1 {
		t.Fatalf("the certificate's serial number is %d, want 1", number)
	}
	authority.Into(files, numbered(2)) // not atomic: the old certificate stays in use until all files are replaced
	wait.Eventually(t, "the server presents the new certificate", func() bool { return shown() == 2 })
	clustertest.NewAuthority(t).Into(node.RaftTLS{Cert: files.Cert + ".other", Key: files.Key, CA: files.CA + ".other"}) // the key does not match
	wait.Eventually(t, "the invalid key is logged", func() bool {
		if number := shown(); number != 2 {
			t.Fatalf("the certificate's serial number is %d, want 2", number)
		}
		return len(log.Lines("cannot use the new NATS TLS files")) > 0
	})
}

// TestClientCertificates: if the file requires it, clients need a certificate.
func TestClientCertificates(t *testing.T) {
	t.Parallel()
	authority := clustertest.NewAuthority(t)
	files := authority.Issue()
	config := clustertest.Single(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, clustertest.OneUser+clustertest.TLSBlock(files, true))
	n := clustertest.StartReady(t, config)
	user, ca := natsgo.UserInfo("app", "secret"), natsgo.RootCAs(files.CA)
	good, strange := authority.Issue(), clustertest.NewAuthority(t).Issue()
	conn := clustertest.Connect(t, n.NATSURL(), user, ca, natsgo.ClientCert(good.Cert, good.Key))
	if _, err := clustertest.RevisionOf(clustertest.Request(t, conn, "kv.put.k", nil)); err != nil {
		t.Error(err)
	}
	for name, options := range map[string][]natsgo.Option{
		"no certificate":            {user, ca},
		"a stranger's certificate":  {user, ca, natsgo.ClientCert(strange.Cert, strange.Key)},
		"certificate, but no user":  {ca, natsgo.ClientCert(good.Cert, good.Key)},
		"another CA for the broker": {user, natsgo.RootCAs(strange.CA), natsgo.ClientCert(good.Cert, good.Key)},
	} {
		if conn, err := natsgo.Connect(n.NATSURL(), options...); err == nil {
			conn.Close()
			t.Errorf("%s is accepted", name)
		}
	}
}

// TestSecureRoutes: two nodes with route certificates forward events on non-loopback addresses. A
// NATS server without a certificate cannot connect.
func TestSecureRoutes(t *testing.T) {
	t.Parallel()
	authority := clustertest.NewAuthority(t)
	var nodes []*node.Node
	for _, config := range clustertest.ClusterConfigs(t, 3) {
		files := authority.Issue()
		if config.ID == "n3" {
			files = clustertest.NewAuthority(t).Issue()
		}
		config.NATSConfig = clustertest.NATSConfigFile(t, "cluster { "+clustertest.TLSBlock(files, true)+" }")
		nodes = append(nodes, clustertest.Start(t, config))
	}
	for _, n := range nodes {
		clustertest.WaitReady(t, n)
	}
	for _, n := range nodes[:2] { // the first beacon may disconnect subscribers
		wait.Eventually(t, n.ID()+" hears the leader", clustertest.Inside(n).Publishing.HearsLeader)
	}
	near, strange := spy(t, nodes[1], "word", ""), spy(t, nodes[2], "word", "")
	conn := clustertest.Connect(t, nodes[0].NATSURL())
	wait.Eventually(t, "the message reaches the second NATS server", func() bool {
		if err := conn.Publish("word", nil); err != nil {
			t.Fatal(err)
		}
		return len(near) > 0
	})
	wait.Eventually(t, "the route is refused", func() bool { return clustertest.Inside(nodes[2]).Broker.Server().NumRoutes() == 0 })
	if len(strange) > 0 {
		t.Error("the message also reached a NATS server whose certificate is from another CA")
	}
}
