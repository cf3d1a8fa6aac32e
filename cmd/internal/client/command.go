package client

import (
	"context"
	"errors"
	"io"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats"
)

// stopWait is how long a command may take to end after a signal.
const stopWait = time.Second

// stoppable runs a command until it ends. If ctx ends first, the command has the time wait to end by
// itself. It may be blocked, by a pipe that nobody reads or a server that does not answer. Then stoppable
// returns the exit code stuck, and the command ends with the process.
func stoppable(ctx context.Context, wait time.Duration, stuck int, command func() int) int {
	done := make(chan int, 1)
	go func() { done <- command() }()
	select {
	case code := <-done:
		return code
	case <-ctx.Done():
	}
	select {
	case code := <-done:
		return code
	case <-time.After(wait):
		return stuck
	}
}

// readAll reads up to most bytes. If ctx ends first, it leaves the reader alone, which may be a terminal, or the pipe of
// a program that writes nothing.
func readAll(ctx context.Context, in io.Reader, most int64) ([]byte, error) {
	type result struct {
		data []byte
		err  error
	}
	read := make(chan result, 1)
	go func() {
		data, err := io.ReadAll(io.LimitReader(in, most))
		read <- result{data, err}
	}()
	select {
	case r := <-read:
		return r.data, r.err
	case <-ctx.Done():
		return nil, errors.New("interrupted")
	}
}

// dashedCommand is the advice for words that are no flag or argument.
const dashedCommand = "put -- before a command"

// cutCommand returns the arguments before --, and the command after it, if there is one.
func cutCommand(args []string) (flags, command []string, err error) {
	i := slices.Index(args, "--")
	if i < 0 {
		return args, nil, nil
	}
	flags, command = args[:i], args[i+1:]
	if len(command) == 0 {
		return nil, nil, wrong("there is no command after --")
	}
	if _, err := exec.LookPath(command[0]); err != nil {
		return nil, nil, wrong("the command after -- cannot run: %w", err)
	}
	return flags, command, nil
}

// untilHangup returns a context that also ends when the terminal is closed, so that a command does not outlive this
// process.
func untilHangup(ctx context.Context) (context.Context, context.CancelFunc) {
	if signal.Ignored(syscall.SIGHUP) { // by nohup
		return ctx, func() {}
	}
	return signal.NotifyContext(ctx, syscall.SIGHUP)
}

// subjects are the flags for the roots of the nodes' subjects.
type subjects struct {
	WatchRoot string `placeholder:"SUBJECT" default:"watch" help:"Root of the event subjects (${default})."`
	KVRoot    string `name:"kv-root" placeholder:"SUBJECT" default:"kv" help:"Root of the request subjects (${default})."`
}

func (s subjects) roots() nats.Subjects { return nats.Subjects{Watch: s.WatchRoot, KV: s.KVRoot} }

// session is a client and its connection.
type session struct {
	*nats.Client
	conn  *natsgo.Conn
	where string
	close func()
}

// open connects to a server. It first checks flags that would be wrong for every server.
func open(c connection, s subjects, say *reporter, o nats.ClientOptions) (*session, error) {
	roots := s.roots()
	err := roots.Check()
	if err == nil {
		err = c.check(roots)
	}
	if err != nil {
		return nil, wrong("%s", plain(err))
	}
	conn, err := c.connect(say)
	if err != nil {
		return nil, err
	}
	o.Conn, o.Subjects = conn, roots
	client, err := nats.NewClient(o)
	if err != nil {
		conn.Close()
		return nil, wrong("%s", strings.ReplaceAll(plain(err), "ClientOptions.Timeout", "--timeout"))
	}
	return &session{client, conn, conn.ConnectedUrlRedacted(), func() {
		client.Close()
		conn.Close()
	}}, nil
}
