package child

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// discover adds the groups of the command's descendants. It recognizes a descendant by jobVariable or, if that was
// cleared or is unreadable, by its parent. For each group in the session, it returns whether that contains more than
// zombies.
func (t *tree) discover() (running map[int]bool) {
	processes := processesIn(t.Session)
	isNew := func(p process) bool {
		_, known := t.Groups[p.group]
		return !known && !p.zombie && p.group != t.Supervisor
	}
	running = make(map[int]bool)
	for pid, p := range processes {
		running[p.group] = running[p.group] || !p.zombie
		if isNew(p) {
			if ids := jobIDs(pid); slices.Contains(ids, t.ID) {
				t.Groups[p.group] = ids[len(ids)-1] != t.ID
			}
		}
	}
	for found := true; found; {
		found = false
		for _, p := range processes {
			if nested, ours := t.Groups[processes[p.parent].group]; ours && isNew(p) {
				t.Groups[p.group], found = nested, true
			}
		}
	}
	return running
}

type process struct {
	parent, group int
	zombie        bool
}

// processesIn returns the processes of a session by PID.
func processesIn(session int) map[int]process {
	if self, _ := os.Readlink("/proc/self"); self != strconv.Itoa(os.Getpid()) {
		return nil // /proc is missing, or shows the PIDs of another namespace
	}
	entries, _ := os.ReadDir("/proc")
	processes := make(map[int]process)
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		if s, err := unix.Getsid(pid); err != nil || s != session { // much cheaper than reading every stat file
			continue
		}
		const state, parent, group, sid, threads = 0, 1, 2, 3, 17 // fields after the name, which may contain anything
		stat := readProc(pid, "stat")
		fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
		number := func(field int) int {
			n, _ := strconv.Atoi(fields[field])
			return n
		}
		if len(fields) <= threads || number(sid) != session {
			continue // it has just exited, or become a daemon
		}
		// A process shows as a zombie once its main thread has exited, while other threads still hold its sockets.
		zombie := (fields[state] == "Z" || fields[state] == "X") && number(threads) <= 1
		if number(group) > 1 { // kill(2) gives other meanings to groups 0 and 1
			processes[pid] = process{number(parent), number(group), zombie}
		}
	}
	return processes
}

// jobIDs returns the value of jobVariable with which a process was started.
func jobIDs(pid int) []string {
	// A process in the middle of exec has neither arguments nor an environment.
	for try := 0; try < 10 && len(readProc(pid, "cmdline")) == 0; try++ {
		time.Sleep(time.Millisecond)
	}
	for variable := range strings.SplitSeq(string(readProc(pid, "environ")), "\x00") {
		if ids, ok := strings.CutPrefix(variable, jobVariable+"="); ok {
			return strings.Fields(ids)
		}
	}
	return nil
}

// readProc returns nil if the process has exited or belongs to another user.
func readProc(pid int, file string) []byte {
	data, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file))
	return data
}
