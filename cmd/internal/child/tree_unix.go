//go:build unix

package child

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// jobVariable marks the processes of a job, so that they can be found after their parent has
// exited. It lists the IDs of the enclosing jobs, outermost first.
const jobVariable = "WATCHCAST_JOB_IDS"

// tree tracks the process groups of a job: the command's own and, on Linux, those that its
// descendants create within the session, as timeout(1) does. The fields are exported because the
// watchdog receives a copy as JSON.
type tree struct {
	ID         string // random text and the PIDs of the job's supervisor and watchdog, separated by dots
	Session    int
	Supervisor int // the supervisor's process group, which is never part of the job
	Command    int // the command's process group; 0 before it has started
	Groups     map[int]*group
	Stopping   syscall.Signal // the last request to stop; 0 if there was none
}

// group is a process group of a job.
type group struct {
	// Newest is the start time of the youngest process seen in the group. If a group with this ID
	// contains only younger ones, the ID may have been reused.
	Newest uint64
	// Nested lists the IDs of the jobs within this one that the group belongs to, as in "lock --
	// hold -- server".
	Nested []string
	Asked  bool // it was sent tree.Stopping

	// Set by each refresh.
	hasParent  bool // a running process in another group of the job started it
	supervised bool // the supervisor or watchdog of a nested job is still responsible for it
	isTimeout  bool // its leader is timeout(1)
}

// newTree returns an empty tree, and marks cmd as its root.
func newTree(cmd *exec.Cmd) *tree {
	session, _ := unix.Getsid(0)
	id := fmt.Sprintf("%s.%d.%d", rand.Text(), os.Getpid(), watchdogPID)
	cmd.Env = append(cmd.Environ(), jobVariable+"="+strings.TrimSpace(os.Getenv(jobVariable)+" "+id))
	return &tree{ID: id, Session: session, Supervisor: ownGroup(), Groups: make(map[int]*group)}
}

// setCommand adds the group of the command, which must not have been reaped yet.
func (t *tree) setCommand(pid int) {
	t.Command, t.Groups[pid] = pid, &group{Newest: startTime(pid)}
}

// signal sends s to all groups. It is for the signals that a process cannot handle, and SIGCONT.
func (t *tree) signal(s syscall.Signal) {
	t.refresh() // first, because s may kill the parents through which descendants are found
	for id := range t.Groups {
		syscall.Kill(-id, s)
	}
}

// stop sends s to the command's group. The other groups get it from [tree.relay] once their parent
// is gone, because a wrapper such as tini forwards the signal itself, and many servers skip their
// cleanup on a second one.
func (t *tree) stop(s syscall.Signal) {
	t.refresh()
	t.Stopping = s
	var steps []int
	for id, g := range t.Groups {
		// timeout leaves its script's group unasked, so the script will not forward anything. A
		// shell even postpones its trap until timeout has exited. timeout passes the signal on to
		// its own group.
		g.Asked = g.isTimeout && !g.supervised && id != t.Command
		if g.Asked {
			steps = append(steps, id)
		}
	}
	t.relay(false)
	for _, id := range steps { // after their script, which would otherwise continue with its next step
		syscall.Kill(id, s)
	}
}

// relay passes the request to stop to the groups that nobody else will pass it to, as of the last
// refresh. After the job's [lastCall], that includes those whose parent is still running. It
// reports whether there were any.
func (t *tree) relay(late bool) (sent bool) {
	for id, g := range t.Groups {
		if t.Stopping != 0 && !g.Asked && (id == t.Command || (late || !g.hasParent) && !g.supervised) {
			syscall.Kill(-id, t.Stopping)
			g.Asked, sent = true, true
		}
	}
	return sent
}

// alive reports whether any process of the job is still running.
func (t *tree) alive() bool {
	t.refresh()
	return len(t.Groups) > 0
}

// commandGroupExists judges the command's group without /proc. That is safe because its ID stays
// reserved until the command is reaped, and the group is polled from then on.
func (t *tree) commandGroupExists() bool {
	if t.Groups[t.Command] == nil {
		return false
	}
	if session, err := unix.Getsid(t.Command); err == nil && session != t.Session {
		return false
	}
	return syscall.Kill(-t.Command, 0) != syscall.ESRCH
}
