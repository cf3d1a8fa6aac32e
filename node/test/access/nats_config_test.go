package access_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

// TestUnsupportedNATSConfigIsRejected: settings that would be ignored, or would weaken the
// restrictions, are rejected by name. Nothing is started.
func TestUnsupportedNATSConfigIsRejected(t *testing.T) {
	t.Parallel()
	const nkey = "UDXU4RCSJNZOIQHZNWXHXORDPRTGNJAHAHFRGZNEEJCPQTT2M7NLCNF4"
	for _, c := range []struct {
		name, text string
		mentions   []string
	}{
		{"no configuration", `authorization {`, []string{"clients.conf"}},
		{"unknown setting", clustertest.OneUser + `tsl {}`, []string{`"tsl"`, "only authorization, tls, allow_non_tls, websocket and cluster.tls"}},
		{"port", clustertest.OneUser + `port: 4333`, []string{`"port"`, "use --nats"}},
		{"listen", `listen: "0.0.0.0:4333"`, []string{`"listen"`, "use --nats"}},
		{"name", `server_name: b1`, []string{`"server_name"`, "use --id"}},
		{"payload", clustertest.OneUser + `max_payload: 8MB`, []string{`"max_payload"`, "use --max-payload"}},
		{"cluster", clustertest.OneUser + `cluster { name: c, listen: "127.0.0.1:6222" }`, []string{`"cluster"`, "--routes, --join-routes and --cluster-secret"}},
		{"anonymous user", clustertest.OneUser + `no_auth_user: app`, []string{`"no_auth_user"`, "no users"}},
		{"jetstream", clustertest.OneUser + `jetstream {}`, []string{`"jetstream"`, "--nats-url"}},
		{"accounts", `accounts { A { users: [ {user: a, password: b} ] } }`, []string{`"accounts"`, "--nats-url"}},
		{"leafnodes", clustertest.OneUser + `leafnodes { port: 7422 }`, []string{`"leafnodes"`}},
		{"monitoring", clustertest.OneUser + `http: 8222`, []string{`"http"`}},
		{"mappings", clustertest.OneUser + `mappings { "free.>": "watch.>" }`, []string{`"mappings"`}},
		{"capitals", `Authorization { users = [ {user: app, password: secret} ] }`, []string{`"Authorization"`, "write authorization"}},
		{"no users", `authorization { timeout: 2 }`, []string{"no users"}},
		{"nobody", `authorization { users: [] }`, []string{"no users"}},
		{"token", `authorization { token: secret }`, []string{"token", "users"}},
		{"one user", `authorization { user: app, password: secret, permissions: {publish: "a"} }`, []string{"outside of users"}},
		{"no password", `authorization { users = [ {user: app} ] }`, []string{`"app"`, "no password"}},
		{"empty password", `authorization { users = [ {user: app, password: ""} ] }`, []string{`"app"`, "no password"}},
		{"answers", `authorization { users = [ {user: app, password: secret, permissions: {allow_responses: true}} ] }`, []string{`"app"`, "allow_responses", "inboxes"}},
		{"answers by default", `authorization { default_permissions: {allow_responses: {max: 1}}, users = [ {nkey: ` + nkey + `} ] }`, []string{nkey, "allow_responses"}},
		{"proxy", `authorization { proxy_required: true, users = [ {user: app, password: secret} ] }`, []string{"proxy_required"}},
		{"proxied user", `authorization { users = [ {user: app, password: secret, proxy_required: true} ] }`, []string{`"app"`, "proxy_required"}},
		{"a user twice", `authorization { users = [ {user: app, password: a}, {user: app, password: b} ] }`, []string{`"app"`, "uplicate"}},
		{"misspelt permissions", `authorization { users = [ {user: app, password: secret, permissons: {}} ] }`, []string{`"permissons"`}},
		{"bad subject", `authorization { users = [ {user: app, password: secret, permissions: {publish: "a..b"}} ] }`, []string{`"a..b"`}},
		{"websocket without a port", clustertest.OneUser + `websocket { no_tls: true }`, []string{"websocket has no port", "listen"}},
		{"websocket for every page", `websocket { listen: "127.0.0.1:8443" }`, []string{"websocket", "allowed_origins", "users"}},
		{"websocket with a user of its own", `websocket { listen: "127.0.0.1:8443", authorization { user: a, password: b } }`, []string{"websocket sets its own"}},
		{"websocket with a cookie", clustertest.OneUser + `websocket { listen: "127.0.0.1:8443", user_cookie: a }`, []string{"cookie for credentials"}},
		{"no certificate", clustertest.OneUser + `tls { cert_file: "absent.pem", key_file: "absent.key" }`, []string{"absent.pem"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			config := clustertest.Single(t)
			config.NATSConfig = clustertest.NATSConfigFile(t, c.text)
			n, err := node.Start(wait.Bounded(t), config)
			if err == nil {
				clustertest.Stop(t, n)
			}
			errstest.OneLine(t, err, node.ErrConfig, append(c.mentions, "NATSConfig", config.NATSConfig)...)
		})
	}
	t.Run("websocket for others", func(t *testing.T) {
		config := clustertest.Single(t)
		config.NATSConfig = clustertest.NATSConfigFile(t, `websocket { port: 8443, allowed_origins: ["http://localhost"] }`)
		_, err := node.Start(wait.Bounded(t), config)
		errstest.OneLine(t, err, node.ErrConfig, `"0.0.0.0:8443"`, "other hosts can reach", "users", "Insecure")
	})
	t.Run("no file", func(t *testing.T) {
		config := clustertest.Single(t)
		config.NATSConfig = filepath.Join(t.TempDir(), "absent.conf")
		_, err := node.Start(wait.Bounded(t), config)
		errstest.OneLine(t, err, node.ErrConfig, "NATSConfig", config.NATSConfig)
	})
	t.Run("no file but a directory", func(t *testing.T) {
		config := clustertest.Single(t)
		config.NATSConfig = t.TempDir()
		_, err := node.Start(wait.Bounded(t), config)
		errstest.OneLine(t, err, node.ErrConfig, "NATSConfig", config.NATSConfig)
	})
	t.Run("beside brokers of one's own", func(t *testing.T) {
		config := clustertest.Single(t)
		config.NATS, config.NATSURL, config.NATSConfig = "", "nats://"+freeport.Address(t), clustertest.NATSConfigFile(t, clustertest.OneUser)
		_, err := node.Start(wait.Bounded(t), config)
		errstest.OneLine(t, err, node.ErrConfig, "NATSURL", "omit", "NATSConfig")
	})
	t.Run("certificates for routes that are not", func(t *testing.T) {
		files := clustertest.NewAuthority(t).Issue()
		config := clustertest.Single(t)
		config.NATSConfig = clustertest.NATSConfigFile(t, "cluster { "+clustertest.TLSBlock(files, true)+" }")
		_, err := node.Start(wait.Bounded(t), config)
		errstest.OneLine(t, err, node.ErrConfig, "NATSConfig", "cluster", "Routes")
	})
}

// TestCertificateWithByteOrderMark: nats-server reads certificates itself, and does not accept a
// byte order mark.
func TestCertificateWithByteOrderMark(t *testing.T) {
	t.Parallel()
	files := clustertest.NewAuthority(t).Issue()
	cert, err := os.ReadFile(files.Cert)
	if err != nil {
		t.Fatal(err)
	}
	marked := clustertest.WriteTemp(t, "marked.pem", append([]byte("\ufeff"), cert...))
	config := clustertest.Single(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, `tls { cert_file: "`+marked+`", key_file: "`+files.Key+`" }`)
	_, err = node.Start(wait.Bounded(t), config)
	errstest.OneLine(t, err, node.ErrConfig, "saved as UTF-8 without a byte order mark")
}

// TestEncryptedNATSKeyIsRejected: a key with a passphrase is rejected, and the error says why.
func TestEncryptedNATSKeyIsRejected(t *testing.T) {
	t.Parallel()
	files := clustertest.NewAuthority(t).Issue()
	files.Key = clustertest.WriteTemp(t, "locked.pem", []byte("-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n"))
	config := clustertest.Single(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, clustertest.TLSBlock(files, false))
	_, err := node.Start(wait.Bounded(t), config)
	errstest.OneLine(t, err, node.ErrConfig, "the NATS server needs the key without a passphrase")
}
