package child

import (
	"bytes"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// dieWithParent covers the moment before the watchdog knows of a job, and a watchdog that is killed with this process.
func dieWithParent(a *syscall.SysProcAttr) { a.Pdeathsig = syscall.SIGTERM }

// onlyZombies reports whether all processes of a group have exited without being reaped. PID 1 of some containers reaps
// nothing.
func onlyZombies(group int) bool {
	const state, pgrp, threads = 0, 2, 17 // fields of /proc/PID/stat after the name
	all, _ := filepath.Glob("/proc/[0-9]*/stat")
	found := false
	for _, file := range all {
		text, err := os.ReadFile(file)
		if err != nil {
			continue // it has just exited
		}
		fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:])) // the name may contain anything
		if len(fields) <= threads || fields[pgrp] != strconv.Itoa(group) {
			continue
		}
		// A process shows as a zombie once its main thread has exited, while other threads still hold its sockets.
		if n, _ := strconv.Atoi(fields[threads]); n > 1 || fields[state] != "Z" && fields[state] != "X" {
			return false
		}
		found = true
	}
	return found
}
