package main

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// TestReasonMasksValues: that includes the previous ones, and the log keeps them.
func TestReasonMasksValues(t *testing.T) {
	t.Parallel()
	const check = `echo "from old-secret to new-secret at db://u:pw@host"; exit 1`
	const runCheck = `test "$COLOR" = old-secret || { ` + check + `; }`
	for name, args := range map[string][]string{
		"sync":      {"sync", t.TempDir() + "/app.env", "--check", `grep -q old-secret {} || { ` + check + `; }`},
		"run":       {"run", "--check", runCheck, "--", "sleep", "1000"},
		"run-cache": {"run", "--check", runCheck, "--cache", t.TempDir() + "/keys", "--probation", "1ms", "--", "sleep", "1000"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newCachingHost(t, 1)
			h.put("old-secret")
			p := h.start(args[0], append([]string{"--report", "status"}, args[1:]...)...)
			h.awaitReport(protocol.ReportOK, "")
			h.put("new-secret")
			state := protocol.ReportFailing
			if name == "run" {
				state = protocol.ReportPending
			}
			h.awaitReport(state, "from *** to *** at db://u:***@host")
			if name != "sync" { // whose check prints directly
				p.AwaitStderr("from old-secret to new-secret")
			} else {
				p.AwaitStdout("from old-secret to new-secret")
			}
		})
	}
	t.Run("hold", func(t *testing.T) {
		t.Parallel()
		h := newCachingHost(t, 1)
		clitest.StartProcess(t, nil, "hold", "--server", h.NATS[0], "svc.a", "new-secret", "--report", "status", "--check", check)
		h.awaitReport(protocol.ReportFailing, "to *** at db://u:***@host")
	})
}

// TestProbationNeedsNoCache: the first keys need none, nor does a return to them. Without a cache
// file, a crash still ends run.
func TestProbationNeedsNoCache(t *testing.T) {
	t.Parallel()
	h := newCachingHost(t, 1)
	p := h.start("run", "--report", "status", "--probation", "1h", "--", "sh", "-c", colorServer)
	h.awaitReport(protocol.ReportOK, "")
	h.put("green")
	h.awaitReport(protocol.ReportPending, "on probation")
	h.put("blue")
	h.awaitReport(protocol.ReportOK, "")
	h.put("bad")
	if code := p.Wait(); code != 3 || !strings.HasSuffix(p.Stdout.String(), "bad\n") {
		t.Errorf("exit code %d after %q, want 3", code, p.Stdout)
	}
}

// TestProbationAfterACrash: a supervisor restarts run, whose program may fail again at any time.
func TestProbationAfterACrash(t *testing.T) {
	t.Parallel()
	h := newCachingHost(t, 1)
	dir := t.TempDir() // a part of the consumer's identity
	start := func(probation string) *clitest.Process {
		c := exec.Command(os.Args[0], "run", "--server", h.NATS[0], "app.>", "--report", "status", "--probation", probation,
			"--", "sh", "-c", "until rm crash 2>/dev/null; do sleep 0.05; done; exit 3")
		c.Dir = dir
		return clitest.StartCommand(t, c, nil)
	}
	p := start("1h")
	h.awaitReport(protocol.ReportOK, "")
	for _, next := range []struct {
		probation string
		state     protocol.ReportState
		reason    string
	}{{"1h", protocol.ReportPending, "on probation"}, {"1ms", protocol.ReportOK, ""}} {
		if err := os.WriteFile(dir+"/crash", nil, 0o600); err != nil {
			t.Fatal(err)
		}
		p.Wait()
		p = start(next.probation)
		h.awaitReport(next.state, next.reason)
	}
}

func TestRunAppliesDeletionOfLastKey(t *testing.T) {
	t.Parallel()
	h := newCachingHost(t, 1)
	p := h.start("run", "--report", "status", "--probation", "1ms", "--", "sh", "-c", `echo "${COLOR-none}"; exec sleep 1000`)
	h.awaitReport(protocol.ReportOK, "")
	program(t, cli.OK, "delete", "app.color", "--server", h.NATS[0])
	p.AwaitStdout("none")
	program(t, cli.OK, "rollout", "status", "--expect", "1", "--wait", "10m", "--server", h.NATS[0])
}
