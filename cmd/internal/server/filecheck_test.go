package server

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestCheckFile: a fault in the config file or its users is reported, but nothing that the flags,
// variables or working directory of the node's service could explain.
func TestCheckFile(t *testing.T) {
	t.Setenv("WATCHCAST_MAX_PAYLOAD", "nonsense") // not the file's fault
	users := func(text string) string {
		return "http-users-only: true\nnats-config: " + clitest.TempFile(t, "users.conf", text)
	}
	const app = "authorization { users = [{user: app, password: secret}] }\n"
	missing := filepath.Join(t.TempDir(), "missing")
	for text, want := range map[string]string{
		"log-levle: debug":                   `did you mean "log-level"`,
		"election-timeout: soon":             "--election-timeout",
		"election-timeout: 1ms":              "--election-timeout is 1ms",
		"id: n4\npeers: {n1: a, n2: b}":      "--peers do not include this node",
		"nats: a:b:c":                        "use host:port",
		"nats: 192.0.2.1":                    "this host does not have that address",
		"nats-config: " + missing:            "--nats-config " + missing,
		users("authorization { usres = [ }"): "--nats-config",

		"":                               "",
		users(app):                       "",
		"peers: {n1: a, n2: b}":          "", // the ID
		"id: n1\npeers: {n1: 127.0.0.1}": "", // the secret
		"nats: 0.0.0.0\nhttp: 0.0.0.0":   "", // users or --insecure
		"http: https://127.0.0.1:8080":   "", // the certificate
		"http-users-only: true":          "", // the users
		"max-clients: 60000":             "", // the limit on open files
		"max-payload: 1":                 "", // overridden
		"nats-config: users.conf":        "", // the working directory
		"version: true":                  "",
		users(app + "tls { cert_file: node.pem, key_file: node.key }"):          "",
		users("authorization { users = [{user: app, password: $APP_SECRET}] }"): "",
	} {
		err := checkFile(clitest.TempFile(t, "watchcast.yaml", text))
		if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q: %v; want %q", text, err, want)
		}
	}
}

// An upgrade must leave a node running if its successor would reject passwords in clear text.
func TestCheckFileRejectsClearText(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "certs")
	clitest.MustRun(t, nil, cli.OK, "certs", dir, "--peers=n1=127.0.0.1")
	for setting, passes := range map[string]bool{"": false, "allow_non_tls: true": true} {
		users := clitest.TempFile(t, "users.conf", "authorization { users = [{user: app, password: secret}] }\n"+setting)
		err := checkFile(clitest.TempFile(t, "watchcast.yaml", fmt.Sprintf("nats: 0.0.0.0\ncerts: %s\nnats-config: %s", filepath.Join(dir, "n1"), users)))
		if (err == nil) != passes || err != nil && !strings.Contains(err.Error(), "allow_non_tls") {
			t.Errorf("with %q: %v", setting, err)
		}
	}
}

// TestCheckIgnoresTheAdminsNodes: --check works in a shell in which WATCHCAST_HTTP is set for the
// admin commands. A listen address there still overrides the file.
func TestCheckIgnoresTheAdminsNodes(t *testing.T) {
	t.Parallel()
	file := clitest.TempFile(t, "watchcast.yaml", "dev: true\nhttp: 8081\n")
	for value, code := range map[string]int{
		"https://10.0.0.1:8080,https://10.0.0.2:8080": cli.OK, "10.0.0.1:8080, 10.0.0.2:8080": cli.OK, "https://10.0.0.1:8080": cli.OK,
		"0.0.0.0:8080": cli.Usage,
	} {
		env := []string{"WATCHCAST_HTTP=" + value, "WATCHCAST_HTTP_CA=ca.pem", "WATCHCAST_SERVER=tls://a", "WATCHCAST_TLSCA=ca.pem", "WATCHCAST_USER=a", "WATCHCAST_PASSWORD=b"}
		clitest.MustRun(t, env, code, "--check", "--config", file)
	}
}

func TestWhichConfigFilesHoldASecret(t *testing.T) {
	t.Setenv("WATCHCAST_CLUSTER_SECRET", "overridden, but still in the file")
	for text, want := range map[string]bool{
		"cluster-secret: 0123456789abcdef": true, "nats-url: [nats://a, 'nats://token@b']": true,
		"nats-publisher-url: nats://u:p@a": true, "join: https://u:p@a:8080": true,
		"#cluster-secret: SECRET": false, "cluster-secret:": false, "nats-url: nats://a\ndata: /srv/node@1": false,
	} {
		if got := inFile(t, text).secretSource != ""; got != want {
			t.Errorf("%q holds a secret: %t, want %t", text, got, want)
		}
	}
}
