package main

import (
	"bufio"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/watchcast/watchcast/internal/base/atomicfile"
	"github.com/watchcast/watchcast/nats"
)

// command returns a command of watchcast that connects to the leader.
func (s *site) command(args ...string) *exec.Cmd {
	binary, err := watchcastBinary()
	if err != nil {
		return &exec.Cmd{Err: err}
	}
	c := exec.Command(binary, args...)
	c.Env = append(os.Environ(), "WATCHCAST_SERVER="+s.members[0].url, "WATCHCAST_HTTP="+httpURL(s.members[0]))
	return c
}

// startProgram starts a process, which runs until ctx ends or stop is called. next returns its next
// line of output.
func startProgram(ctx context.Context, c *exec.Cmd) (next func() (string, error), stop func(), err error) {
	said := &tail{}
	c.Stderr, c.SysProcAttr, c.WaitDelay = said, dieWithParent(), time.Second
	if _, err := c.StdinPipe(); err != nil { // see serve
		return nil, nil, err
	}
	stdout, err := c.StdoutPipe()
	if err == nil {
		err = c.Start()
	}
	if err != nil {
		return nil, nil, err
	}
	release := context.AfterFunc(ctx, func() { c.Process.Kill() })
	lines := bufio.NewScanner(stdout)
	stop = func() {
		release()
		c.Process.Kill()
		c.Wait()
	}
	return func() (string, error) {
		if lines.Scan() {
			return lines.Text(), nil
		}
		stop()
		return "", fmt.Errorf("%s has ended (%v); its last output is %q", filepath.Base(c.Path), c.ProcessState, said)
	}, stop, nil
}

// timeProgram returns the time until a process has succeeded.
func timeProgram(c *exec.Cmd) (time.Duration, error) {
	if _, err := c.StdinPipe(); err != nil { // see serve
		return 0, err
	}
	began := time.Now()
	if output, err := c.CombinedOutput(); err != nil {
		return 0, fmt.Errorf("%q: %w: %.500s", c.Args, err, output)
	}
	return time.Since(began), nil
}

// inParts adds the flag that a change of all keys needs if it is too large for one revision.
func (s *site) inParts(args ...string) []string {
	if len(s.keys) > revisionKeys {
		return append(args, "--in-parts")
	}
	return args
}

func deleteCommand(_ context.Context, s *site, _ application, prefix string) (time.Duration, error) {
	return timeProgram(s.command(s.inParts("delete", "--all", prefix+">")...))
}

func revertCommand(ctx context.Context, s *site, a application, prefix string) (time.Duration, error) {
	if _, err := timeProgram(s.command("retention", "on", "--max-bytes", "256MiB")); err != nil {
		return 0, err
	}
	revision, err := a.(watchcastClient).Revision(ctx)
	for batch := range slices.Chunk(s.keys, nats.MaxOperations) {
		if err == nil {
			err = a.putAll(ctx, batch, s.noise[1:])
		}
	}
	if err != nil {
		return 0, err
	}
	return timeProgram(s.command(s.inParts("revert", prefix+">", "--to", fmt.Sprint(revision))...))
}

func plainImport(_ context.Context, s *site, _ application, prefix string) (time.Duration, error) {
	return timeProgram(serverCommand("plain", "import", s.members[0].url, prefix, strconv.Itoa(len(s.keys))))
}

const syncChanges = 20

// syncRow compares watchcast sync with [plainClientProgram], until each has written n keys to a new
// target, or for each of some changes.
func syncRow(name string, goal float64, n int, target string, changes int) interfaceRow {
	timeOf := func(plain bool) timer {
		return withKeys(n, func(ctx context.Context, s *site, a application, prefix string) (time.Duration, error) {
			dir, err := os.MkdirTemp(s.dir, "sync")
			if err != nil {
				return 0, err
			}
			defer os.RemoveAll(dir)
			command := s.command("sync", prefix+">", dir+"/"+target, "--settle", "0s", "--", "echo")
			if plain {
				command = serverCommand("plain", "sync", s.members[0].url, prefix, dir+"/"+target)
			}
			return timeSync(ctx, s, a, command, min(changes, s.size.count))
		})
	}
	return interfaceRow{name, goal, timeOf(false), watchcast, timeOf(true)}
}

// timeSync times a process that prints a line whenever it has written the keys.
func timeSync(ctx context.Context, s *site, a application, command *exec.Cmd, changes int) (time.Duration, error) {
	flushDisks()
	began := time.Now()
	next, stop, err := startProgram(ctx, command)
	if err != nil {
		return 0, err
	}
	defer stop()
	if _, err := next(); err != nil || changes == 0 {
		return time.Since(began), err
	}
	s.rest(ctx, 0.3)
	began = time.Now()
	for i := 0; i < changes && err == nil; i++ {
		if err = a.put(ctx, s.keys[0], fmt.Append(nil, "v", i)); err == nil {
			_, err = next()
		}
	}
	return time.Since(began) / time.Duration(changes), err
}

// plainClientProgram does a command's work with the Go client, in the simplest way. Its arguments are
// import URL PREFIX COUNT, or sync URL PREFIX PATH.
func plainClientProgram(args []string) int {
	ctx := context.Background()
	c, err := nats.Dial(ctx, args[1])
	if err != nil {
		return fail(os.Stderr, err)
	}
	defer c.Close()
	if args[0] == "sync" {
		return fail(os.Stderr, syncPlainly(ctx, c, args[2], args[3]))
	}
	n, _ := strconv.Atoi(args[3])
	_, err = c.Import(ctx, func(yield func(nats.Operation, error) bool) {
		for i := 0; i < n && yield(nats.Operation{Key: args[2] + strconv.Itoa(i), Value: make([]byte, peerValueBytes)}, nil); i++ {
		}
	}, nil)
	return fail(os.Stderr, err)
}

// syncPlainly overwrites the files of a directory in place and flushes the disks, or replaces a JSON
// file.
func syncPlainly(ctx context.Context, c *nats.Client, prefix, path string) error {
	m, err := c.Mirror(ctx, prefix+">")
	if err != nil {
		return err
	}
	dir, file := filepath.Split(path)
	values := make(map[string]string)
	err = os.MkdirAll(dir, 0o700)
	for events := range m.Changes(ctx) {
		for _, e := range events {
			if name := strings.TrimPrefix(e.Key, prefix); file == "" {
				err = errors.Join(err, os.WriteFile(dir+name, e.Value, 0o600))
			} else {
				values[name] = string(e.Value)
			}
		}
		if file == "" {
			flushDisks()
		} else {
			data, _ := json.Marshal(values) // cannot fail for strings
			err = errors.Join(err, atomicfile.WriteFile(path, data, 0o600))
		}
		if err != nil {
			return err
		}
		fmt.Println()
	}
	return m.Err()
}

// Each script takes KIND URL PREFIX SECONDS, repeats an operation for that long, and prints its mean
// time in seconds. If KIND ends in -changes, it prints a line once it has the keys, and its CPU time
// since the previous line whenever the key PREFIXlast changes.
var (
	//go:embed interfaces.py
	pythonScript string
	//go:embed interfaces.mjs
	javascriptScript string
)

func python(kind string) prefixTimer {
	return script(kind, "/usr/bin/python3", "-B", "-c", pythonScript) // the one that has Debian's packages
}

func javascript(kind string) prefixTimer {
	return script(kind, "node", "--input-type=module", "-e", javascriptScript)
}

func script(kind, interpreter string, args ...string) prefixTimer {
	return func(ctx context.Context, s *site, a application, prefix string) (time.Duration, error) {
		if _, err := exec.LookPath(interpreter); err != nil {
			return 0, fmt.Errorf("%w: %s is not installed", errSkipped, interpreter)
		}
		url := s.members[0].url
		if s.store == watchcast {
			url = httpURL(s.members[0])
		}
		c := exec.Command(interpreter, append(slices.Clip(args), kind, url, prefix, fmt.Sprint(s.size.duration.Seconds()))...)
		c.Env = append(os.Environ(), "PYTHONPATH=../clients/python")
		next, stop, err := startProgram(ctx, c)
		if err != nil {
			return 0, err
		}
		defer stop()
		seconds, err := next()
		if err != nil && strings.Contains(err.Error(), "No module named 'etcd3'") {
			err = fmt.Errorf("%w: python3-etcd3 is not installed", errSkipped)
		}
		if err != nil {
			return 0, err
		}
		if strings.HasSuffix(kind, "-changes") {
			return s.timeBacklogs(ctx, c.Process, next, a, prefix)
		}
		return time.ParseDuration(seconds + "s")
	}
}

// backlogs is enough for Node.js to have compiled its code before the median one.
const backlogs = 20

// timeBacklogs freezes a script while it puts each key once, which fits into a node's buffer, and
// returns the script's median CPU time for such a backlog. That shows the rate that it can keep up
// with, which a cluster on the same cores cannot offer.
func (s *site) timeBacklogs(ctx context.Context, p *os.Process, next func() (string, error), a application, prefix string) (time.Duration, error) {
	var times []float64
	for round := range min(backlogs, s.size.count) {
		value := fmt.Appendf(nil, "%0*d", peerValueBytes, round)
		if err := errors.Join(
			p.Signal(freezeSignal),
			inParallel(len(s.keys), writers, func(i int) error { return a.put(ctx, s.keys[i], value) }),
			a.put(ctx, prefix+"last", value),
			p.Signal(thawSignal),
		); err != nil {
			return 0, err
		}
		seconds, err := next()
		if err != nil {
			return 0, err
		}
		d, err := time.ParseDuration(seconds + "s")
		if err != nil {
			return 0, err
		}
		times = append(times, float64(d))
	}
	return time.Duration(median(times)), nil
}
