//go:build clients

package clients_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// driver is a process that uses one client as the test commands. A command is a line such as
// ["put", "key", "value"], and its reply a line with "result" or "error". Times are in seconds.
//
//	connect URLS OPTIONS
//	get KEY, entries PATTERN, put KEY VALUE [TTL], cas KEY REVISION VALUE, delete KEY
//	history KEY, purge KEY, clear PATTERN
//	batch VALUES [LOCK]  null deletes a key; LOCK fences the batch
//	keep KEY VALUE HOW  a put that keeps the TTL; HOW is put, batch or "with a TTL"
//	typed KEY VALUE TYPE HOW  a put with a type; HOW is put, batch or cas
//	listed PATTERN, readings  the values and types in a list; those in the mirror
//	unchanged PATTERN REVISION KEY VALUE  a put on condition that the pattern is unchanged
//	interrupt KEY VALUE  a put that is canceled at the signal SIGUSR2
//	watch PATTERN [OPTIONS], event, revision, position, stale
//	previous  the next event's previous value
//	mirror PATTERN [OPTIONS], next, peek, wait REVISION [TIMEOUT], close  next waits for a change, and returns the state
//	report PATTERN PREFIX NAME [OPTIONS]  a mirror that rejects "bad" and never returns from "hang"
//	  the option identity of mirror and report is a file of age, or "keep" for the ciphertext
//	fail N  makes it also reject the next N states that are good
//	applied, accepted  the last state that it has accepted; all of them
//	slow PATTERN OPTIONS  opens a mirror whose callback takes a while, and returns its state
//	changed, encoded  wait for a change, and return its keys; return the state in base64
//	origins  the state as STOREDKEY=VALUE; in mirror and report, PATTERN may be a list of layers
//	hold KEY VALUE TTL, lock NAME TTL [TIMEOUT], held NAME, release NAME
//	lost NAME  waits until a hold or lock has ended, and fails with the reason
type driver struct {
	*program
	language language
}

type (
	options map[string]any
	values  map[string]string
	entry   struct {
		Key      string
		Value    string
		Revision uint64
		TTL      float64
	}
	version struct {
		Op, Value, Author string
		Revision          uint64
		Time              time.Time
	}
	event struct {
		Op, Key, Value string
		Revision       uint64
	}
	mirrored struct { // the result of peek
		Values values
		Stale  string
	}
	reply struct {
		Result  json.RawMessage `json:"result"`
		Error   string          `json:"error"`
		Message string          `json:"message"`
	}
)

func startDriver(t *testing.T, l language, o options, urls ...string) *driver {
	t.Helper()
	return startDriverWith(t, l, nil, o, urls...)
}

// startDriverWith is startDriver with additional environment variables.
func startDriverWith(t *testing.T, l language, env []string, o options, urls ...string) *driver {
	t.Helper()
	d := launchDriver(t, l, env)
	if o == nil {
		o = options{}
	}
	d.do("connect", urls, o)
	return d
}

// launchDriver starts a driver that has no client yet.
func launchDriver(t *testing.T, l language, env []string) *driver {
	t.Helper()
	if l == golang {
		return &driver{start(t, append(env, asDriver+"=1"), os.Args[:1]), l}
	}
	return &driver{start(t, env, l.driver()), l}
}

// send starts a command without waiting for its reply.
func (d *driver) send(command ...any) {
	d.t.Helper()
	if err := json.NewEncoder(d.stdin).Encode(command); err != nil {
		d.t.Fatalf("%s: %v", d.language, err)
	}
}

func (d *driver) receive() (r reply) {
	d.t.Helper()
	if line := d.line(); json.Unmarshal([]byte(line), &r) != nil {
		d.t.Fatalf("%s printed %q", d.language, line)
	}
	return r
}

// succeeded returns the result of the command that was sent last.
func (d *driver) succeeded() json.RawMessage {
	d.t.Helper()
	r := d.receive()
	if r.Error != "" {
		d.t.Fatalf("%s: %s: %s", d.language, r.Error, r.Message)
	}
	return r.Result
}

func (d *driver) do(command ...any) json.RawMessage {
	d.t.Helper()
	d.send(command...)
	return d.succeeded()
}

// fails checks that a command fails with an error of the given name.
func (d *driver) fails(want string, command ...any) {
	d.t.Helper()
	d.send(command...)
	if r := d.receive(); r.Error != want {
		d.t.Fatalf("%s: %.100s returned %s %s %s; want %s", d.language, fmt.Sprintf("%v", command), r.Result, r.Error, r.Message, want)
	}
}

func result[T any](d *driver, command ...any) (v T) {
	d.t.Helper()
	if raw := d.do(command...); json.Unmarshal(raw, &v) != nil {
		d.t.Fatalf("%s: %v returned %s; want %T", d.language, command, raw, v)
	}
	return v
}

// awaitState waits until the driver's mirror shows a state.
func (d *driver) awaitState(want values) {
	d.t.Helper()
	for !maps.Equal(result[values](d, "next"), want) {
	}
}

// awaitIdle waits until no thread of the program is running or waiting for a core.
func (p *program) awaitIdle() {
	p.t.Helper()
	wait.Eventually(p.t, "the program is idle", func() bool {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", p.cmd.Process.Pid))
		return !slices.ContainsFunc(threads, func(file string) bool {
			stat, _ := os.ReadFile(file) // the thread may have exited
			return strings.Contains(string(stat), ") R ")
		})
	})
}

func (p *program) signal(s syscall.Signal) {
	p.t.Helper()
	if err := p.cmd.Process.Signal(s); err != nil {
		p.t.Fatal(err)
	}
}
