package connect_test

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/filesync"
	"github.com/watchcast/watchcast/cmd/internal/history"
	"github.com/watchcast/watchcast/cmd/internal/keys"
	"github.com/watchcast/watchcast/cmd/internal/run"
	"github.com/watchcast/watchcast/cmd/internal/watch"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// nodeWithPassword starts a node whose user app has the password "old", and returns a function that
// changes it to "new".
func nodeWithPassword(t *testing.T) (n *node.Node, change func()) {
	users := func(password string) string {
		return `authorization { users = [{user: app, password: ` + password + `, keys: {write: [app, svc, job]}}] }`
	}
	file := clitest.TempFile(t, "users.conf", users("old"))
	n = nodetest.Start(t, func(c *node.Config) { c.NATSConfig = file })
	clitest.Put(t, n, "app.color", "blue")
	return n, func() {
		if err := os.Rename(clitest.TempFile(t, "users.conf", users("new")), file); err != nil {
			t.Fatal(err)
		}
	}
}

// commands are the long-running commands, all connected to one node.
type commands struct {
	sync, watch, run, hold, holdProgram, holder, waiter *clitest.Command
	synced                                              string // the file that sync writes
}

func startCommands(t *testing.T, n *node.Node, login ...string) (c commands) {
	start := func(command clitest.ReadingCommand, ready string, args ...string) *clitest.Command {
		s := clitest.StartReading(t, command, nil, n.NATSURL(), append(append([]string{"-v", "--user", "app"}, login...), args...)...)
		s.AwaitStderr(ready)
		return s
	}
	withoutInput := func(command func(context.Context, []string, io.Writer, io.Writer) int) clitest.ReadingCommand {
		return func(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) int {
			return command(ctx, args, stdout, stderr)
		}
	}
	const program = `echo "started $COLOR" >&2; exec sleep 1000`
	c.synced = filepath.Join(t.TempDir(), "app.env")
	c.sync = start(withoutInput(filesync.Sync), "connected", "app.>", c.synced)
	c.sync.Await("the file is written", func() bool { return strings.Contains(clitest.ReadFile(c.synced), "blue") })
	c.watch = start(withoutInput(watch.Watch), "changes follow", "app.>")
	c.run = start(run.Run, "started blue", "app.>", "--", "sh", "-c", program)
	c.hold = start(run.Hold, "connected", "svc.a", "up")
	c.holdProgram = start(run.Hold, "started", "svc.b", "up", "--", "sh", "-c", program)
	c.holder = start(run.Lock, "started", "job", "--ttl", "10m", "--", "sh", "-c", program)
	c.waiter = start(run.Lock, "waiting for", "job", "--ttl", "10m", "--", "sh", "-c", program)
	return c
}

// TestCommandsPickUpANewPassword: every long-running command reports that it is rejected, and
// continues once its --password-file is updated.
func TestCommandsPickUpANewPassword(t *testing.T) {
	t.Parallel()
	n, change := nodeWithPassword(t)
	file := clitest.TempFile(t, "password", "old\r\n")
	c := startCommands(t, n, "--password-file", file)
	all := []*clitest.Command{c.sync, c.watch, c.run, c.hold, c.holdProgram, c.holder, c.waiter}
	change()
	for _, s := range all {
		s.AwaitStderr("retrying until the server accepts the credentials in " + file)
	}
	clitest.WriteFile(t, file, "")
	c.sync.AwaitStderr("using the previous password")
	clitest.Put(t, n, "app.color", "green")
	clitest.WriteFile(t, file, "new\n")
	for _, s := range all {
		s.AwaitStderr("reconnected")
	}
	c.sync.Await("sync applies the change", func() bool { return strings.Contains(clitest.ReadFile(c.synced), "green") })
	c.watch.Await("watch prints the change", func() bool { return strings.Contains(c.watch.Stdout.String(), "green") })
	c.run.AwaitStderr("started green")
	c.holder.Cancel()
	c.waiter.AwaitStderr("started")
	for _, s := range all {
		s.Cancel()
		if s != c.holder {
			s.Wait()
		}
	}
	c.holder.Wait()
}

// TestCommandsWithAnOldPasswordExit: a command whose password cannot change exits, unless that
// would stop a program.
func TestCommandsWithAnOldPasswordExit(t *testing.T) {
	t.Parallel()
	n, change := nodeWithPassword(t)
	c := startCommands(t, n, "--password", "old")
	change()
	for name, s := range map[string]*clitest.Command{"sync": c.sync, "watch": c.watch, "hold": c.hold, "lock": c.waiter} {
		if code := s.Wait(); code != cli.Failed || !strings.Contains(s.Stderr.String(), "has rejected the credentials") {
			t.Errorf("%s exited with code %d, want %d and the reason:\n%s", name, code, cli.Failed, s.Stderr)
		}
	}
	c.run.AwaitStderr("authorization violation; restart this command")
	c.holdProgram.AwaitStderr("authorization violation; restart this command")
	for _, s := range []*clitest.Command{c.run, c.holdProgram, c.holder} {
		s.Cancel()
	}
	for _, s := range []*clitest.Command{c.run, c.holdProgram, c.holder} {
		if code := s.Wait(); code != 128+15 {
			t.Errorf("exit code = %d, want the exit code of a process that ran until SIGTERM:\n%s", code, s.Stderr)
		}
	}
}

func TestBadPasswordFileIsAUsageError(t *testing.T) {
	t.Parallel()
	n, _ := nodeWithPassword(t)
	good := clitest.TempFile(t, "password", "old")
	for want, args := range map[string][]string{
		"needs --user":       {"--password-file", good},
		"mutually exclusive": {"--user", "app", "--password-file", good, "--password", "old"},
		"no such file":       {"--user", "app", "--password-file", good + ".absent"},
		"on a single line":   {"--user", "app", "--password-file", clitest.TempFile(t, "password", "old\nnew\n")},
	} {
		s := clitest.Start(t, watch.Watch, n.NATSURL(), append(args, "app.>")...)
		if code := s.Wait(); code != cli.Usage || !strings.Contains(s.Stderr.String(), want) {
			t.Errorf("%q: exit code %d and %q, want %d and %q", args, code, s.Stderr, cli.Usage, want)
		}
	}
}

func TestPasswordFlagOverridesVariable(t *testing.T) {
	t.Setenv("WATCHCAST_PASSWORD", "variable")
	t.Setenv("WATCHCAST_PASSWORD_FILE", "/variable")
	for _, c := range []struct{ password, file, want string }{{"flag", "/variable", "flag"}, {"variable", "/flag", "/flag"}} {
		if err := connect.ChoosePassword(&c.password, &c.file, "PASSWORD"); err != nil || c.password+c.file != c.want {
			t.Errorf("ChoosePassword left %q and %q (%v), want only %q", c.password, c.file, err, c.want)
		}
	}
}

// TestPasswordFileKeepsTheAuthor: the history shows the user, however the password was passed.
func TestPasswordFileKeepsTheAuthor(t *testing.T) {
	t.Parallel()
	n, _ := nodeWithPassword(t)
	for key, password := range map[string][]string{
		"app.flag": {"--password", "old"},
		"app.file": {"--password-file", clitest.TempFile(t, "password", "old\n")},
	} {
		login := append([]string{"--user", "app"}, password...)
		put := clitest.StartReading(t, keys.Put, nil, n.NATSURL(), append(login, key, "v")...)
		if code := put.Wait(); code != cli.OK {
			t.Fatalf("put: exit code %d: %s", code, put.Stderr)
		}
		history := clitest.Start(t, history.History, n.NATSURL(), append(login, key, "--json")...)
		if history.Wait(); !strings.Contains(history.Stdout.String(), `"author":"app"`) {
			t.Errorf("with %s, the history is %s%s; want the author app", password[0], history.Stdout, history.Stderr)
		}
	}
}
