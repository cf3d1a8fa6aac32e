// Package child supervises the commands that lock, hold, run, sync and watch start.
//
// A job is a command's process group and, on Linux, the groups that its descendants create.
// Stopping it sends a signal to the command's group, and to each other group once its parent is
// gone or time is running out. All get SIGKILL at one deadline, which later calls can only bring
// forward. Timers enforce that deadline, so it holds even if the caller is blocked. A process that
// starts a new session is a daemon, and is left alone.
//
// The first job changes the calling process permanently. From then on this package handles SIGCHLD
// and the job control signals, reaps orphans if the process is PID 1, and keeps a watchdog process
// that stops the jobs if this one is killed. Systems without process groups supervise only the
// command itself.
package child

import (
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"github.com/watchcast/watchcast/internal/base/logging"
	"github.com/watchcast/watchcast/internal/base/timing"
)

const (
	// settle is a pause in which other processes and overdue timers can act first.
	settle = 100 * time.Millisecond
	// killWait limits the wait for processes that survive SIGKILL, such as those of another user.
	killWait = time.Second
	// pipeWait is how long background processes can use the command's pipes after the job has
	// finished.
	pipeWait = 5 * time.Second
)

// lastCall returns the time at which a job that is stopped now no longer relies on wrappers to
// forward the signal. It is late, because for a server whose wrapper did forward it, this is a
// second one.
func lastCall(grace time.Duration) time.Time {
	return time.Now().Add(grace - min(grace/5, 2*time.Second))
}

// mu guards all jobs, the terminal and the watchdog. Nothing waits for a job while holding it.
var mu sync.Mutex

// Options configure a job.
type Options struct {
	// Grace is the time between SIGTERM and SIGKILL for processes that are still running when the
	// command exits.
	Grace time.Duration
	// OrphanGrace is the time between SIGTERM and SIGKILL if the supervisor is killed.
	OrphanGrace time.Duration
	// KeepBackground leaves the rest of the job running if the command exits without having been
	// stopped.
	KeepBackground bool
	// Input, if not nil, replaces the command's standard input. The job need not read it.
	Input []byte
}

// Job is a running command and the processes that it has started. Any goroutine may call its
// methods.
type Job struct {
	cmd     *exec.Cmd
	options Options
	exited  chan struct{} // closed when the command itself has exited; code and err are set then
	done    chan struct{}
	code    int
	err     error

	deadline    time.Time // of SIGKILL; zero until the job is stopped
	lastCall    time.Time // shortly before the deadline
	kill        *time.Timer
	terminated  bool // the job was sent SIGTERM
	finished    bool // the group's ID may belong to somebody else by now
	suspended   bool // paused together with this process
	interrupted bool // Ctrl-C reached only the job, and was passed on to this process
	platform
}

// Start starts cmd as a job. The caller must not use cmd afterwards.
func Start(cmd *exec.Cmd, o Options) (*Job, error) {
	j := &Job{cmd: cmd, options: o, exited: make(chan struct{}), done: make(chan struct{})}
	cmd.WaitDelay = pipeWait
	cmd.Stderr = logging.Unqueued(cmd.Stderr) // the job inherits the file itself, which may be a terminal
	var input *os.File
	if o.Input != nil {
		// With its own pipe, exec.Cmd would wait for a daemon that inherits it and never reads.
		r, w, err := os.Pipe()
		if err != nil {
			return nil, err
		}
		defer r.Close()
		cmd.Stdin, input = r, w
		go func() {
			w.Write(o.Input)
			w.Close()
		}()
	}
	mu.Lock()
	err := j.start()
	mu.Unlock()
	if err != nil {
		return nil, err // closing the read end stops the goroutine that writes the input
	}
	go func() {
		j.supervise()
		if input != nil {
			time.AfterFunc(pipeWait, func() { input.Close() })
		}
	}()
	return j, nil
}

// supervise waits until the job has finished.
func (j *Job) supervise() {
	<-j.exited
	mu.Lock()
	keep := j.options.KeepBackground && j.deadline.IsZero()
	mu.Unlock()
	if !keep && j.alive() {
		j.stopRest()
	}
	mu.Lock()
	j.finished = true
	if j.kill != nil {
		j.kill.Stop()
	}
	j.release()
	mu.Unlock()
	j.flush()
	close(j.done)
}

// stopRest stops the processes that have outlived the command, and waits for them.
func (j *Job) stopRest() {
	// A daemon that was started on a script's last line needs a moment to leave the session.
	start := time.Now()
	var backoff timing.Backoff
	for j.alive() {
		mu.Lock()
		if !j.terminated && time.Since(start) >= settle {
			j.stop(syscall.SIGTERM, j.options.Grace)
		}
		if !j.deadline.IsZero() && time.Now().After(j.deadline) {
			j.signalAll(syscall.SIGKILL) // again, for a group that was created just before the deadline
		}
		overdue := !j.deadline.IsZero() && time.Since(j.deadline) > killWait
		mu.Unlock()
		if overdue {
			return
		}
		time.Sleep(backoff.Next(time.Millisecond, settle/2))
	}
}

// Stop sends SIGTERM to the job, unless it has already, and kills it after grace or at an earlier
// deadline.
func (j *Job) Stop(grace time.Duration) {
	mu.Lock()
	defer mu.Unlock()
	if j.terminated {
		j.limit(grace)
		return
	}
	j.stop(syscall.SIGTERM, grace)
}

// Interrupt is like [Job.Stop], but sends s, even if the job is already stopping.
func (j *Job) Interrupt(s syscall.Signal, grace time.Duration) {
	mu.Lock()
	defer mu.Unlock()
	j.stop(s, grace)
}

func (j *Job) stop(s syscall.Signal, grace time.Duration) {
	j.terminated = j.terminated || s == syscall.SIGTERM
	j.limit(grace)
	j.askToStop(s)
	if !j.suspended {
		j.wake() // a paused process cannot handle the signal
	}
}

// limit moves the deadline forward to grace from now, unless it is earlier already.
func (j *Job) limit(grace time.Duration) {
	deadline := time.Now().Add(grace)
	if j.finished || !j.deadline.IsZero() && j.deadline.Before(deadline) {
		return
	}
	j.deadline, j.lastCall = deadline, lastCall(grace)
	if j.kill != nil {
		j.kill.Stop()
	}
	j.kill = time.AfterFunc(grace, func() {
		mu.Lock()
		defer mu.Unlock()
		j.signalAll(syscall.SIGKILL)
	})
	updateWatchdog()
}

// Suspended reports whether the job was suspended together with this process, as by Ctrl-Z, and has
// not run since.
func (j *Job) Suspended() bool {
	mu.Lock()
	defer mu.Unlock()
	return j.suspended
}

// Done is closed when the job has finished. The methods below may be called only then.
func (j *Job) Done() <-chan struct{} { return j.done }

// ExitCode returns the command's exit code as shells report it: 128 plus the signal's number if a
// signal killed it.
func (j *Job) ExitCode() int { return j.code }

// Err describes how the command failed. It is nil for exit code 0.
func (j *Job) Err() error { return j.err }

// Interrupted reports whether Ctrl-C ended the job while it had the terminal. This process is then
// sent SIGINT too.
func (j *Job) Interrupted() bool { return j.interrupted }
