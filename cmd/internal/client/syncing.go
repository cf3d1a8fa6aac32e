package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"time"
)

const (
	firstRetry = 250 * time.Millisecond // after an error of files or of the command
	lastRetry  = 30 * time.Second
)

// syncing writes files and runs the command.
type syncing struct {
	target  syncTarget
	keys    *keySource
	command []string
	limit   time.Duration // time for one run of the command; 0: no limit
	stdout  io.Writer
	say     *reporter
	empty   bool // it has said that no key matches
}

// once makes the files equal to the keys, and runs the command if they have changed.
func (s *syncing) once(ctx context.Context) error {
	state, cluster := s.keys.state(), s.keys.cluster()
	did, err := s.target.write(ctx, state, cluster)
	if errors.As(err, new(keptError)) { // the command may be due because of an earlier change
		if failed := s.runDue(ctx); failed != nil {
			return failed
		}
	}
	if err != nil {
		return err
	}
	if did != "" {
		s.say.line("%s, at revision %d", did, state.Revision())
	}
	if state.Len() == 0 && !s.empty {
		s.say.line("no key matches %q", s.keys.pattern)
	}
	s.empty = state.Len() == 0
	return s.runDue(ctx)
}

// runDue runs the command if files have changed since it has last succeeded.
func (s *syncing) runDue(ctx context.Context) error {
	if len(s.command) == 0 {
		return nil
	}
	due, err := s.target.due()
	if err != nil || !due {
		return err
	}
	if err := s.run(ctx); err != nil {
		return fmt.Errorf("%s failed: %w", s.command[0], err)
	}
	if ctx.Err() != nil { // the command was ended, so it runs again after the next start
		return context.Cause(ctx)
	}
	return s.target.done()
}

// follow does the same after each change, and again after an error, until ctx ends. It ends with an error only if the
// flags are wrong for these keys from the beginning.
func (s *syncing) follow(ctx context.Context) error {
	retry, failed := firstRetry, false
	for first := true; ; first = false {
		var again <-chan time.Time
		err := s.once(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if _, usage := errors.AsType[usageError](err); usage && first {
			return err
		}
		if errors.As(err, new(keptError)) {
			s.say.complain(err.Error())
			retry = firstRetry
		} else if err != nil {
			s.say.complain(fmt.Sprintf("%v; trying again", err))
			failed = true
			again = time.After(retry)
			retry = min(2*retry, lastRetry)
		} else {
			retry = firstRetry
			s.say.well()
			if failed {
				s.say.line("%s", s.success())
			}
			failed = false
		}
		select {
		case <-s.keys.news:
			retry = firstRetry
		case <-again:
		case <-ctx.Done():
			return nil
		}
	}
}

// success tells what holds after an error.
func (s *syncing) success() string {
	if len(s.command) == 0 {
		return "the files are equal to the keys again"
	}
	return "the files are equal to the keys again, and " + s.command[0] + " has succeeded"
}

func (s *syncing) run(ctx context.Context) error {
	c := exec.Command(s.command[0], s.command[1:]...)
	c.Stdout, c.Stderr = unlessClosed(s.stdout), unlessClosed(s.say.w)
	return runHook(ctx, c, nil, s.limit, hookSlow, func() bool {
		waits := len(s.keys.news) > 0
		if waits {
			s.say.line("%s still runs, and changed keys wait for it; --command-timeout would end it", s.command[0])
		}
		return waits
	})
}
