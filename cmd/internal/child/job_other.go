//go:build !unix

package child

import (
	"errors"
	"os"
	"syscall"
)

// Forwarded lists the signals that a caller should catch and pass on to its job.
var Forwarded = []os.Signal{os.Interrupt}

// ParseSignal always fails on this system.
func ParseSignal(string) (syscall.Signal, error) {
	return 0, errors.New("this system does not support signals; omit it to restart instead")
}

type platform struct{}

func (j *Job) start() error {
	if err := j.cmd.Start(); err != nil {
		return err
	}
	go func() {
		j.err = j.cmd.Wait()
		j.code = j.cmd.ProcessState.ExitCode()
		close(j.exited)
	}()
	return nil
}

// Signal kills the command, because this system has no other signals.
func (j *Job) Signal(s syscall.Signal) { j.signalAll(s) }

func (j *Job) signalAll(s syscall.Signal) {
	if s != syscall.SIGINT { // the console has already delivered Ctrl-C
		j.cmd.Process.Kill()
	}
}

func (j *Job) askToStop(s syscall.Signal) { j.signalAll(s) }

func (j *Job) alive() bool { return false }
func (j *Job) wake()       {}

func (j *Job) release() {}
func (j *Job) flush()   {}

func updateWatchdog() {}
