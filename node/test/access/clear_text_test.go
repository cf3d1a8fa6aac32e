package access_test

import (
	"crypto/x509"
	"log/slog"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

const allowNonTLS = "\nallow_non_tls: true\n"

// publicWithCerts returns a node with Certs whose NATS port other hosts can reach, and those files.
func publicWithCerts(t *testing.T) (c node.Config, files node.RaftTLS) {
	c = clustertest.Single(t)
	c.NATS, c.Certs = "0.0.0.0:0", t.TempDir()
	files.Cert, files.Key, files.CA = certs.Files(c.Certs)
	clustertest.NewAuthority(t).Into(files, func(c *x509.Certificate) { c.DNSNames = []string{"node.watchcast"} })
	return c, files
}

func TestCertsRejectPasswordsInClearText(t *testing.T) {
	t.Parallel()
	public, files := publicWithCerts(t)
	user, tls := clustertest.OneUser, clustertest.TLSBlock(files, false)+"\n"
	websocket := func(host, more string) string { return `websocket { listen: "` + host + `:-1"` + "\n" + more + " }" }
	for name, c := range map[string]struct {
		text   string
		change func(*node.Config)
		want   string // in the error
	}{
		"no tls":               {user, nil, "or set allow_non_tls: true"},
		"a false setting":      {user + "allow_non_tls: false", nil, "add tls { cert_file"},
		"Insecure":             {user, func(c *node.Config) { c.Insecure = true }, "allow_non_tls"},
		"no host":              {user, func(c *node.Config) { c.NATS = ":0" }, "allow_non_tls"},
		"websocket":            {user + tls + websocket("0.0.0.0", ""), nil, "or set no_tls: true"},
		"optional certificate": {user + clustertest.TLSBlock(files, true) + allowNonTLS, nil, "would admit clients without one"},

		"tls":                {text: user + tls},
		"allowed":            {text: user + allowNonTLS},
		"only NKeys":         {text: onlyNKey},
		"loopback":           {text: user, change: func(c *node.Config) { c.NATS = "127.0.0.1:0" }},
		"no listener":        {text: user, change: func(c *node.Config) { c.NATS = node.Off }},
		"no Certs":           {text: user, change: func(c *node.Config) { c.Certs = "" }},
		"loopback websocket": {text: user + tls + websocket("127.0.0.1", "")},
		"websocket with tls": {text: user + tls + websocket("0.0.0.0", tls)},
		"allowed websocket":  {text: user + tls + websocket("0.0.0.0", "no_tls: true")},
	} {
		t.Run(name, func(t *testing.T) {
			config := public
			config.NATSConfig = clustertest.NATSConfigFile(t, c.text)
			if c.change != nil {
				c.change(&config)
			}
			if c.want != "" {
				wantNoStart(t, config, c.want)
			} else if errs := config.Check(); len(errs) > 0 {
				t.Errorf("Check = %v", errs)
			}
		})
	}
}

func TestReloadKeepsPasswordsEncrypted(t *testing.T) {
	t.Parallel()
	block := clustertest.TLSBlock(clustertest.NewAuthority(t).Issue(), false)
	for name, c := range map[string]struct{ before, after, want string }{
		"tls is removed":           {clustertest.OneUser + block, clustertest.OneUser, "or set allow_non_tls: true"},
		"the setting is removed":   {clustertest.OneUser + allowNonTLS, clustertest.OneUser, "or set allow_non_tls: true"},
		"first users":              {"", clustertest.OneUser, "or set allow_non_tls: true"},
		"first passwords with tls": {onlyNKey, clustertest.OneUser + block, "takes effect only after a restart"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config, _ := publicWithCerts(t)
			log := &clustertest.Log{}
			config.Logger, config.Insecure, config.NATSConfig = slog.New(slog.NewTextHandler(log, nil)), true, clustertest.NATSConfigFile(t, c.before)
			n := clustertest.StartReady(t, config)
			replace(t, config.NATSConfig, c.after)
			wait.Eventually(t, "the file is rejected", clustertest.Inside(n).Broker.RejectsUsers)
			if log.Lines(c.want) == nil {
				t.Errorf("the log lacks %q: %q", c.want, log.Lines("cannot use"))
			}
		})
	}
}

// TestClientsMoveToTLSOneAtATime: with both tls and allow_non_tls, either kind of client logs in and
// receives events, also across a reload.
func TestClientsMoveToTLSOneAtATime(t *testing.T) {
	t.Parallel()
	config, _ := publicWithCerts(t)
	files := clustertest.NewAuthority(t).Issue()
	both := clustertest.TLSBlock(files, false) + allowNonTLS
	config.NATSConfig = clustertest.NATSConfigFile(t, clustertest.OneUser+both)
	n := clustertest.StartReady(t, config)
	url := "nats://127.0.0.1" + n.NATSURL()[strings.LastIndex(n.NATSURL(), ":"):]
	login := natsgo.UserInfo("app", "secret")
	plain := clustertest.Connect(t, url, login, natsgo.NoReconnect())
	encrypted := clustertest.Connect(t, url, login, natsgo.NoReconnect(), natsgo.RootCAs(files.CA))
	if _, err := encrypted.TLSConnectionState(); err != nil {
		t.Fatal(err)
	}
	replace(t, config.NATSConfig, usersText("{user: app, password: secret}", "{user: late, password: secret}")+both)
	wait.Eventually(t, "the new user logs in", func() bool {
		conn, err := natsgo.Connect(url, natsgo.UserInfo("late", "secret"))
		conn.Close()
		return err == nil
	})
	for _, conn := range []*natsgo.Conn{plain, encrypted} {
		events, err := conn.SubscribeSync("watch.k")
		if err != nil {
			t.Fatal(err)
		}
		clustertest.Request(t, conn, "kv.put.k", nil)
		if _, err := events.NextMsg(wait.Timeout); err != nil {
			t.Error(err)
		}
	}
}
