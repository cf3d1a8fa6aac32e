package proctest

import (
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"testing"
)

// TestIgnoredSignalsAreNotInherited runs itself again as under nohup in a script's background job.
func TestIgnoredSignalsAreNotInherited(t *testing.T) {
	const inner = "TEST_WITH_IGNORED_SIGNALS"
	if os.Getenv(inner) == "" {
		cmd := exec.Command("sh", "-c", `trap '' HUP INT; exec "$@"`, "sh", os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), inner+"=1")
		if out, err := CombinedOutput(cmd); err != nil {
			t.Errorf("%v:\n%s", err, out)
		}
		return
	}
	if !signal.Ignored(syscall.SIGHUP) || !signal.Ignored(syscall.SIGINT) {
		t.Fatal("the test does not start with the signals ignored")
	}
	for _, s := range []os.Signal{syscall.SIGHUP, syscall.SIGINT} {
		p := Start(t, exec.Command("sleep", "1000"))
		p.Signal(s)
		p.Wait()
	}
}
