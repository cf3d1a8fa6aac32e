//go:build unix

package child

import (
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// terminal returns a descriptor of the controlling terminal, or -1.
var terminal = sync.OnceValue(func() int {
	fd, err := unix.Open("/dev/tty", unix.O_RDONLY|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return -1
	}
	return fd
})

// foreground returns the foreground process group of fd, or -1 if fd is not the controlling
// terminal.
func foreground(fd int) int {
	group, err := unix.IoctlGetInt(fd, unix.TIOCGPGRP)
	if err != nil {
		return -1
	}
	return int(int32(group) | int32(int64(group)>>32)) // the kernel fills in 32 bits, which are the upper half if big-endian
}

func ownGroup() int {
	group, _ := unix.Getpgid(0)
	return group
}

func inForeground() bool { return foreground(terminal()) == ownGroup() }

// canSuspend reports whether a shell could resume this process. There is none above the session
// leader's group, as under "ssh -t", "docker run -t" or a service manager.
func canSuspend() bool {
	session, err := unix.Getsid(0)
	return err == nil && session != ownGroup()
}

// interactive reports whether a command gets the terminal from the start. Any other command gets it
// on first use, so that it does not take the keyboard from a pager in the same pipeline, or from a
// script that started us with "&".
func interactive(cmd *exec.Cmd) bool {
	if out, ok := cmd.Stdout.(*os.File); ok {
		if info, err := out.Stat(); err == nil && info.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0 {
			return false
		}
	}
	in, ok := cmd.Stdin.(*os.File)
	return ok && terminal() >= 0 && foreground(int(in.Fd())) >= 0
}

func setForeground(group int) {
	// A background process may do this only while it ignores SIGTTOU. Holding mu keeps new jobs
	// from inheriting that.
	signal.Ignore(syscall.SIGTTOU)
	defer signal.Notify(jobControl, syscall.SIGTTOU)
	unix.IoctlSetPointerInt(terminal(), unix.TIOCSPGRP, group)
}

func (j *Job) takeTerminal() {
	if j.hasTerminal {
		j.hasTerminal = false
		setForeground(ownGroup())
	}
}

// resume continues the job, in the foreground if it uses the terminal and that is ours to give.
func (j *Job) resume() {
	if j.finished {
		return
	}
	if j.wantsTerminal && inForeground() {
		setForeground(j.pid)
	}
	j.suspended, j.hasTerminal = false, foreground(terminal()) == j.pid
	if j.deadline.IsZero() || time.Now().Before(j.deadline) {
		j.wake()
	}
}

// handleStop handles a command that was stopped by the signal s.
func (j *Job) handleStop(s syscall.Signal) {
	needsTerminal := s == syscall.SIGTTIN || s == syscall.SIGTTOU
	j.wantsTerminal = j.wantsTerminal || needsTerminal
	switch {
	case j.suspended || foreground(terminal()) < 0:
	case needsTerminal && inForeground():
		j.resume()
	case !needsTerminal && s != syscall.SIGTSTP && !j.hasTerminal: // whoever sent SIGSTOP will continue it
	case !canSuspend() || !j.deadline.IsZero(): // a suspended supervisor could not enforce the deadline
		soon(j.resume)
	default:
		j.suspended = true
		// Unless we passed on the SIGTSTP ourselves, the rest of our script or pipeline has not
		// received the signal.
		whom := os.Getpid()
		if j.hasTerminal || needsTerminal {
			whom = 0
		}
		soon(func() { j.suspend(whom) }) // an editor under a script first restores the terminal
	}
}

// suspend pauses the job and then this process, so that the shell shows its prompt.
func (j *Job) suspend(whom int) {
	if !j.suspended || j.finished || !j.deadline.IsZero() {
		j.resume()
		return
	}
	j.signalAll(syscall.SIGSTOP) // a process that ignores SIGTSTP must not run unsupervised
	j.takeTerminal()
	syscall.Kill(whom, syscall.SIGSTOP)
}

// forwardJobControl handles a job control signal that was sent to this process.
func forwardJobControl(s syscall.Signal) {
	if len(jobs) == 0 && s != syscall.SIGCONT && canSuspend() {
		syscall.Kill(os.Getpid(), syscall.SIGSTOP) // the default action
	}
	for _, j := range jobs {
		switch {
		case s == syscall.SIGCONT && j.suspended:
			soon(j.resume) // a lease that expired in the meantime kills the job first
		case s == syscall.SIGCONT:
			j.resume()
		case s == syscall.SIGTSTP:
			j.signalGroup(s)
		default: // servers such as Gunicorn take TTIN and TTOU as commands, which would pause their workers
			j.signalCommand(s)
		}
	}
}

// soon calls f with mu held, after a short pause.
func soon(f func()) {
	time.AfterFunc(settle, func() {
		mu.Lock()
		defer mu.Unlock()
		f()
	})
}
