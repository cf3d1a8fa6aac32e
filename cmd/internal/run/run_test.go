package run

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/cmd/internal/child"
	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/rollout"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
)

// TestRunRejectsBadInput: each mistake causes a one-line error, and the program does not start.
func TestRunRejectsBadInput(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "same.db.host", "1")
	clitest.Put(t, n, "same.db-host", "2")
	clitest.Put(t, n, "nul.a", "x\x00y")
	clitest.Put(t, n, "long.a", strings.Repeat("x", child.MaxVariableBytes+1))
	for i := range 11 {
		clitest.Put(t, n, "many."+string(rune('a'+i)), strings.Repeat("x", child.MaxVariableBytes))
	}
	clitest.Put(t, n, "sign.+", "1")
	for _, c := range []struct {
		args string
		code int
		want string
	}{
		{"same.> -- echo started", cli.Failed, "the keys same.db-host and same.db.host have the same name, DB_HOST"},
		{"nul.> -- echo started", cli.Failed, "the value of nul.a contains a NUL byte"},
		{"long.> -- echo started", cli.Failed, "the value of long.a is 102401 bytes"},
		{"many.> -- echo started", cli.Failed, "exceed the 1048576 bytes that fit"},
		{"sign.> -- echo started", cli.Failed, "the key sign.+ contains no ASCII letter or digit"},
		{"typo.> -- echo started", cli.Failed, `no key matches "typo.>"`},
		{"typo.> --once -- echo started", cli.Failed, "or pass --allow-empty"},
		{"typo.> --once", cli.Failed, "or pass --allow-empty"},
		{"same -- echo started", cli.Failed, "for the keys under it, pass 'same.>'"},
		{"same.>", cli.Usage, "there is no program; put it after --"},
		{"same.> --", cli.Usage, "there is no command after --"},
		{"same.> -- ./none", cli.Usage, "the command after -- cannot run"},
		{"same.> --signal NONE -- echo started", cli.Usage, "--signal is NONE; pass a name such as HUP"},
		{"same.> --probation 0s -- echo started", cli.Usage, "--probation is 0s"},
		{"same. -- echo started", cli.Usage, "write 'same.>'"},
		{"same.> --wait 10ms -s " + freeport.Address(t) + " -- echo started", cli.Failed, "no node replied within 10ms"},
	} {
		var stdout, stderr bytes.Buffer
		args := strings.Fields(c.args)
		if !strings.Contains(c.args, "-s ") {
			args = append([]string{"-s", n.NATSURL()}, args...)
		}
		code := Run(t.Context(), args, nil, &stdout, &stderr)
		if code != c.code || stdout.Len() > 0 || !strings.Contains(stderr.String(), c.want) {
			t.Errorf("%s: exit code %d, printed %q, stderr %q; want %d, %s", c.args, code, &stdout, &stderr, c.code, c.want)
		}
	}
}

// TestRunPrints: without a program, --once prints the variables as a .env file.
func TestRunPrints(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "app.db.host", "a b")
	var stdout, stderr bytes.Buffer
	code := Run(t.Context(), []string{"-s", n.NATSURL(), "--once", "app.>"}, nil, &stdout, &stderr)
	if code != cli.OK || !strings.HasSuffix(stdout.String(), "DB_HOST='a b'\n") {
		t.Errorf("exit code %d, printed %q, stderr %q", code, &stdout, &stderr)
	}
}

// TestRunReplacesPathOnlyOnPurpose: app.path is rarely meant as the list of program directories.
func TestRunReplacesPathOnlyOnPurpose(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "app.path", "/data")
	clitest.Put(t, n, "meant.PATH", "/none")
	clitest.Put(t, n, "meant.db.path", "/data")
	for _, c := range []struct {
		flags       string
		code        int
		out, stderr string
	}{
		{"app.>", cli.OK, os.Getenv("PATH") + " /data\n", "the variable of app.path is PATH_"},
		{"meant.>", cli.OK, "/none /data\n", ""},
		{"meant.> --probation 1s", cli.OK, "/none /data\n", "--probation has no effect without --cache"},
	} {
		var stdout, stderr bytes.Buffer
		args := append(strings.Fields(c.flags), "-s", n.NATSURL(), "--", "sh", "-c", "echo \"$PATH\" $DB_PATH $PATH_")
		code := Run(t.Context(), args, nil, &stdout, &stderr)
		if code != c.code || stdout.String() != c.out || !strings.Contains(stderr.String(), c.stderr) {
			t.Errorf("%s: exit code %d, printed %q, stderr %q", c.flags, code, &stdout, &stderr)
		}
	}
}

// TestWaitingNamesTheServer: otherwise, nothing would reveal that a command has reached a NATS
// server without nodes.
func TestWaitingNamesTheServer(t *testing.T) {
	t.Parallel()
	other, _ := natstest.Serve(t, &server.Options{Username: "ann", Password: "secret"})
	url := strings.Replace(other.ClientURL(), "//", "//ann:secret@", 1)
	for _, c := range []*clitest.Command{
		clitest.StartReading(t, Run, nil, url, "app.>", "--", "true"),
		clitest.StartReading(t, Hold, nil, url, "k", "v"),
		clitest.StartReading(t, Lock, nil, url, "job", "--", "true"),
	} {
		c.AwaitStderr("waiting for a node")
		c.AwaitStderr(" at " + other.ClientURL())
	}
}

// TestRunAllowsEmpty: with --allow-empty, the last key's variable disappears, and the cache file
// does not bring it back.
func TestRunAllowsEmpty(t *testing.T) {
	t.Parallel()
	n, cache := clitest.StartNode(t), filepath.Join(t.TempDir(), "keys")
	start := func(more ...string) *clitest.Command {
		return clitest.StartReading(t, Run, nil, n.NATSURL(), append([]string{"app.>", "--allow-empty"}, more...)...)
	}
	clitest.Put(t, n, "app.debug", "on")
	if c := start("--cache", cache, "--once"); c.Wait() != cli.OK || !strings.Contains(clitest.ReadFile(cache), "app.debug") {
		t.Fatalf("the key was not saved; stderr %q", c.Stderr)
	}
	c := start("--", "sh", "-c", `echo "${DEBUG-unset}"; test -z "$DEBUG" || exec sleep 600`)
	c.Await("the program starts", func() bool { return c.Stdout.String() != "" })
	clitest.Delete(t, n, "app.debug")
	if code := c.Wait(); code != cli.OK || c.Stdout.String() != "on\nunset\n" {
		t.Errorf("exit code %d, printed %q; want a restart without the variable", code, c.Stdout)
	}
	c = start("--cache", cache, "--once", "--", "sh", "-c", `echo "${DEBUG-unset}"`)
	if code := c.Wait(); code != cli.OK || c.Stdout.String() != "unset\n" || strings.Contains(clitest.ReadFile(cache), "app.debug") {
		t.Errorf("exit code %d, printed %q, saved %q; want neither to have the key", code, c.Stdout, clitest.ReadFile(cache))
	}
	c = clitest.StartReading(t, Run, nil, n.NATSURL(), "app.>", "--cache", cache, "--", "echo", "started")
	if code := c.Wait(); code != cli.Failed || c.Stdout.String() != "" {
		t.Errorf("without the flag: exit code %d, printed %q; want no start from an empty cache file", code, c.Stdout)
	}
}

func TestRunKeepsCase(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "app.no_proxy", "a")
	clitest.Put(t, n, "app.NO_PROXY", "b")
	for want, command := range map[string][]string{"a b\n": {"--", "sh", "-c", "echo $no_proxy $NO_PROXY"}, "NO_PROXY=b\nno_proxy=a\n": nil} {
		var out clitest.Buffer
		code := Run(t.Context(), append([]string{"-s", n.NATSURL(), "app.>", "--once", "--keep-case"}, command...), nil, &out, &out)
		if code != cli.OK || out.String() != want {
			t.Errorf("%q: exit code %d, printed %q; want %q", command, code, &out, want)
		}
	}
}

func TestRunTyped(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	for key, value := range map[string]string{"pin": `"1234"`, "password": "null", "org%2Eexample": "[1]"} {
		clitest.Put(t, n, "app."+key, value)
	}
	for flags, want := range map[string]string{
		"--typed -- printenv PIN PASSWORD ORG_EXAMPLE": "1234\n\n[1]\n",
		"-- printenv PIN PASSWORD":                     "\"1234\"\nnull\n",
	} {
		c := clitest.StartReading(t, Run, nil, n.NATSURL(), strings.Fields("app.> "+flags)...)
		if code := c.Wait(); code != cli.OK || c.Stdout.String() != want {
			t.Errorf("%s: exit code %d, printed %q; want %q", flags, code, c.Stdout, want)
		}
	}
}

// TestLockDoesNotRestartRun: the program also stays current for rollout, and the cache file gets no
// lock.
func TestLockDoesNotRestartRun(t *testing.T) {
	t.Parallel()
	n, cache := clitest.StartNode(t), filepath.Join(t.TempDir(), "keys")
	clitest.Put(t, n, "shop.db.lock.timeout", "5")
	lock := func(name string) *clitest.Command {
		c := clitest.StartReading(t, Lock, nil, n.NATSURL(), name, "--ttl", "1h", "--", "sh", "-c", "echo held; exec sleep 600")
		c.Await("the lock is held", func() bool { return c.Stdout.String() != "" })
		return c
	}
	first := lock("shop.jobs")
	c := clitest.StartReading(t, Run, nil, n.NATSURL(), "shop.>", "--report", "status", "--cache", cache, "--",
		"sh", "-c", "env | grep -E '^(DB|JOBS|MAIL)_LOCK_'; exec sleep 600")
	awaitCurrent := func() {
		c.Await("rollout succeeds", func() bool {
			return rollout.Rollout(t.Context(), []string{"-s", n.NATSURL(), "status", "--expect", "1"}, io.Discard, io.Discard) == cli.OK
		})
	}
	awaitCurrent()
	second := lock("shop.mail")
	awaitCurrent()
	first.Cancel()
	first.Wait()
	awaitCurrent()
	c.Await("the keys are saved", func() bool { return clitest.ReadFile(cache) != "" })
	for _, c := range []*clitest.Command{c, second} {
		c.Cancel()
		c.Wait()
	}
	if got, saved := c.Stdout.String(), clitest.ReadFile(cache); got != "DB_LOCK_TIMEOUT=5\n" || strings.Count(saved, ".lock.") != 1 {
		t.Errorf("the program printed %q, and the cache file has %s", got, saved)
	}
}

// TestLaterLayerWinsAVariable: two keys of different layers with one variable do not stop run.
func TestLaterLayerWinsAVariable(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "file.server.port", "80")
	clitest.Put(t, n, "env.SERVER_PORT", "8080")
	for layers, want := range map[string]string{"file.> env.>": "8080\n", "env.> file.>": "80\n"} {
		c := clitest.StartReading(t, Run, nil, n.NATSURL(), strings.Fields(layers+" -- printenv SERVER_PORT")...)
		if code := c.Wait(); code != cli.OK || c.Stdout.String() != want {
			t.Errorf("%s: exit code %d, printed %q; want %q", layers, code, c.Stdout, want)
		}
	}
}
