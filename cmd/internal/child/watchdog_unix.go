//go:build unix

package child

import (
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"
)

// A killed process cannot clean up, so a watchdog does. It is a second copy of this binary, because
// the container image has no shell. It reads the list of running jobs from a pipe, and stops them
// when the kernel closes the other end.
//
// Linux's parent-death signal is no safety net, because it is sent each time that one of the
// supervisor's threads exits, and many programs skip their cleanup on a second SIGTERM.

// watchdogName is the watchdog's argv[0]. It omits the binary's name, so that killing the
// supervisor by name spares it.
const watchdogName = "job-watchdog"

// init takes over before main, so that every binary that can start a job can also be its watchdog.
func init() {
	if len(os.Args) == 1 && os.Args[0] == watchdogName {
		signal.Ignore(syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM)
		watchOver(os.Stdin)
		os.Exit(0)
	}
}

// guarded is what the watchdog knows about a job.
type guarded struct {
	Tree     *tree
	Grace    time.Duration
	Deadline time.Time // zero unless the job is already stopping
}

var (
	watchdog    *os.File // the supervisor's end of the pipe, or nil if no watchdog is running
	watchdogPID int
)

func startWatchdog() error {
	if watchdog != nil || os.Getpid() == 1 { // the kernel kills a whole container with its PID 1
		return nil
	}
	self := "/proc/self/exe" // still works after an upgrade has replaced the file
	if _, err := os.Stat(self); err != nil {
		if self, err = os.Executable(); err != nil {
			if self, err = exec.LookPath(os.Args[0]); err != nil {
				return err
			}
		}
	}
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	// In its own session, it receives neither the terminal's signals nor those sent to our group.
	cmd := &exec.Cmd{Path: self, Args: []string{watchdogName}, Stdin: r, SysProcAttr: &syscall.SysProcAttr{Setsid: true}}
	if err := cmd.Start(); err != nil {
		w.Close()
		return err
	}
	watchdog, watchdogPID = w, cmd.Process.Pid
	go func() {
		cmd.Wait()
		time.Sleep(settle) // do not spin if it cannot run
		mu.Lock()
		defer mu.Unlock()
		w.Close()
		watchdog = nil
		if len(jobs) > 0 && startWatchdog() == nil {
			updateWatchdog()
		}
	}()
	return nil
}

// updateWatchdog sends the current list of jobs, and those that are about to start.
func updateWatchdog(starting ...*Job) {
	if watchdog == nil {
		return
	}
	var all []guarded
	for _, j := range slices.Concat(starting, jobs) {
		all = append(all, guarded{j.tree, j.options.OrphanGrace, j.deadline})
	}
	watchdog.SetWriteDeadline(time.Now().Add(killWait)) // the pipe fills up if somebody has paused the watchdog
	json.NewEncoder(watchdog).Encode(all)
}

// watchOver waits until the supervisor is gone, and stops the jobs that it listed last.
func watchOver(supervisor io.Reader) {
	var all []guarded
	for lists := json.NewDecoder(supervisor); ; {
		var next []guarded
		if lists.Decode(&next) != nil {
			break
		}
		all = next
	}
	var wg sync.WaitGroup
	for _, g := range all {
		wg.Go(g.stop)
	}
	wg.Wait()
}

func (g guarded) stop() {
	grace := g.Grace
	if g.Deadline.IsZero() {
		g.Tree.stop(syscall.SIGTERM)
		g.Tree.signal(syscall.SIGCONT)
	} else {
		grace = min(grace, time.Until(g.Deadline))
	}
	late := lastCall(grace)
	for deadline := time.Now().Add(max(grace, 0)); g.Tree.alive(); {
		g.Tree.relay(time.Now().After(late))
		left := time.Until(deadline)
		if left > 0 {
			time.Sleep(min(left, settle/2))
			continue
		}
		g.Tree.signal(syscall.SIGKILL)
		if -left > killWait {
			return
		}
		time.Sleep(settle)
	}
}
