package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/watchcast/watchcast/internal/testing/freeport"
)

// processes is a cluster of servers, each in a process of its own, with their data on disk.
type processes struct {
	dir     string
	members []*member
	needed  []*member // by those
}

// member is a server in its own process.
type member struct {
	id      string
	url     string // for clients
	health  string // URL that answers with 200 when the server is ready; empty if it has none
	forks   bool   // it must stop its workers, so it gets SIGTERM instead of SIGKILL
	binary  string // of a Watchcast node; empty for that of this tree
	command func() *exec.Cmd
	needs   *member       // runs on the same host, and starts first; may be nil
	running *exec.Cmd     // nil before the start and after wait
	said    *tail         // end of its standard error
	ended   chan struct{} // closed when the process has ended
}

const (
	memberReady = time.Minute
	memberPoll  = 20 * time.Millisecond
)

// layout returns the n members of a new cluster, with their data below dir.
type layout func(dir string, n int) ([]*member, error)

// startProcesses starts a cluster of n servers, with their data below dir, and waits until all are
// ready.
func startProcesses(ctx context.Context, dir string, n int, servers layout) (_ *processes, err error) {
	p := &processes{}
	if p.dir, err = os.MkdirTemp(dir, "watchcast-bench-"); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			p.stop()
			err = fmt.Errorf("start %d processes: %w", n, err)
		}
	}()
	if p.dir, err = filepath.Abs(p.dir); err != nil {
		return nil, err
	}
	members, err := servers(p.dir, n)
	if err != nil {
		return nil, err
	}
	var needed []*member
	for _, m := range members {
		if m.needs != nil {
			needed = append(needed, m.needs)
		}
	}
	if err := startAll(ctx, needed, &p.needed); err != nil {
		return nil, err
	}
	if err := startAll(ctx, members, &p.members); err != nil {
		return nil, err
	}
	return p, nil
}

// startAll starts members, adds them to started, and waits until they are ready.
func startAll(ctx context.Context, members []*member, started *[]*member) error {
	for _, m := range members {
		*started = append(*started, m)
		if err := m.start(); err != nil {
			return err
		}
	}
	for _, m := range members {
		if err := m.ready(ctx); err != nil {
			return err
		}
	}
	return nil
}

// serverMember returns a member that runs one of [programs].
func serverMember(id, url, health, program string, args func() []string) *member {
	m := &member{id: id, url: url, health: health}
	m.command = func() *exec.Cmd {
		if m.binary != "" {
			return nodeCommand(m.binary, args())
		}
		return serverCommand(program, args()...)
	}
	return m
}

// addArgs appends arguments to the member's command.
func (m *member) addArgs(args ...string) {
	command := m.command
	m.command = func() *exec.Cmd {
		c := command()
		c.Args = append(c.Args, args...)
		return c
	}
}

func memberID(i int) string { return fmt.Sprintf("n%d", i+1) }

// findAddress returns the ith address of a layout. With n servers, server i%n listens on it.
var findAddress = func(int) (string, error) { return freeport.Find() }

// freeAddresses returns free addresses that stay reserved while a server is restarted.
func freeAddresses(n int) (addrs []string, err error) {
	addrs = make([]string, n)
	for i := range addrs {
		if addrs[i], err = findAddress(i); err != nil {
			return nil, err
		}
	}
	return addrs, nil
}

func (p *processes) stop() {
	all := slices.Concat(p.members, p.needed)
	for _, m := range all {
		m.kill()
	}
	for _, m := range all {
		m.wait()
	}
	os.RemoveAll(p.dir)
}

// start starts the process, and a goroutine that waits for its end.
func (m *member) start() error {
	running, said, ended := m.command(), &tail{}, make(chan struct{})
	running.Stderr = said
	if _, err := running.StdinPipe(); err != nil { // stays open while this program runs; see serve
		return err
	}
	if err := running.Start(); err != nil {
		return err
	}
	m.running, m.said, m.ended = running, said, ended
	go func() {
		defer close(ended)
		running.Wait()
	}()
	return nil
}

// kill ends the process like a crash. The process may still run until wait returns.
func (m *member) kill() {
	if m.running != nil && m.forks {
		m.running.Process.Signal(syscall.SIGTERM)
	} else if m.running != nil {
		m.running.Process.Kill()
	}
}

// wait waits until the process has ended.
func (m *member) wait() {
	if m.running != nil {
		<-m.ended
		m.running = nil
	}
}

// totals are what the processes of a benchmark have used so far.
type totals struct {
	servers, clients float64 // CPU time in seconds; the clients run in this process
	resident         float64 // bytes of the servers' memory
}

// totalsOf reads the totals of the members and of this process. It needs Linux.
func totalsOf(members []*member) (u totals, err error) {
	for _, m := range members {
		s, err := statOf(m.running.Process.Pid)
		if err != nil {
			return totals{}, err
		}
		u.servers += s.CPUTime()
		u.resident += float64(s.ResidentMemory())
	}
	s, err := statOf(os.Getpid())
	u.clients = s.CPUTime()
	return u, err
}

func statOf(pid int) (procfs.ProcStat, error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return procfs.ProcStat{}, err
	}
	return p.Stat()
}

var healthChecks = &http.Client{Transport: &http.Transport{TLSClientConfig: clientTLS()}}

// ready waits until the server reports that it is ready. It returns an error if the process ends
// first.
func (m *member) ready(ctx context.Context) error {
	if m.health == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, memberReady)
	defer cancel()
	poll := time.NewTicker(memberPoll)
	defer poll.Stop()
	for {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, m.health, nil)
		if err != nil {
			return err
		}
		if r, err := healthChecks.Do(request); err == nil {
			r.Body.Close()
			if r.StatusCode == http.StatusOK {
				return nil
			}
		}
		select {
		case <-poll.C:
		case <-m.ended:
			return fmt.Errorf("%s has ended (%v); its last output is %q", m.id, m.running.ProcessState, m.said)
		case <-ctx.Done():
			return fmt.Errorf("%s is not ready (%w); its last output is %q", m.id, context.Cause(ctx), m.said)
		}
	}
}
