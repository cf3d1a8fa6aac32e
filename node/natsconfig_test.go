package node

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

// natsConfigFile writes a configuration file for the embedded broker.
func natsConfigFile(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "clients.conf")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// oneUser lets a client take as long to log in as a busy machine needs.
const oneUser = `authorization { timeout: 30, users = [ {user: app, password: secret} ] }` + "\n"

// TestNATSConfigRefused: settings that would be ignored, or that would weaken the restrictions, are
// refused by name. Nothing is started.
func TestNATSConfigRefused(t *testing.T) {
	t.Parallel()
	const nkey = "UDXU4RCSJNZOIQHZNWXHXORDPRTGNJAHAHFRGZNEEJCPQTT2M7NLCNF4"
	for _, c := range []struct {
		name, text string
		mentions   []string
	}{
		{"no configuration", `authorization {`, []string{"clients.conf"}},
		{"unknown setting", oneUser + `tsl {}`, []string{`"tsl"`, "only authorization, tls, websocket and cluster.tls"}},
		{"port", oneUser + `port: 4333`, []string{`"port"`, "give NATS"}},
		{"listen", `listen: "0.0.0.0:4333"`, []string{`"listen"`, "give NATS"}},
		{"name", `server_name: b1`, []string{`"server_name"`, "give ID"}},
		{"payload", oneUser + `max_payload: 8MB`, []string{`"max_payload"`, "give MaxPayload"}},
		{"cluster", oneUser + `cluster { name: c, listen: "127.0.0.1:6222" }`, []string{`"cluster"`, "Routes, JoinRoutes and ClusterSecret"}},
		{"anonymous user", oneUser + `no_auth_user: app`, []string{`"no_auth_user"`, "no users"}},
		{"jetstream", oneUser + `jetstream {}`, []string{`"jetstream"`, "NATSURL"}},
		{"accounts", `accounts { A { users: [ {user: a, password: b} ] } }`, []string{`"accounts"`, "NATSURL"}},
		{"leafnodes", oneUser + `leafnodes { port: 7422 }`, []string{`"leafnodes"`}},
		{"monitoring", oneUser + `http: 8222`, []string{`"http"`}},
		{"mappings", oneUser + `mappings { "free.>": "watch.>" }`, []string{`"mappings"`}},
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
		{"websocket without a port", oneUser + `websocket { no_tls: true }`, []string{"websocket has no port", "listen"}},
		{"websocket for every page", `websocket { listen: "127.0.0.1:8443" }`, []string{"websocket", "allowed_origins", "users"}},
		{"websocket with a user of its own", `websocket { listen: "127.0.0.1:8443", authorization { user: a, password: b } }`, []string{"websocket has credentials of its own"}},
		{"websocket with a cookie", oneUser + `websocket { listen: "127.0.0.1:8443", user_cookie: a }`, []string{"cookie for credentials"}},
		{"no certificate", oneUser + `tls { cert_file: "absent.pem", key_file: "absent.key" }`, []string{"absent.pem"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			config := single(t)
			config.NATSConfig = natsConfigFile(t, c.text)
			n, err := Start(bounded(t), config)
			if err == nil {
				stop(t, n)
			}
			errstest.OneLine(t, err, ErrConfig, append(c.mentions, "NATSConfig", config.NATSConfig)...)
		})
	}
	t.Run("websocket for others", func(t *testing.T) {
		config := single(t)
		config.NATSConfig = natsConfigFile(t, `websocket { port: 8443, allowed_origins: ["http://localhost"] }`)
		_, err := Start(bounded(t), config)
		errstest.OneLine(t, err, ErrConfig, `"0.0.0.0:8443"`, "others can reach", "users", "Insecure")
	})
	t.Run("no file", func(t *testing.T) {
		config := single(t)
		config.NATSConfig = filepath.Join(t.TempDir(), "absent.conf")
		_, err := Start(bounded(t), config)
		errstest.OneLine(t, err, ErrConfig, "NATSConfig", config.NATSConfig)
	})
	t.Run("no file but a directory", func(t *testing.T) {
		config := single(t)
		config.NATSConfig = t.TempDir()
		_, err := Start(bounded(t), config)
		errstest.OneLine(t, err, ErrConfig, "NATSConfig", config.NATSConfig)
	})
	t.Run("beside brokers of one's own", func(t *testing.T) {
		config := single(t)
		config.NATS, config.NATSURL, config.NATSConfig = "", "nats://"+freeport.Address(t), natsConfigFile(t, oneUser)
		_, err := Start(bounded(t), config)
		errstest.OneLine(t, err, ErrConfig, "NATSURL", "leave out", "NATSConfig")
	})
	t.Run("certificates for routes that are not", func(t *testing.T) {
		files := newAuthority(t).issue()
		config := single(t)
		config.NATSConfig = natsConfigFile(t, "cluster { "+tlsBlock(files, true)+" }")
		_, err := Start(bounded(t), config)
		errstest.OneLine(t, err, ErrConfig, "NATSConfig", "cluster", "Routes")
	})
}

// tlsBlock returns a tls section for a configuration file. With mutual it also has a CA, and requires
// client certificates.
func tlsBlock(files RaftTLS, mutual bool) string {
	block := `tls { timeout: 30, cert_file: "` + files.Cert + `", key_file: "` + files.Key + `"`
	if mutual {
		block += `, ca_file: "` + files.CA + `", verify: true`
	}
	return block + " }"
}

// TestMarkedCertificate: nats-server reads certificates itself, and does not accept a byte order mark.
func TestMarkedCertificate(t *testing.T) {
	t.Parallel()
	files := newAuthority(t).issue()
	cert, err := os.ReadFile(files.Cert)
	if err != nil {
		t.Fatal(err)
	}
	marked := write(t, "marked.pem", append([]byte("\ufeff"), cert...))
	config := single(t)
	config.NATSConfig = natsConfigFile(t, `tls { cert_file: "`+marked+`", key_file: "`+files.Key+`" }`)
	_, err = Start(bounded(t), config)
	errstest.OneLine(t, err, ErrConfig, "saved as UTF-8 without a byte order mark")
}

// TestLockedBrokerKey: a key with a passphrase is refused with this reason.
func TestLockedBrokerKey(t *testing.T) {
	t.Parallel()
	files := newAuthority(t).issue()
	files.Key = write(t, "locked.pem", []byte("-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n"))
	config := single(t)
	config.NATSConfig = natsConfigFile(t, tlsBlock(files, false))
	_, err := Start(bounded(t), config)
	errstest.OneLine(t, err, ErrConfig, "the broker needs the key without a passphrase")
}
