//go:build cli

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestUsers runs the session in docs/guide/security.md in which a client authenticates with a password.
func TestUsers(t *testing.T) {
	page := readPage(t, "docs/guide/security.md")
	host := furnish(t, loopback(103), "n1") + "1"
	here := strings.NewReplacer("0.0.0.0", host, "n1.example.com", host, "/etc/watchcast/nats", "n1")
	save(t, "clients.conf", here.Replace(configuration(t, page, "clients.conf")))
	t.Setenv("WATCHCAST_HTTP", host+":8080")
	ran := typeCommands(t, here.Replace(sessionWith(t, page, "--nats-config clients.conf")))
	ran[len(ran)-1].waitFor(`Watch-Rev: \d+`)
}

// TestTokens runs the session in docs/guide/security.md in which remote HTTP clients authenticate with a
// token.
func TestTokens(t *testing.T) {
	page := readPage(t, "docs/guide/security.md")
	host := furnish(t, loopback(104), "n1") + "1"
	here := strings.NewReplacer("0.0.0.0", host, "n1.example.com", host)
	t.Setenv("WATCHCAST_NATS", host+":4222")
	ran := typeCommands(t, here.Replace(sessionWith(t, page, "--http-token-file http.token")))
	ran[len(ran)-2].waitFor(`"leader"`)
	ran[len(ran)-1].waitFor(`(?m)^watchcast_`)
}

// TestExternalNATSSessions runs the sessions in docs/guide/external-nats.md, against three servers with
// that page's configuration.
func TestExternalNATSSessions(t *testing.T) {
	page := readPage(t, "docs/guide/external-nats.md")
	names := []string{"b1", "b2", "b3"}
	network := furnish(t, loopback(105), names...)
	here := strings.NewReplacer("@b1", "@"+network+"1", "@b2", "@"+network+"2", "@b3", "@"+network+"3")

	conf := configuration(t, page, "broker.conf")
	conf = strings.Replace(conf, "accounts {\n", "accounts {\n"+configuration(t, page, "history.conf"), 1)
	conf += mustMatch(t, "external-nats.md", page, "`(jetstream {.*})`")[1] + "\n"
	var brokers []*process
	for i, name := range names {
		own := strings.NewReplacer("b1", name, name, "b1").Replace(conf) // its routes lead to the other two
		own = strings.NewReplacer("0.0.0.0", fmt.Sprint(network, i+1), "/etc/nats/server", name, "/var/lib/nats", t.TempDir()).Replace(here.Replace(own))
		save(t, name+".conf", own)
		brokers = append(brokers, start(t, "nats-server", "-c", name+".conf"))
	}
	for _, b := range brokers {
		b.waitFor(`JetStream cluster.* metadata leader`)
	}

	t.Setenv("WATCHCAST_HTTP", network+"1:8080")
	typeCommands(t, here.Replace(sessionWith(t, page, "--nats-tlsca ca.pem")))
	t.Setenv("NATS_URL", "tls://"+network+"1")
	t.Setenv("NATS_CA", "ca.pem")
	typeCommands(t, sessionWith(t, page, "stream add changes"))
	stream := func(args ...string) *process {
		return start(t, natsCLI(), append([]string{"--user", "history", "--password", "change-this-6", "stream"}, args...)...)
	}
	typeCommands(t, "$ nats --user admin --password change-this-3 req kv.put.app.color blue")
	eventually(t, "the stream has the change", func() bool {
		p := stream("get", "changes", "--last-for", "watch.app.color")
		return p.exit() == 0 && strings.Contains(p.output(), "blue")
	})

	// The archive continues while the stream's leader is down for an upgrade.
	leader := slices.Index(names, stream("info", "changes", "--json").waitFor(`"leader": "(b\d)"`)[1])
	brokers[leader].stop()
	t.Setenv("NATS_URL", fmt.Sprint("tls://", network, (leader+1)%3+1))
	eventually(t, "the stream has a change from after its leader stopped", func() bool {
		start(t, natsCLI(), "--user", "admin", "--password", "change-this-3", "req", "kv.put.app.size", "12").exit()
		return stream("get", "changes", "--last-for", "watch.app.size").exit() == 0
	})
}

// furnish changes to a new directory that holds what the docs assume: the binaries are on the path,
// and each host in the network has a certificate in NAME.pem and NAME.key, signed by the CA in
// ca.pem. It returns the network.
func furnish(t *testing.T, network string, names ...string) string {
	t.Helper()
	t.Chdir(t.TempDir())
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	t.Setenv("XDG_CONFIG_HOME", t.TempDir()) // the nats command has its contexts there
	if len(names) == 0 {
		return network
	}
	var peers []string
	for i, name := range names {
		peers = append(peers, fmt.Sprintf("%s=%s%d", name, network, i+1))
	}
	if code := start(t, "watchcast", "certs", ".", "--peers", strings.Join(peers, ",")).exit(); code != 0 {
		t.Fatalf("watchcast certs: exit code %d", code)
	}
	for _, name := range names {
		for _, kind := range []string{".pem", ".key"} {
			if err := os.Rename(filepath.Join(name, "node"+kind), name+kind); err != nil {
				t.Fatal(err)
			}
		}
	}
	return network
}

// typeCommands runs a session's commands in order, and returns their processes. Nodes keep running.
func typeCommands(t *testing.T, text string) []*process {
	t.Helper()
	var typed []*process
	exports := ""
	for _, step := range prompt.Split(text, -1)[1:] {
		command, printed := cutCommand(step)
		if strings.HasPrefix(command, "export ") {
			exports += command + "\n"
			continue
		}
		p := start(t, "bash", "-c", exports+"exec "+command)
		if strings.HasPrefix(command, "watchcast node ") {
			p.waitFor(`is ready`)
		} else if code := p.exit(); code != 0 {
			t.Fatalf("%s: exit code %d", command, code)
		}
		p.waitFor(wanted(printed))
		typed = append(typed, p)
	}
	return typed
}

// sessionWith returns the session on a page that contains this text.
func sessionWith(t *testing.T, page, text string) string {
	t.Helper()
	for _, s := range session.FindAllStringSubmatch(page, -1) {
		if strings.Contains(s[1], text) {
			return s[1]
		}
	}
	t.Fatalf("no session has %q", text)
	return ""
}

// configuration returns the file that a page shows with its name in the first line.
func configuration(t *testing.T, page, name string) string {
	t.Helper()
	return mustMatch(t, name, page, "(?s)```conf\n# "+regexp.QuoteMeta(name)+"\n(.*?)```")[1]
}

func save(t *testing.T, name, text string) {
	t.Helper()
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}
