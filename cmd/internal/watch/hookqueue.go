package watch

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/child"
	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/hook"
	"github.com/watchcast/watchcast/fanout"
)

// hookBacklog is the number of changed keys that may wait for the command.
const hookBacklog = 1 << 16

// hookQueue runs a command for each change, one at a time. If a key changes several times while the command
// runs, the command gets only the newest change.
type hookQueue struct {
	command  []string
	limit    time.Duration // time for one run; 0: no limit
	slow     time.Duration
	stdout   io.Writer
	reporter *connect.Reporter
	over     chan struct{}

	mu      sync.Mutex
	waiting map[string]*fanout.Event // the newest change of each key
	order   []string                 // their keys, in the order in which they first changed
	last    bool                     // finish was called: no more changes come
	news    chan struct{}            // signals a new change
	room    chan struct{}            // signals that a change was taken
}

func newHookQueue(command []string, limit time.Duration, stdout io.Writer, reporter *connect.Reporter) *hookQueue {
	return &hookQueue{command: command, limit: limit, slow: hook.SlowAfter, stdout: stdout, reporter: reporter, over: make(chan struct{}),
		waiting: make(map[string]*fanout.Event), news: make(chan struct{}, 1), room: make(chan struct{}, 1)}
}

// start runs the command for the changes that are added, until ctx ends or finish was called.
func (h *hookQueue) start(ctx context.Context) {
	go func() {
		defer close(h.over)
		for ctx.Err() == nil {
			e, last := h.next()
			switch {
			case e != nil:
				if err := h.run(ctx, e); ctx.Err() != nil { // also without an error: it may have ended well after SIGTERM
					h.dropped(e)
					return
				} else if err != nil {
					// The next change may succeed.
					h.reporter.Printf("%s failed for %s at revision %d: %v", h.command[0], fanout.SubjectForm(e.Key), e.Revision, err)
				}
				continue
			case last:
				return
			}
			select {
			case <-h.news:
			case <-ctx.Done():
			}
		}
		h.dropped(nil)
	}()
}

// add hands over a change. It blocks while hookBacklog keys wait. The watch then drops changes, and
// later reads the current values.
func (h *hookQueue) add(e *fanout.Event) error {
	for !h.put(e) {
		select {
		case <-h.room:
		case <-h.over:
			return nil
		}
	}
	connect.Notify(h.news)
	return nil
}

func (h *hookQueue) put(e *fanout.Event) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if _, waits := h.waiting[e.Key]; !waits {
		if len(h.order) == hookBacklog {
			return false
		}
		h.order = append(h.order, e.Key)
	}
	h.waiting[e.Key] = e
	return true
}

func (h *hookQueue) next() (e *fanout.Event, last bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.order) == 0 {
		return nil, h.last
	}
	key := h.order[0]
	e, h.order = h.waiting[key], h.order[1:]
	delete(h.waiting, key)
	connect.Notify(h.room)
	return e, false
}

// finish waits until the command has run for all changes.
func (h *hookQueue) finish() {
	h.mu.Lock()
	h.last = true
	h.mu.Unlock()
	connect.Notify(h.news)
	<-h.over
}

// run runs the command for a change. If ctx or the time limit ends first, it ends the command.
func (h *hookQueue) run(ctx context.Context, e *fanout.Event) error {
	return hook.Run(ctx, h.commandFor(e), e.Value, h.limit, h.slow, func() bool {
		n := h.waits()
		if n > 0 {
			h.reporter.Printf("%s is still running for %s, and %s for it; set --command-timeout to limit it", h.command[0], fanout.SubjectForm(e.Key), waitFor(n))
		}
		return n > 0
	})
}

// commandFor returns the command with a change in its environment.
func (h *hookQueue) commandFor(e *fanout.Event) *exec.Cmd {
	c := exec.Command(h.command[0], h.command[1:]...)
	c.Stdout, c.Stderr = connect.UnlessClosed(h.stdout), connect.UnlessClosed(h.reporter.Output)
	// The watch may itself be run by another one, and have the variables of its change.
	c.Env = slices.DeleteFunc(os.Environ(), func(line string) bool {
		name, _, _ := strings.Cut(line, "=")
		return slices.Contains(cli.ChangeVariables, name)
	})
	c.Env = append(c.Env,
		cli.ChangedKey+"="+fanout.SubjectForm(e.Key),
		cli.ChangeOp+"="+e.Op.String(),
		cli.ChangeRevision+"="+strconv.FormatUint(e.Revision, 10),
	)
	if value := string(e.Value); len(value) <= child.MaxVariableBytes && !strings.Contains(value, "\x00") {
		c.Env = append(c.Env, cli.ChangedValue+"="+value)
	}
	return c
}

func (h *hookQueue) waits() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.order)
}

func waitFor(keys int) string {
	if keys == 1 {
		return "a changed key is waiting"
	}
	return fmt.Sprintf("%d changed keys are waiting", keys)
}

// dropped says for which changes the command has not run when the watch is stopped. Its run for the
// change ended, if there is one, was cut short.
func (h *hookQueue) dropped(ended *fanout.Event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	var all []*fanout.Event
	if ended != nil {
		all = append(all, ended)
	}
	for _, key := range h.order {
		if ended == nil || key != ended.Key { // it is named once, with the earlier revision
			all = append(all, h.waiting[key])
		}
	}
	if len(all) == 0 {
		return
	}
	const named = 3
	var keys []string
	others, from := "", all[0].Revision
	for _, e := range all {
		from = min(from, e.Revision)
		if len(keys) < named {
			keys = append(keys, fanout.SubjectForm(e.Key))
		}
	}
	if more := len(all) - named; more > 0 {
		others = fmt.Sprintf(" and %d more", more)
	}
	h.reporter.Printf("stopped before %s was done with %s%s; --from %d resumes there", h.command[0], strings.Join(keys, ", "), others, from)
}
