// Package hostfault hangs the disks and drops the packets of real processes, in the kernel. It
// needs Linux, root, strace, nft and ip.
//
// All processes share the loopback interface of one private network namespace. Each [Host] is a
// group ID, by which the packet filter recognizes its sockets, so servers keep their usual
// addresses and clients can reach all of them. Only a [Network], which limits the rate of links,
// gives each server its own namespace.
package hostfault

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/watchcast/watchcast/internal/testing/proctest"
)

// insideVariable holds the ID of the process that has entered a namespace. Its children inherit the
// variable, but have other IDs.
const insideVariable = "HOSTFAULT_INSIDE"

func inside() bool { return os.Getenv(insideVariable) == strconv.Itoa(os.Getpid()) }

// Enter restarts this process in a new network namespace, and returns nil once it runs there. Call
// it first.
func Enter() error {
	if inside() {
		return run("", "ip", "link", "set", "lo", "up")
	}
	if os.Geteuid() != 0 {
		return errors.New("injecting disk and network faults needs root")
	}
	unshare, err := exec.LookPath("unshare")
	if err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if err := os.Setenv(insideVariable, strconv.Itoa(os.Getpid())); err != nil {
		return err
	}
	defer os.Unsetenv(insideVariable) // Exec returns only if it fails
	return syscall.Exec(unshare, append([]string{"unshare", "--net", self}, os.Args[1:]...), os.Environ())
}

// Host stands for the host of one server.
type Host int

var hosts, filters atomic.Int32 // how many were created

// NewHost returns a host that differs from all others of this process.
func NewHost() Host { return Host(60000 + hosts.Add(1)) }

// Command returns the command line that runs a program on the host, until this process exits.
func (h Host) Command(program string, args ...string) []string {
	return append([]string{"setpriv", "--regid", fmt.Sprint(h), "--clear-groups", "--pdeathsig", "KILL", program}, args...)
}

// Repair ends a fault. It is idempotent.
type Repair func() error

// Cut drops all packets between two hosts.
func Cut(a, b Host) (Repair, error) {
	return drop(fmt.Sprint("meta skgid ", a), fmt.Sprint("meta skgid ", b))
}

// Block drops the packets of a host's TCP connections that have one of the ports at either end.
func Block(h Host, ports ...string) (Repair, error) {
	set := "{ " + strings.Join(ports, ", ") + " }"
	return drop(fmt.Sprint("meta skgid ", h), "tcp dport "+set)
}

// drop drops the packets of a connection once each of two nft expressions has matched one of them,
// in either direction. They are dropped on arrival, because the sender would otherwise notice. A
// connection can be subject to only one filter.
func drop(first, second string) (Repair, error) {
	if !inside() {
		return nil, errors.New("call hostfault.Enter first, to keep packet filters away from the real network")
	}
	id := filters.Add(1)
	table, mark := fmt.Sprint("table ip fault", id), id<<2
	rules := fmt.Sprintf(`%s {
		chain sent { type filter hook output priority 0; %s ct mark set ct mark or %d; %s ct mark set ct mark or %d; }
		chain received { type filter hook input priority 0; ct mark %d drop; }
	}`, table, first, mark|1, second, mark|2, mark|3)
	if err := run(rules, "nft", "-f", "-"); err != nil {
		return nil, err
	}
	return sync.OnceValue(func() error { return run("delete "+table, "nft", "-f", "-") }), nil
}

// Hang is the delay of a disk that does not respond.
const Hang = 30 * time.Minute

// DelaySyncs delays each fsync and fdatasync of a process. Tracing also slows its other system
// calls a little.
func DelaySyncs(pid int, delay time.Duration) (Repair, error) {
	strace := exec.Command("setpriv", "--pdeathsig", "KILL", "strace", "-f", "-o", os.DevNull, "-p", strconv.Itoa(pid),
		"-e", "trace=fsync,fdatasync", "-e", fmt.Sprint("inject=fsync,fdatasync:delay_enter=", delay.Microseconds()))
	stderr, err := strace.StderrPipe()
	if err != nil {
		return nil, err
	}
	if err := strace.Start(); err != nil {
		return nil, err
	}
	first, _ := bufio.NewReader(stderr).ReadString('\n') // an error leaves it incomplete, which is reported below
	var draining sync.WaitGroup
	draining.Go(func() { io.Copy(io.Discard, stderr) })
	repair := sync.OnceValue(func() error {
		err := strace.Process.Kill() // the kernel then resumes the delayed calls
		draining.Wait()
		strace.Wait()
		return err
	})
	if !strings.Contains(first, " attached") {
		repair()
		return nil, fmt.Errorf("strace cannot attach to process %d: %q", pid, first)
	}
	return repair, nil
}

func run(stdin, program string, args ...string) error {
	cmd := exec.Command(program, args...)
	cmd.Stdin = strings.NewReader(stdin)
	if out, err := proctest.CombinedOutput(cmd); err != nil {
		return fmt.Errorf("%s: %w: %s", program, err, out)
	}
	return nil
}
