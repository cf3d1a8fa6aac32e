//go:build unix

package child

import (
	"crypto/rand"
	"os"
	"os/exec"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// jobVariable marks the processes of a job, so that they can be found after their parent has exited. It lists the IDs
// of the enclosing jobs, outermost first.
const jobVariable = "WATCHCAST_JOB_IDS"

// tree tracks the process groups of a job: the command's own and, on Linux, those that its descendants create within the
// session, as timeout(1) does. The fields are exported because the watchdog receives a copy as JSON.
type tree struct {
	ID         string
	Session    int
	Supervisor int // the supervisor's process group, which is never part of the job
	// Groups is true for the groups of a nested job, as in "lock -- hold -- server". That job's own supervisor decides
	// when to ask it to stop, so it gets no signal from us that it could handle.
	Groups map[int]bool
}

// newTree returns an empty tree, and marks cmd as its root.
func newTree(cmd *exec.Cmd) *tree {
	session, _ := unix.Getsid(0)
	t := &tree{ID: rand.Text(), Session: session, Supervisor: ownGroup(), Groups: make(map[int]bool)}
	cmd.Env = append(cmd.Environ(), jobVariable+"="+strings.TrimSpace(os.Getenv(jobVariable)+" "+t.ID))
	return t
}

// signal sends s to the job's groups.
func (t *tree) signal(s syscall.Signal) {
	t.refresh() // first, because s may kill the parents through which descendants are found
	for group, nested := range t.Groups {
		if !nested || s == syscall.SIGKILL || s == syscall.SIGSTOP || s == syscall.SIGCONT {
			syscall.Kill(-group, s)
		}
	}
}

// alive reports whether any process of the job is still running.
func (t *tree) alive() bool {
	t.refresh()
	return len(t.Groups) > 0
}

// refresh adds new groups, and forgets those that have finished, because their IDs can be reused.
func (t *tree) refresh() {
	running := t.discover()
	for group := range t.Groups {
		// A group of zombies has finished too. PID 1 of some containers never reaps them.
		if runs, seen := running[group]; seen && !runs || syscall.Kill(-group, 0) == syscall.ESRCH {
			delete(t.Groups, group)
		}
	}
}
