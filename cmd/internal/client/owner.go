package client

import (
	"context"
	"io"
	"log/slog"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/protocol"
)

// ownerFlags are the flags of commands that own something in the store while a program runs.
type ownerFlags struct {
	TTL string `name:"ttl" placeholder:"TIME" default:"15s" help:"Time after which the store gives up this process if it is not heard (${default}); 1s or more."`
	subjects
	target
}

const (
	leastTTL  = time.Second      // shortest --ttl
	ownerKill = 10 * time.Second // how long the program may take to end after SIGTERM

	releaseWait = 3 * time.Second // limit for deleting the key on exit; otherwise it expires
)

// waitAtMost calls f, and abandons it after limit. Any call into nats.go can block for seconds on a dead connection,
// whatever its context says, and must not delay an exit.
func waitAtMost(limit time.Duration, f func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		f()
	}()
	select {
	case <-done:
	case <-time.After(limit):
	}
}

// own connects, and calls do with a client and the time to live. Without a node, do has to wait for one. It returns the
// exit code.
func (f *ownerFlags) own(ctx context.Context, name string, stderr io.Writer, do func(*reporter, *nats.Client, time.Duration) (int, error)) int {
	ttl, ok := protocol.ParseTTL(f.TTL)
	err := error(nil)
	if !ok || ttl < leastTTL {
		err = wrong("--ttl is %s; give a time of 1s or more", f.TTL)
	} else if located := f.locate(); located != nil {
		err = wrong("%w", located)
	}
	if err != nil {
		return ended(name, err, stderr)
	}
	say := newReporter(name, surviving(stderr))
	var s *session
	if code := stoppable(ctx, stopWait, cli.Failed, func() int {
		s, err = open(f.connection, f.subjects, say, nats.ClientOptions{Logger: slog.New(say)})
		if err != nil && !refuses(err) {
			say.line("%v; trying again", err)
			f.patient = true
			s, err = open(f.connection, f.subjects, say, nats.ClientOptions{Logger: slog.New(say)})
		}
		return cli.OK
	}); code != cli.OK {
		say.line("stopped before a node has answered")
		return code
	}
	if err != nil {
		return ended(name, err, stderr)
	}
	defer waitAtMost(stopWait, s.close)
	if f.Verbose {
		say.line("connected to %s", s.where)
	}
	code, err := do(say, s.Client, ttl)
	if err != nil {
		return ended(name, err, stderr)
	}
	return code
}
