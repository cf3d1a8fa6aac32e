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
	const page = "docs/sync.md"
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

// TestCanaryRecipe runs the deploy script with a good change, one that the canary rejects, one
// that only the other host rejects, a renamed file, and two deploys that overlap.
func TestCanaryRecipe(t *testing.T) {
	recipe := mustMatch(t, "the recipe", readPage(t, "docs/deploys.md"), "(?s)## Deploy to a canary first\n.*?```sh\n(.*?)```.*?```sh\n(.*?)```")
	syncs := strings.Split(asShop+strings.NewReplacer("/etc/nginx/", "", "\n", "\n"+asShop).Replace(recipe[1]), "\n")
	push := strings.NewReplacer("canary 2", "canary 1", "hosts - 2", "hosts - 1").Replace(recipe[2])
	script, _ := startPipeline(t)
	writeExecutable(t, "deploy", strings.Replace(script, mustMatch(t, "the line to replace", script, "(?m)^push shop .*\n")[0], push, 1))
	canary, rest := startWebHost(t, "canary", syncs[0]), startWebHost(t, "web", syncs[1])
	wantAllServe := func(want string) {
		t.Helper()
		wantExit(t, "watchcast rollout status.shop --wait 1m --expect 2", 0, "2 of 2 are current")
		canary.wantServes(t, want)
		rest.wantServes(t, want)
	}
	writeSite(t, "return 200 first")
	wantExit(t, "./deploy site/", 0, "1 of 1 is current\n1 of 1 is current")
	wantAllServe("first")

	writeSite(t, "retrun 200 second")
	wantExit(t, "./deploy site/", 1, `canary  failing  … unknown directive "retrun"`)
	wantAllServe("first")
	if log := rest.sync.output(); strings.Contains(log, "retrun") {
		t.Errorf("the change went beyond the canary:\n%s", log)
	}

	writeSite(t, "include extra.inc")
	writeExecutable(t, filepath.Join(canary.dir, "extra.inc"), "return 200 third;")
	wantExit(t, "./deploy site/", 1, "1 of 1 is current\nweb  failing  …extra.inc")
	wantAllServe("first")

	writeSite(t, "return 200 fourth")
	wantExit(t, "mv site/hello.conf site/renamed.conf && ./deploy site/", 0, "") // nginx prefers the first file
	wantAllServe("fourth")

	// The good deploy waits for the frozen canary, and the bad one starts in the meantime.
	canary.sync.Signal(syscall.SIGSTOP)
	writeExecutable(t, "good/renamed.conf", "server { include listen.inc; return 200 fifth; }")
	writeExecutable(t, "bad/renamed.conf", "retrun")
	good := start(t, "./deploy", "good/")
	wantExit(t, "until watchcast get shop.canary.renamed.conf | grep fifth; do sleep 0.05; done", 0, "")
	bad := start(t, "./deploy", "bad/")
	bad.waitFor("waiting for")
	canary.sync.Signal(syscall.SIGCONT)
	if good.exit() != 0 || bad.exit() != 1 {
		t.Fatalf("want exit codes 0 and 1:\n%s\n%s", good.output(), bad.output())
	}
	wantAllServe("fifth")
}
