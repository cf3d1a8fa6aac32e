package main

import (
	"log/slog"
	"regexp"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
)

// narrowUsers may not subscribe to bundles, and may not list.
const narrowUsers = `authorization { timeout: 30, users = [
	{user: admin, password: p}
	{user: star, password: p, permissions: {publish: ["kv.get.app.*", "kv.put.app.*"], subscribe: ["watch.app.*", "_watch.>", "_INBOX_star.>"]}}
	{user: exact, password: p, permissions: {publish: ["kv.get.app.exact", "kv.put.app.exact"], subscribe: "_INBOX_exact.>"}}
	{user: writer, password: p, permissions: {publish: "kv.put.app.>", subscribe: "_INBOX_writer.>"}}
	{user: listener, password: p, permissions: {publish: "kv.put.app.>", subscribe: ">"}} ] }`

func loginAs(user string, args ...string) []string {
	return append(args, "--user", user, "--password", "p")
}

func TestGuardAppliesToEveryUserWhoMayRead(t *testing.T) {
	t.Parallel()
	users := clitest.TempFile(t, "users.conf", narrowUsers)
	o, err := server.ProcessConfigFile(users)
	if err != nil {
		t.Fatal(err)
	}
	hub, _ := natstest.Serve(t, o)
	for _, external := range []bool{false, true} {
		data := t.TempDir()
		v := newVault(t, func(c *node.Config) {
			c.InMemory, c.DataDir = false, data
			if external {
				c.NATS, c.NATSURL = "", "nats://admin:p@"+hub.Addr().String()
			} else {
				c.NATSConfig = users
			}
		})
		url := v.node.NATSURL()
		if external {
			url = hub.ClientURL()
		}
		for _, user := range []string{"star", "exact"} {
			clitest.Put(t, v.node, "app."+user, ciphertext)
			for _, command := range []string{"put", "hold"} {
				c := clitest.Start(t, commandOf(command), url, loginAs(user, "app."+user, secret)...)
				if code := c.Wait(); code != cli.Usage || !strings.Contains(c.Stderr.String(), "is sealed") {
					t.Fatalf("%s by %s, external NATS: %v; exit code %d: %s", command, user, external, code, c.Stderr)
				}
			}
		}
		v.expect(contentOf(data), ciphertext, secret)
	}
}

// TestPermittedPutLogsNoError: the reads that guard and advise a put stay out of the node's log,
// unlike a denied write.
func TestPermittedPutLogsNoError(t *testing.T) {
	t.Parallel()
	log := new(clitest.Buffer)
	v := newVault(t, func(c *node.Config) {
		c.NATSConfig, c.Logger = clitest.TempFile(t, "users.conf", narrowUsers), slog.New(slog.NewTextHandler(log, nil))
	})
	for _, user := range []string{"writer", "listener", "star", "exact"} {
		v.run(cli.OK, "put", loginAs(user, "app."+user, "v")...)
	}
	if strings.Contains(log.String(), "Violation") {
		t.Fatalf("the node has logged a violation:\n%s", log)
	}
	v.run(cli.Failed, "put", loginAs("writer", "api.get.timeout", "v")...)
	wait.Eventually(t, "the node logs the denied put", func() bool { return strings.Contains(log.String(), "kv.put.api.get.timeout") })
}

func TestImportRejectsTheVariableOfASealedKey(t *testing.T) {
	t.Parallel()
	v := newVault(t)
	v.seal("app.stripe.api_key", "old")
	file := clitest.TempFile(t, "app.env", "STRIPE_API_KEY="+secret)
	for _, flags := range [][]string{nil, {"--dry-run"}, {"--missing"}, {"--delete"}} {
		v.expect(v.run(cli.Usage, "import", append(flags, file, "--prefix", "app")...), "sealed value of app.stripe.api_key", secret)
	}
	v.run(cli.NotFound, "get", "app.STRIPE_API_KEY")
}

func TestMalformedCiphertextReplacesNoPassword(t *testing.T) {
	t.Parallel()
	const complaint = "no identity can open the new value of app.password"
	v := newVault(t)
	v.seal("app.password", "new")
	stored, err := v.node.Get(wait.Bounded(t), "app.password")
	if err != nil {
		t.Fatal(err)
	}
	good := string(stored.Value)
	wrapped := regexp.MustCompile(`.{1,76}`).ReplaceAllString(good, "\n  $0")
	importYAML := func(code int, value string, flags ...string) string {
		t.Helper()
		return v.run(code, "import", append(flags, clitest.TempFile(t, "app.yaml", "host: h\npassword: "+value+"\n"), "--prefix", "app")...)
	}
	malformed := []string{
		">-" + wrapped, wrapped, "'" + ciphertext + "'", good[:len(ciphertext)+100], good[:len(good)-40], `'"` + good + `"'`, "postgres://app:" + good + "@db",
	}
	for _, store := range []func(){func() { v.seal("app.password", secret) }, func() { clitest.Put(t, v.node, "app.password", secret) }} {
		store()
		before := v.node.Revision()
		for _, value := range malformed {
			v.expect(importYAML(cli.Usage, value), complaint)
		}
		v.expect(importYAML(cli.Usage, wrapped, "--dry-run"), complaint)
		if v.node.Revision() != before {
			t.Error("a rejected import has written a key")
		}
	}
	v.expect(importYAML(cli.OK, "|"+wrapped), "written", complaint)
	v.expect(v.run(cli.OK, "get", "app.password", "--identity", v.identity), "new")

	clitest.Delete(t, v.node, "app.password")
	for _, value := range malformed[len(malformed)-2:] { // as a new key
		v.expect(importYAML(cli.Usage, value), complaint)
	}
	v.expect(v.run(cli.Usage, "put", "app.password", ciphertext), complaint)
	v.run(cli.NotFound, "get", "app.password")
}

// TestPutRejectsWhatSealingWouldHide: nobody sees a sealed value again until a consumer fails.
func TestPutRejectsWhatSealingWouldHide(t *testing.T) {
	t.Parallel()
	v := newVault(t)
	for end, rejected := range map[string]bool{"\n": true, "\r\n": true, "\n\n": true, "": false, "\nsecond line\n": false} {
		args := []string{"app.password", "--file", clitest.TempFile(t, "password", secret+end), "--seal", v.public}
		if rejected {
			v.expect(v.run(cli.Usage, "put", args...), "ends with a newline", secret)
			args = append(args, "--keep-newline")
		}
		v.run(cli.OK, "put", args...)
		if got := v.run(cli.OK, "get", "app.password", "--identity", v.identity); got != secret+end {
			t.Errorf("got %q, want %q", got, secret+end)
		}
	}
}

func TestImportThatSealsPrintsThePurge(t *testing.T) {
	t.Parallel()
	v := newVault(t)
	v.seal("app.password", secret)
	v.run(cli.OK, "export", "app.>", v.dir+"/app.yaml")
	v.run(cli.OK, "put", "app.password", secret, "--unseal")
	v.expect(v.run(cli.OK, "import", v.dir+"/app.yaml", "--prefix", "app"), "watchcast history app.password --purge", secret)
	v.expect(v.run(cli.OK, "import", v.dir+"/app.yaml", "--prefix", "app"), "1 unchanged", "--purge")
}

// TestRejectionWithAnIdentityNamesTheKey: a report withholds the cause, but names are not secret.
func TestRejectionWithAnIdentityNamesTheKey(t *testing.T) {
	t.Parallel()
	v := newVault(t)
	v.seal("shop.password", secret)
	clitest.Put(t, v.node, "shop.port", "null")
	template := clitest.TempFile(t, "template", `{{ key "password" }}{{ range keys "*" }}{{ int .Value }}{{ end }}`)
	for prefix, args := range map[string][]string{
		"check":    {"sync", v.dir + "/shop.env", "--check", "false"},
		"format":   {"sync", v.dir + "/shop.toml", "--typed"},
		"template": {"sync", v.dir + "/shop.conf", "--template", template},
		"program":  {"run", "--", "false"},
	} {
		c := v.start(args[0], append([]string{"--identity", v.identity, "--report", prefix, "shop.>"}, args[1:]...)...)
		var verdict string
		c.Await("the rejection is reported", func() bool {
			rollout := v.start("rollout", prefix)
			rollout.Wait()
			verdict = rollout.Stdout.String()
			return strings.Contains(verdict, "failing")
		})
		v.expect(verdict, "shop.port", secret)
		c.Cancel()
		c.Wait()
	}
}
