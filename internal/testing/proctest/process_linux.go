package proctest

import "golang.org/x/sys/unix"

// LimitFileSize makes the kernel limit the size of the process's files. That has the effect of a
// full disk, for this process only. 0 removes the limit.
func (p *Process) LimitFileSize(bytes uint64) {
	p.t.Helper()
	limit := &unix.Rlimit{Cur: bytes, Max: unix.RLIM_INFINITY}
	if bytes == 0 {
		limit.Cur = unix.RLIM_INFINITY
	}
	if err := unix.Prlimit(p.Cmd.Process.Pid, unix.RLIMIT_FSIZE, limit, nil); err != nil {
		p.t.Fatal(err)
	}
}
