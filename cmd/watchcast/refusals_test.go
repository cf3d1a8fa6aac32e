package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/watch"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/nodetest"
)

// wantOutcome runs a command line, and checks its exit code and that it prints text.
func wantOutcome(t *testing.T, line string, code int, text string) {
	t.Helper()
	var output clitest.Buffer
	if got := dispatch(wait.Bounded(t), clitest.Fields(line), &output, &output); got != code || !strings.Contains(output.String(), text) {
		t.Errorf("%s: exit code %d, output %q; want %d and %q", line, got, &output, code, text)
	}
}

func TestMisspelledVariableIsAUsageError(t *testing.T) {
	n := nodetest.Start(t)
	t.Setenv("NATS_URL", n.NATSURL())
	t.Setenv("WATCHCAST_HTTP", n.HTTPURL())
	for _, c := range []struct{ variable, line, meant string }{
		{"SERVR", "put k v", "SERVER"},
		{"SERVER_S", "put k v", "SERVER"},
		{"SAEL", "put k v", "SEAL"},
		{"KVROOT", "get k", "KV_ROOT"},
		{"SERVR", "restore state.backup", "SERVER"},
		{"HTPP", "remove n2", "HTTP"},
	} {
		t.Run(c.variable, func(t *testing.T) {
			t.Setenv("WATCHCAST_"+c.variable, "x")
			wantOutcome(t, c.line, cli.Usage, "rename it to WATCHCAST_"+c.meant+",")
			wantOutcome(t, "health", cli.OK, "ready") // a typo must not take a running node out of service
		})
	}
	wantOutcome(t, "get k", cli.NotFound, "")
}

// TestNoVariableIsTakenForATypo: one environment can hold the variables of all commands, and those
// that they set for their children.
func TestNoVariableIsTakenForATypo(t *testing.T) {
	apps := []*kong.Application{cli.Describe(t.Context(), watch.Subscriber)}
	for _, name := range commands {
		if app := cli.Describe(t.Context(), commandOf(name)); app != nil {
			apps = append(apps, app)
		}
	}
	variables := slices.Clone(cli.ChangeVariables)
	for name := range strings.FieldsSeq("LOCK_KEY LOCK_REVISION JOB_FLAGS JOB_FROM_KEYS JOB_IDS JOB_OPENED SUPERVISED EXPLICIT_DATA") {
		variables = append(variables, "WATCHCAST_"+name)
	}
	for _, app := range apps {
		for _, f := range app.Flags {
			variables = append(variables, f.Envs...)
		}
	}
	slices.Sort(variables)
	for _, variable := range slices.Compact(variables) {
		t.Run(variable, func(t *testing.T) {
			t.Setenv(variable, "x")
			for _, app := range apps {
				if err := cli.CheckVariables(app, "SERVER", "CONTEXT"); err != nil && app.Name != "watchcast node" {
					t.Errorf("%s: %v", app.Name, err)
				}
			}
		})
	}
}

func TestDashIsNeverAFileName(t *testing.T) {
	n := nodetest.Start(t)
	t.Setenv("NATS_URL", n.NATSURL())
	t.Setenv("WATCHCAST_HTTP", n.HTTPURL())
	t.Chdir(t.TempDir())
	for _, line := range []string{
		"backup -", "restore -", "list --backup=-", "get k --backup=-", "put k --file=-", "sync app.> - --once", "run app.> --cache=- -- true",
		"certs - --peers n1=127.0.0.1", "hold k -", "node --dev --nats 127.0.0.1:0 --http off --write-log=-",
	} {
		wantOutcome(t, line, cli.Usage, " is -, but ")
	}
	if files, err := os.ReadDir("."); err != nil || len(files) > 0 {
		t.Errorf("the commands have left %v, %v", files, err)
	}
	wantOutcome(t, "backup ./-", cli.OK, "./-: ")
}

func TestAdminCommandsRejectASecondCluster(t *testing.T) {
	local, staging := nodetest.Start(t), nodetest.Start(t)
	file := filepath.Join(t.TempDir(), "state.backup")
	clitest.Put(t, local, "k", "production")
	t.Setenv("WATCHCAST_HTTP", local.HTTPURL())
	t.Setenv("WATCHCAST_SERVER", staging.NATSURL())
	clitest.Put(t, staging, "k", "staging")
	wantOutcome(t, "backup "+file+" --http "+staging.HTTPURL(), cli.OK, "")
	for _, line := range []string{
		"restore " + file, "restore --only k " + file, "backup --force " + file, "retention off",
		"add n2 127.0.0.1:1", "promote n2", "demote n2", "remove n2", "transfer", "leave",
		"clients k", "status --timeout 1m", "members --timeout 1m", "health --timeout 1m", "top", "compare", "retention",
	} {
		wantOutcome(t, line, cli.Failed, "belongs to another cluster than")
	}
	wantOutcome(t, "get k -s "+local.NATSURL(), cli.OK, "production")
	wantOutcome(t, "members --http "+local.HTTPURL(), cli.OK, "leader")
	wantOutcome(t, "restart -- false", cli.Failed, "exit status 1")
	wantOutcome(t, "backup --force "+file+" --http="+local.HTTPURL(), cli.OK, "")
	for _, server := range []string{local.NATSURL(), freeport.Address(t)} {
		t.Setenv("WATCHCAST_SERVER", server)
		wantOutcome(t, "restore "+file, cli.OK, "restored 1 keys")
		wantOutcome(t, "members", cli.OK, "leader")
	}
}

func TestAdminCommandsAcceptAListOfNodes(t *testing.T) {
	n, dead := nodetest.Start(t), freeport.Address(t)
	t.Setenv("WATCHCAST_HTTP", dead+", "+n.HTTPURL())
	wantOutcome(t, "members", cli.OK, "leader")
	wantOutcome(t, "leave", cli.Usage, "acts on one")
	wantOutcome(t, "restart --http "+dead+","+n.HTTPURL()+" -- true", cli.Usage, "acts on one")
	wantOutcome(t, "status --http "+n.HTTPURL()+",non:sense", cli.Usage, `--http is "non:sense"`)
	wantOutcome(t, "status --http "+dead+","+freeport.Address(t), cli.Failed, "cannot reach a node at "+dead)
}
