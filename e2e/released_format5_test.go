//go:build released

package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/nats"
)

// importAtomically sets a number of keys under the prefix app to a value, with this version's
// command.
func (n node) importAtomically(keys int, value string) (output string, err error) {
	var file strings.Builder
	for i := range keys {
		fmt.Fprintf(&file, "k%d: %s\n", i, value)
	}
	command := exec.Command(filepath.Join(bin, "watchcast"), "import", "-", "-f", "yaml", "--prefix", "app", "--atomic", "-s", n.url, "--timeout", waitTimeout.String())
	command.Stdin = strings.NewReader(file.String())
	out, err := proctest.CombinedOutput(command)
	return string(out), err
}

// TestUpgradeToFormat5: a large batch changes nothing while a released node is the leader or a
// follower. After the switch, that node cannot rejoin.
func TestUpgradeToFormat5(t *testing.T) {
	t.Parallel()
	m, watchcast := newMachines(t), filepath.Join(bin, "watchcast")
	const election = "--election-timeout=2s" // so that the chosen leader stays on a busy host
	old := m.start(released(t, "node"), 0, election)
	m.start(filepath.Join(bin, "node"), 1, election)
	m.start(filepath.Join(bin, "node"), 2, election)
	for i := range 3 {
		m.awaitReady(i)
	}
	for leader, want := range []string{"the leader", "n1"} {
		run(t, watchcast, "transfer", fmt.Sprintf("n%d", leader+1), "--http", m.HTTP[leader])
		out, _ := m.all().importAtomically(200, "new")
		mustMatch(t, "an atomic import", out, want+` runs an older version.*nothing was changed`)
	}
	m.wantSameState("after the rejected imports", fsm.PrefixHistoryFormat)

	old.stop()
	upgraded := m.start(filepath.Join(bin, "node"), 0, election)
	m.awaitReady(0)
	if out, err := m.all().importAtomically(200, "new"); err != nil {
		t.Fatalf("after the upgrade: %v\n%s", err, out)
	}
	m.wantSameState("after the switch", fsm.PrefixHistoryFormat) // backups keep that format
	upgraded.stop()
	old = m.start(released(t, "node"), 0)
	if code := old.exit(); code == 0 {
		t.Error("the release accepts format 5")
	}
	mustMatch(t, "the released node", old.output(), `newer version`)
}

// TestReleasedMirrorsTakeALargeBatch: the release's mirrors go from one whole configuration to the
// next.
func TestReleasedMirrorsTakeALargeBatch(t *testing.T) {
	t.Parallel()
	n, source, mirror := startNode(t, t.TempDir()), released(t, "source"), filepath.Join(t.TempDir(), "mirror")
	deploy := func(value string) {
		t.Helper()
		if out, err := n.importAtomically(nats.MaxLargeOperations, value); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
	}
	program, err := filepath.Abs("testdata/released_mirror.go")
	if err != nil {
		t.Fatal(err)
	}
	run(t, "go", "build", "-C", source, "-gcflags=github.com/watchcast/watchcast/...=-l -dwarf=false", "-o", mirror, program) // the flags of tools/released
	commands := map[string]*exec.Cmd{"Go": exec.Command(mirror, n.url, "app.>")}
	if release(t) >= v04 {
		commands["JavaScript"] = exec.Command("node", filepath.Join(source, "clients/javascript/bin/mirror.js"), httpURL(n), "app.>")
		commands["Python"] = exec.Command("/usr/bin/python3", "-m", "watchcast", httpURL(n), "app.>")
		commands["Python"].Env = append(os.Environ(), "PYTHONPATH="+filepath.Join(source, "clients/python"))
	}
	deploy("v1")
	mirrors := make(map[string]*proctest.Process)
	for language, command := range commands {
		mirrors[language] = proctest.Start(t, command)
		mirrors[language].AwaitStdout(`"v1".*\n`)
	}
	deploy("v2")
	for language, p := range mirrors {
		p.AwaitStdout(`"v2".*\n`)
		for line := range strings.Lines(p.Stdout.String()) {
			var state map[string]string
			if err := json.Unmarshal([]byte(line), &state); err != nil || strings.Count(line, `"`+state["app.k0"]+`"`) != nats.MaxLargeOperations {
				t.Errorf("the %s mirror shows a part of a batch: %.200s, %v", language, line, err)
			}
		}
	}
}
