//go:build cli

package e2e

import (
	"path/filepath"
	"testing"
)

// TestDeployFromCI runs the manual's script with the rights that it names: alone, and as two
// pipelines that have planned changes to different keys.
func TestDeployFromCI(t *testing.T) {
	script := mustMatch(t, "the script", readPage(t, "docs/deploys.md"), "(?s)## Deploy from CI\n.*?```sh\n(.*?)```")[1]
	rights := mustMatch(t, "the rights", readPage(t, "docs/deploys.md"), "(?s)## Deploy from CI\n.*?`(write: .*?)`")[1]
	users := filepath.Join(t.TempDir(), "users.conf")
	writeExecutable(t, users, "authorization { users = [{user: ci, password: example, keys: {"+rights+"}}] }")
	startDeploying(t, "--nats-config", users)
	t.Setenv("WATCHCAST_USER", "ci")
	t.Setenv("WATCHCAST_PASSWORD", "example")
	writeExecutable(t, "deploy", script)
	wantExit(t, `seq -f 'k%g: old' 300 > app.yaml && ./deploy`, 0, "300 keys written")
	wantExit(t, `./deploy`, 0, "0 keys written")

	// Each pipeline waits in jq until both have planned.
	wantExit(t, `for k in k1 k2; do mkdir $k; sed "s/^$k: old/$k: new/" app.yaml > $k/app.yaml; mkfifo $k/go; done`, 0, "")
	var pipelines []*process
	for _, dir := range []string{"k1", "k2"} {
		p := start(t, "sh", "-c", "cd "+dir+` && jq() { echo planned >&2; read -r _ < go; command jq "$@"; } && . ../deploy`)
		p.waitFor("planned")
		pipelines = append(pipelines, p)
	}
	wantExit(t, `echo > k1/go; echo > k2/go`, 0, "")
	if first, second := pipelines[0].exit(), pipelines[1].exit(); min(first, second) != 0 || max(first, second) != 4 {
		t.Errorf("the pipelines exited with %d and %d, want 0 and 4:\n%s%s", first, second, pipelines[0].output(), pipelines[1].output())
	}
	wantExit(t, `watchcast export 'app.>' | grep -c new`, 0, "1\n")
}
