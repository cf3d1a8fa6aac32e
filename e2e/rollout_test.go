//go:build cli

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/proctest"
)

// webHost is an nginx with its own directory and address, and the sync that configures it.
type webHost struct {
	address, dir string
	sync         *process
}

// startWebHost starts nginx, and runs a sync command in its directory. A site listens with "include
// listen.inc".
func startWebHost(t *testing.T, name, sync string) webHost {
	t.Helper()
	dir := t.TempDir()
	h := webHost{address: freeport.Address(t), dir: dir}
	writeExecutable(t, filepath.Join(dir, "nginx.conf"), nginxConfig("include conf.d/*.conf;"))
	writeExecutable(t, filepath.Join(dir, "listen.inc"), "listen "+h.address+";")
	writeExecutable(t, filepath.Join(dir, "nginx"), "#!/bin/sh\nexec "+nginxProgram+" -p "+dir+" -c nginx.conf \"$@\"\n")
	server := start(t, filepath.Join(dir, "nginx"))
	server.waitFor("start worker process")
	t.Cleanup(func() { server.stop() }) // SIGKILL would leave its workers running
	h.sync = start(t, "bash", "-c", fmt.Sprintf("cd %s && PATH=$PWD:$PATH WATCHCAST_REPORT_NAME=%s exec %s", dir, name, sync))
	return h
}

// wantServes does not wait, because the host is current only once nginx serves the change.
func (h webHost) wantServes(t *testing.T, want string) {
	t.Helper()
	if got, err := proctest.StandardOutput(exec.Command("curl", "-s", h.address)); string(got) != want {
		t.Fatalf("response of %s = %q, %v; want %q", h.address, got, err, want)
	}
}

// startDeploying starts a node, and changes to a new directory from which watchcast reaches it.
func startDeploying(t *testing.T, flags ...string) {
	t.Helper()
	n := startNode(t, t.TempDir(), flags...)
	t.Chdir(t.TempDir())
	t.Setenv("PATH", bin+":"+deployDir+":"+os.Getenv("PATH"))
	t.Setenv("NATS_URL", n.url)
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
}

func writeSite(t *testing.T, directives string) {
	t.Helper()
	writeExecutable(t, "site/hello.conf", "server { include listen.inc; "+directives+"; }")
}

func wantExit(t *testing.T, command string, code int, printed string) {
	t.Helper()
	p := start(t, "bash", "-c", command)
	if got := p.exit(); got != code {
		t.Fatalf("%s: exit code %d, want %d:\n%s", command, got, code, p.output())
	}
	p.waitFor(wanted(printed))
}

// TestRolloutWithNginx runs the sessions about rollouts on two hosts, one of which is frozen during
// the push.
func TestRolloutWithNginx(t *testing.T) {
	const page = "docs/guide/sync.md"
	text := strings.ReplaceAll(readPage(t, page), "--expect 40", "--expect 2")
	steps := prompt.Split(mustMatch(t, page, text, "(?s)```console\n([^`]*watchcast rollout .*?)```")[1], -1)[1:]
	startDeploying(t)
	sync, _ := cutCommand(steps[0])
	push, _ := cutCommand(steps[1])
	live, frozen := startWebHost(t, "web-07", sync), startWebHost(t, "web-31", sync)
	writeSite(t, "return 200 hello")
	wantExit(t, push+" && watchcast rollout status.web --wait 1m --expect 2", 0, "2 of 2 are current")
	frozen.wantServes(t, "hello")

	frozen.sync.Signal(syscall.SIGSTOP)
	writeSite(t, "retrun 200 hi")
	for _, step := range steps[1:] {
		command, printed := cutCommand(step)
		if !strings.Contains(printed, "failing") {
			wantExit(t, command, 0, printed)
			continue
		}
		wantExit(t, command, 6, printed)
		frozen.sync.Signal(syscall.SIGCONT)
	}
	live.wantServes(t, "hello")

	writeSite(t, "return 200 hi; listen "+strings.TrimPrefix(os.Getenv("NATS_URL"), "nats://")) // the port is taken
	frozen.sync.Signal(syscall.SIGCONT)
	wantExit(t, push+" && watchcast rollout status.web --wait 1m --expect 2", 6, "watchcast-reload-nginx failed")
}

// TestNginxFolderRecipe deploys a folder to two waiting hosts, and then a change that passes the
// check but cannot be loaded.
func TestNginxFolderRecipe(t *testing.T) {
	recipe := mustMatch(t, "the recipe", readPage(t, "docs/guide/deploys.md"), "(?s)## Deploy nginx's config folder\n.*?```sh\n(.*?)\n```.*?```sh\n(.*?)\n```")
	sync, deploy := asShop+strings.Replace(recipe[1], "/etc/nginx/", "", 1), strings.Replace(recipe[2], "--expect 40", "--expect 2", 1)
	startPipeline(t)
	t.Setenv("GIT_COMMIT", "4f2a9c1")
	first, second := startWebHost(t, "first", sync), startWebHost(t, "second", sync)
	awaitReports(t, 2)

	writeSite(t, "include conf.d/snippets/body.json")
	writeExecutable(t, "site/snippets/body.json", "return 200 hello;") // only --raw lets this through
	wantExit(t, deploy, 0, "2 of 2 are current")
	first.wantServes(t, "hello")
	second.wantServes(t, "hello")

	writeSite(t, "return 200 hi; listen "+strings.TrimPrefix(os.Getenv("NATS_URL"), "nats://")) // the port is taken
	wantExit(t, deploy, 6, "watchcast-reload-nginx failed\nwas rolled back")
	first.wantServes(t, "hello")
	second.wantServes(t, "hello")
}

// TestSpringRecipe delivers a file with profiles and one without, both unchanged.
func TestSpringRecipe(t *testing.T) {
	recipe := mustMatch(t, "the recipe", readPage(t, "docs/guide/deploys.md"), "(?s)### Spring profiles.*?```sh\n(.*?)```")[1]
	startDeploying(t)
	writeExecutable(t, "config/application.yaml", "port: 80\n---\nspring.config.activate.on-profile: test\nport: 81\n")
	writeExecutable(t, "config/application-prod.yaml", "port: 82 # a comment\n")
	succeed(t, "sh", "-ec", strings.Replace(recipe, "/etc/shop/", "host/", 1)+"diff -r -x '.watchcast-*' config host")
	wantExit(t, "watchcast import config/application.yaml --prefix other", 2, "one document per Spring profile")
}

// TestCanaryRecipe runs the two deploys with a good change, one that the canary rejects, one that
// only the other host rejects, and a renamed file.
func TestCanaryRecipe(t *testing.T) {
	recipe := mustMatch(t, "the recipe", readPage(t, "docs/guide/deploys.md"), "(?s)## Deploy to a canary first\n.*?```sh\n(.*?)```.*?```sh\n(.*?)```.*?```sh\n(.*?) \\d+\n")
	syncs := strings.Split(asShop+strings.NewReplacer("/etc/nginx/", "", "\n", "\n"+asShop).Replace(recipe[1]), "\n")
	deploy, revert := recipe[2], recipe[3]
	startPipeline(t)
	canary, rest := startWebHost(t, "canary", syncs[0]), startWebHost(t, "web", syncs[1])
	awaitReports(t, 2)
	wantAllServe := func(want string) {
		t.Helper()
		canary.wantServes(t, want)
		rest.wantServes(t, want)
	}
	writeSite(t, "return 200 first")
	wantExit(t, deploy, 0, "1 of 1 is current\n1 of 1 is current")
	wantAllServe("first")

	writeSite(t, "retrun 200 second")
	wantExit(t, deploy, 6, `canary  failing  … unknown directive "retrun"`)
	wantAllServe("first")
	if log := rest.sync.output(); strings.Contains(log, "retrun") {
		t.Errorf("the change went beyond the canary:\n%s", log)
	}

	writeSite(t, "include extra.inc")
	writeExecutable(t, filepath.Join(canary.dir, "extra.inc"), "return 200 third;")
	failed := start(t, "bash", "-c", deploy)
	if code := failed.exit(); code != 6 {
		t.Fatalf("exit code %d, want 6:\n%s", code, failed.output())
	}
	canary.wantServes(t, "third")
	rest.wantServes(t, "first")
	wantExit(t, revert+" "+failed.waitFor(`--only (\d+)`)[1]+" && watchcast rollout status.shop --wait 1m --expect 2", 0, "2 of 2 are current")
	wantAllServe("first")

	writeSite(t, "return 200 fourth")
	stuck := start(t, "bash", "-c", "mv site/hello.conf site/renamed.conf && "+deploy) // nginx prefers the first file
	if code := stuck.exit(); code != 4 {
		t.Fatalf("after the revert, the exit code is %d, want 4:\n%s", code, stuck.output())
	}
	wantExit(t, stuck.waitFor(`watchcast deploy --prefix .*`)[0]+" && "+deploy, 0, "")
	wantAllServe("fourth")
}
