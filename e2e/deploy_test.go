//go:build cli

package e2e

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// asShop is the start of a command that runs as the user of the shop's hosts.
const asShop = "env WATCHCAST_USER=shop "

// startPipeline starts a node with the users of docs/guide/production.md, and logs in as shop-ci.
func startPipeline(t *testing.T) {
	t.Helper()
	users := mustMatch(t, "the users", readPage(t, "docs/guide/production.md"), "(?ms)^authorization {\n.*?^}\n")[0]
	config := filepath.Join(t.TempDir(), "users.conf")
	save(t, config, regexp.MustCompile(`\$\(cat \S+\)`).ReplaceAllString(users, "example"))
	startDeploying(t, "--nats-config", config)
	t.Setenv("WATCHCAST_USER", "shop-ci")
	t.Setenv("WATCHCAST_PASSWORD", "example")
}

// TestDeployFromCI runs the manual's commands with a first deploy to waiting hosts, a change that only
// the second host rejects, one that also seals a key, and a file that cannot be read.
func TestDeployFromCI(t *testing.T) {
	blocks := mustMatch(t, "the commands", readPage(t, "docs/guide/deploys.md"), "(?s)## Deploy from CI\n.*?```sh\n(.*?)\n```.*?```sh\n(.*?)\n```")
	deploy, sync := blocks[1], blocks[2]
	if !strings.Contains(readPage(t, "README.md"), deploy) {
		t.Errorf("the README lacks %s", deploy)
	}
	startPipeline(t)
	t.Setenv("GIT_COMMIT", "4f2a9c1")
	writeExecutable(t, "first/validate", "#!/bin/sh\n")
	writeExecutable(t, "second/validate", "#!/bin/sh\n! grep PORT=none \"$1\"\n")
	wantExit(t, "age-keygen -o shop.key && age-keygen -y shop.key > shop.pub", 0, "")
	for _, host := range []string{"first", "second"} {
		start(t, "sh", "-c", "cd "+host+" && cp ../shop.key . && exec "+asShop+sync+" --report-name "+host)
	}
	awaitReports(t, 2)
	wantFiles := func(want string, hosts ...string) {
		t.Helper()
		for _, host := range hosts {
			if got := succeed(t, "sh", "-c", "grep -v '^#' "+host+"/web.env | xargs"); got != want+"\n" {
				t.Fatalf("%s has %q, want %q", host, got, want)
			}
		}
	}

	writeExecutable(t, "config/web.yaml", "{port: 8000, token: clear}")
	wantExit(t, deploy, 0, "2 keys written\n2 of 2 are current")
	wantFiles("PORT=8000 TOKEN=clear", "first", "second")
	wantExit(t, "watchcast history 'shop.>'", 0, "4f2a9c1")

	save(t, "config/web.yaml", "{port: none, debug: true}")
	wantExit(t, deploy, 6, "second  failing … the check failed\nrolling back\nwas rolled back")
	wantFiles("PORT=8000 TOKEN=clear", "second")
	wantExit(t, deploy+" --dry-run --exit-code", 5, "")

	// The key is sealed for a moment, to get its ciphertext.
	wantExit(t, `watchcast put shop.web.token secret --seal shop.pub && echo "{port: none, token: '$(watchcast export 'shop.web.>' --format json | grep -o 'watchcast-sealed[^"]*')'}" > config/web.yaml`+
		" && watchcast put shop.web.token clear --unseal && watchcast rollout status.shop --wait 1m --expect 2", 0, "")
	wantExit(t, deploy, 6, "restored the clear text of shop.web.token")

	save(t, "config/web.yaml", "{port: ")
	wantExit(t, deploy, 2, "web.yaml")

	save(t, "config/web.yaml", "{port: 9000}")
	wantExit(t, deploy+" | true", 0, "") // a closed output does not end it
	wantFiles("PORT=9000", "first", "second")
}

// awaitReports waits until a number of hosts report, because a deploy knows of no others.
func awaitReports(t *testing.T, hosts int) {
	t.Helper()
	wantExit(t, fmt.Sprintf("until [ $(watchcast list --keys 'status.shop.>' | wc -l) -ge %d ]; do sleep 0.05; done", hosts), 0, "")
}
