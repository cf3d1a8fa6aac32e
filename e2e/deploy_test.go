//go:build cli

package e2e

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// asShop is the start of a command that runs as the user of the shop's hosts.
const asShop = "env WATCHCAST_USER=shop "

// startPipeline starts a node with the users of docs/production.md, and logs in as shop-ci. It
// returns the manual's deploy script, for two hosts, and the command of a host.
func startPipeline(t *testing.T) (script, sync string) {
	t.Helper()
	blocks := mustMatch(t, "the script", readPage(t, "docs/deploys.md"), "(?s)## Deploy from CI\n.*?```sh\n(.*?)```.*?```sh\n(.*?)\n```")
	users := mustMatch(t, "the users", readPage(t, "docs/production.md"), "(?ms)^authorization {\n.*?^}\n")[0]
	config := filepath.Join(t.TempDir(), "users.conf")
	save(t, config, regexp.MustCompile(`\$\(cat \S+\)`).ReplaceAllString(users, "example"))
	startDeploying(t, "--nats-config", config)
	t.Setenv("WATCHCAST_USER", "shop-ci")
	t.Setenv("WATCHCAST_PASSWORD", "example")
	return strings.ReplaceAll(blocks[1], "hosts=40", "hosts=2"), blocks[2]
}

// TestDeployFromCI runs the manual's script with a good change, one that only the second host
// rejects, a file that cannot be imported, and a rollback that does not help.
func TestDeployFromCI(t *testing.T) {
	script, sync := startPipeline(t)
	writeExecutable(t, "deploy", script)
	writeExecutable(t, "first/validate", "#!/bin/sh\n")
	writeExecutable(t, "second/validate", "#!/bin/sh\n! grep PORT=none \"$1\"\n")
	wantExit(t, "age-keygen -o shop.key && age-keygen -y shop.key > shop.pub && watchcast put shop.db.password secret --seal shop.pub", 0, "")
	hosts := make(map[string]*process)
	for _, host := range []string{"first", "second"} {
		hosts[host] = start(t, "sh", "-c", "cd "+host+" && cp ../shop.key . && exec "+asShop+sync)
	}
	wantEverywhere := func(want string) {
		t.Helper()
		for _, command := range []string{"watchcast run 'shop.>' --identity shop.key --once", "cat first/shop.env", "cat second/shop.env"} {
			if got := succeed(t, "sh", "-c", command+" | grep -v '^#' | xargs"); got != "DB_PASSWORD=secret "+want+"\n" {
				t.Fatalf("%s prints %q, want the password and %q", command, got, want)
			}
		}
	}

	save(t, "shop.yaml", "{port: 8000, workers: 4}")
	wantExit(t, "./deploy shop.yaml", 0, "2 keys written\n2 of 2 are current")
	wantEverywhere("PORT=8000 WORKERS=4")

	save(t, "shop.yaml", "{port: none, debug: true}")
	wantExit(t, "./deploy shop.yaml", 1, "failing … the check failed\nrolling back\n2 of 2 are current")
	hosts["second"].waitFor("PORT=none")
	wantEverywhere("PORT=8000 WORKERS=4")

	save(t, "shop.yaml", "{port: ")
	wantExit(t, "./deploy shop.yaml", 1, "nothing to change")

	save(t, "shop.yaml", "{port: 9000}")
	wantExit(t, "sh deploy shop.yaml", 0, "2 of 2 are current")
	wantEverywhere("PORT=9000")

	save(t, "shop.yaml", "{port: none, workers: 8}")
	wantExit(t, "watchcast put shop.port none && ./deploy shop.yaml", 2, "the rollback is not confirmed")
}
