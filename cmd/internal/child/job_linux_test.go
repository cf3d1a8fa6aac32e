package child

import (
	"os"
	"os/exec"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// startUntilReleased starts a script whose descriptor 3 reaches its end when the returned function
// is called.
func startUntilReleased(t *testing.T, script string) (*Job, func()) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	release := wait.Release(t, func() { w.Close() })
	cmd := exec.Command("sh", "-c", script)
	cmd.ExtraFiles = []*os.File{r}
	job, err := Start(cmd, Options{Grace: 2 * wait.Timeout})
	if err != nil {
		t.Fatal(err)
	}
	return job, release
}

// TestJobsWithTheSamePID: a check can get the PID of a program whose workers are still stopping.
// Both finish, in either order.
func TestJobsWithTheSamePID(t *testing.T) {
	for _, programFirst := range []bool{true, false} {
		program, stopWorker := startUntilReleased(t, `trap '' TERM; read x <&3 &`)
		wait.Within(t, "the program", func() struct{} { return <-program.exited })
		check, stopCheck := startUntilReleased(t, `read x <&3; exit 7`)
		mu.Lock()
		program.pid = check.pid // only root could make the kernel reuse it
		mu.Unlock()
		if programFirst {
			stopWorker()
			wait.Within(t, "the program's worker", func() struct{} { return <-program.Done() })
		}
		stopCheck()
		wait.Within(t, "the check", func() struct{} { return <-check.Done() })
		stopWorker()
		wait.Within(t, "the program's worker", func() struct{} { return <-program.Done() })
		if program.ExitCode() != 0 || check.ExitCode() != 7 {
			t.Errorf("the program exited with %d and the check with %d, want 0 and 7", program.ExitCode(), check.ExitCode())
		}
	}
}
