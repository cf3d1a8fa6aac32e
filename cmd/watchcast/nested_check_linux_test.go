package main

import (
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestNestedCheckReportsNoOpenedValue: a command under run --identity inherits the opened values,
// which its check may print. If run has opened none, as on a host that passes --identity to all its
// services, the report still gives the check's reason.
func TestNestedCheckReportsNoOpenedValue(t *testing.T) {
	t.Parallel()
	v := newVault(t)
	v.seal("sealed.password", secret)
	clitest.Put(t, v.node, "plain.password", "control-value")
	clitest.Put(t, v.node, "inner.port", "1")
	const check = `echo "cannot log in with $PASSWORD"; false`
	for _, prefix := range []string{"sealed", "plain"} {
		for name, inner := range map[string][]string{
			"hold": {"hold", "svc." + prefix, "up"},
			"run":  {"run", "inner.>"},
			"sync": {"sync", "inner.>", prefix + ".env"},
		} {
			report := "status." + prefix + "." + name
			args := slices.Concat([]string{"run", prefix + ".>", "--identity", v.identity, "--", self}, inner, []string{"--report", report, "--check", check})
			if name == "run" {
				args = append(args, "--", "sleep", "1000")
			}
			outer := startSelf(t, v.dir, func(c *exec.Cmd) { c.Env = append(c.Environ(), "NATS_URL="+v.node.NATSURL()) }, args...)
			var text string
			wait.Eventually(t, report+" has the exit code of the check", func() bool {
				text = v.run(cli.OK, "list", report+".>", "--json")
				return strings.Contains(text, "exit")
			})
			if prefix == "sealed" {
				v.expect(text, "exit", secret)
			} else {
				v.expect(text, "cannot log in with control-value")
			}
			outer.Process.Signal(syscall.SIGTERM)
			outer.Wait()
		}
	}
}

// TestCommandInACheckReportsNoOpenedValue: the check of run gets the same variables as its program.
func TestCommandInACheckReportsNoOpenedValue(t *testing.T) {
	t.Parallel()
	v := newVault(t)
	v.seal("sealed.password", secret)
	check := self + ` hold svc up --report status.inner --check 'echo "cannot log in with $PASSWORD"; false'`
	outer := startSelf(t, v.dir, func(c *exec.Cmd) { c.Env = append(c.Environ(), "NATS_URL="+v.node.NATSURL()) },
		"run", "sealed.>", "--identity", v.identity, "--report", "status.outer", "--check", check, "--check-timeout", "1h", "--", "sleep", "1000")
	var text string
	wait.Eventually(t, "the inner report has the exit code of its check", func() bool {
		text = v.run(cli.OK, "list", "status.inner.>", "--json")
		return strings.Contains(text, "exit")
	})
	v.expect(text, "exit", secret)
	outer.Process.Signal(syscall.SIGTERM)
	outer.Wait()
}
