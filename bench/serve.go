package main

import (
	"bufio"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"

	"github.com/nats-io/nats-server/v2/server"
	"go.etcd.io/etcd/server/v3/etcdmain"
)

// serveFlag makes this program run as a server: --serve PROGRAM ARGUMENT... It must be the first
// argument, because those after PROGRAM are passed to the server.
const serveFlag = "--serve"

// programs are the servers that this program can run, by name. Each function returns the exit
// code.
var programs = map[string]func(args []string) int{
	"etcd": func(args []string) int {
		etcdmain.Main(append([]string{"etcd"}, args...))
		return exitOK
	},
	"floor": serveFloor,
	"plain": plainClientProgram,
	"nats-server": func(args []string) int {
		s, err := startNATSServer(args)
		if err != nil {
			fmt.Fprintln(os.Stderr, "nats-server:", err)
			return exitFailed
		}
		s.WaitForShutdown()
		return exitOK
	},
}

// These refer to the stores, whose servers refer to programs.
func init() { programs["writer"], programs["flood"] = serveWriter, serveFlood }

// startNATSServer starts a NATS server in this process, with the arguments of its program.
func startNATSServer(args []string) (*server.Server, error) {
	o, err := server.ConfigureOptions(flag.NewFlagSet("nats-server", flag.ExitOnError), args, nil, nil, nil)
	if err != nil {
		return nil, err
	}
	s, err := server.NewServer(o)
	if err != nil {
		return nil, err
	}
	s.ConfigureLogger()
	s.Start()
	return s, nil
}

// serve is the main function of a server's process. The process also ends when its standard
// input is closed, because then the program that started it has ended.
func serve(args []string) int {
	if len(args) == 0 || programs[args[0]] == nil {
		fmt.Fprintf(os.Stderr, "bench: %s needs one of %q\n", serveFlag, slices.Sorted(maps.Keys(programs)))
		return exitUsage
	}
	go func() {
		io.Copy(io.Discard, os.Stdin)
		os.Exit(exitFailed)
	}()
	return programs[args[0]](args[1:])
}

// watchcastBinary builds cmd/watchcast, a tool of this module, and returns its path in Go's build
// cache.
var watchcastBinary = sync.OnceValues(func() (string, error) {
	var stderr strings.Builder
	build := exec.Command("go", "tool", "-n", "watchcast")
	build.Env = append(os.Environ(), "CGO_ENABLED=0") // like the packages; with cgo, a node cannot set its timer slack
	build.Stderr = &stderr
	path, err := build.Output()
	if err != nil {
		return "", fmt.Errorf("build watchcast (run this program with go run -C bench .): %w: %s", err, &stderr)
	}
	return strings.TrimSpace(string(path)), nil
})

// serverCommand returns the command that starts watchcast or one of [programs] in its own process.
func serverCommand(program string, args ...string) *exec.Cmd {
	if program == "watchcast" {
		path, err := watchcastBinary()
		if err != nil {
			return &exec.Cmd{Err: err}
		}
		return nodeCommand(path, args)
	}
	self, err := os.Executable()
	if err != nil {
		return &exec.Cmd{Err: err}
	}
	args = append([]string{serveFlag, program}, args...)
	if runtime.GOOS == "linux" && (program == "etcd" || program == "nats-server") {
		return withTimerSlack(self, args...)
	}
	return exec.Command(self, args...)
}

func nodeCommand(binary string, args []string) *exec.Cmd {
	node := exec.Command(binary, append([]string{"node"}, args...)...)
	node.SysProcAttr = dieWithParent()
	return node
}

// withTimerSlack returns a command that runs with the timer slack that a Watchcast node sets for
// itself, because it also speeds up the other servers. A shell sets it before the program starts,
// so that all threads inherit it.
func withTimerSlack(path string, args ...string) *exec.Cmd {
	const script = `echo 1000000 >/proc/self/timerslack_ns && exec "$0" "$@"`
	return exec.Command("sh", append([]string{"-c", script, path}, args...)...)
}

// startHelper starts one of [programs] that prints a line when it is ready, and another when it is
// interrupted. stop interrupts it, and returns the second line.
func startHelper(program string, args ...string) (stop func() (string, error), err error) {
	helper, stderr := serverCommand(program, args...), &tail{}
	helper.Stderr, helper.Env = stderr, append(os.Environ(), caVariable+"="+trustedCA())
	if _, err := helper.StdinPipe(); err != nil { // see serve
		return nil, err
	}
	stdout, err := helper.StdoutPipe()
	if err == nil {
		err = helper.Start()
	}
	if err != nil {
		return nil, err
	}
	lines := bufio.NewScanner(stdout)
	lines.Scan() // if the program has failed, stop reports that
	return func() (string, error) {
		helper.Process.Signal(os.Interrupt)
		lines.Scan()
		if err := helper.Wait(); err != nil {
			return "", fmt.Errorf("the %s failed (%w); its last output was %q", program, err, stderr)
		}
		return lines.Text(), nil
	}, nil
}
