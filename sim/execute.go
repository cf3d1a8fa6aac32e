package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// stallLimit is how long a run may spin or block within one simulated minute. A healthy one needs
// up to 5 s of CPU time.
const stallLimit = 40 * time.Second

var errStalled = errors.New("the simulated clock hardly advances, because something spins or a system call blocks; the log ends with the stacks")

// result is the outcome of one run with one seed.
type result struct {
	name  string
	seed  uint64
	dir   string   // holds the log, the profiles and the nodes' files, if the run has failed
	lines []string // the faults and measurements, and finally a summary or the failure
	err   error
}

// environment inherits nothing, because any difference in allocations changes a run.
func environment(seed uint64) []string {
	return []string{
		fmt.Sprintf("GODEBUG=seed=%d,gcstoptheworld=2,asyncpreemptoff=1", seed),
		"GOGC=off",           // package kernel starts each collection
		"GOMEMLIMIT=2GiB",    // a node derives its limits from this
		"PWD=/proc/self/cwd", // absolute paths are the same in every directory
	}
}

func execute(ctx context.Context, binary, name string, seed uint64, stall time.Duration) result {
	r := result{name: name, seed: seed}
	if r.dir, r.err = os.MkdirTemp("", "watchcast-sim-"); r.err != nil {
		return r
	}
	cmd := exec.CommandContext(ctx, binary, "run", name)
	cmd.Dir, cmd.Env = r.dir, environment(seed)
	cmd.Args[0] = "world" // the length of its path must not matter either
	if r.lines, r.err = supervise(cmd, stall); r.err == nil {
		r.err = os.RemoveAll(r.dir)
	}
	return r
}

// supervise runs the command, and returns its output without the empty lines, which only report
// progress.
func supervise(cmd *exec.Cmd, stall time.Duration) (lines []string, failure error) {
	log, err := os.Create(filepath.Join(cmd.Dir, "log"))
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd.Stderr = log
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	dog := watchdog{process: cmd.Process, limit: stall}
	go dog.watch()
	scanner := bufio.NewScanner(out)
	for scanner.Buffer(nil, 16<<20); scanner.Scan(); dog.progress.Store(true) {
		if line := scanner.Text(); line != "" {
			lines = append(lines, line)
		}
		if _, violation, found := strings.Cut(scanner.Text(), " FAIL "); found {
			failure = errors.New(violation)
		}
	}
	if err := scanner.Err(); err != nil {
		failure = fmt.Errorf("reading the output: %w", err)
		cmd.Process.Kill()
	}
	switch err := cmd.Wait(); {
	case dog.fired.Load():
		return lines, errStalled
	case failure == nil && (err != nil || len(lines) == 0):
		return lines, fmt.Errorf("the process has crashed (%v); see the end of the log", cmd.ProcessState)
	}
	return lines, failure
}

// watchdog ends a process that makes no progress. Unless the process is asleep, it counts only CPU
// time, so a busy host is harmless.
type watchdog struct {
	process         *os.Process
	limit           time.Duration
	progress, fired atomic.Bool
}

func (w *watchdog) watch() {
	period := w.limit / 20
	var stalled, before time.Duration
	for stalled < w.limit {
		time.Sleep(period)
		used, asleep, exists := inspect(w.process.Pid)
		switch {
		case !exists:
			return
		case w.progress.Swap(false):
			stalled = 0
		case asleep:
			stalled += period
		default:
			stalled += used - before
		}
		before = used
	}
	w.fired.Store(true)
	w.process.Signal(syscall.SIGQUIT)
	time.Sleep(w.limit)
	w.process.Kill()
}

// inspect returns a process's CPU time, and whether all its threads are asleep. One that waits for
// a core or a disk is not.
func inspect(pid int) (used time.Duration, asleep, exists bool) {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
	asleep = true
	for _, thread := range threads {
		stat, _ := os.ReadFile(thread)
		fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:])) // after the name; see proc_pid_stat(5)
		if len(fields) < 13 {
			continue // it has exited
		}
		user, _ := strconv.Atoi(fields[11])
		system, _ := strconv.Atoi(fields[12])
		used += time.Duration(user+system) * 10 * time.Millisecond
		asleep = asleep && fields[0] == "S"
	}
	return used, asleep, len(threads) > 0
}
