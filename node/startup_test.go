package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/freeport"
)

// heldLog is a log handler that blocks at a certain message until it is released. It keeps all
// messages.
type heldLog struct {
	slog.Handler
	message string
	reached func() // called at the first such message
	let     <-chan struct{}

	mu    *sync.Mutex
	lines *strings.Builder
}

// holdAt returns a logger that blocks the start when Raft logs message. It also returns a channel that
// is closed then, and a function that releases the start.
func holdAt(t *testing.T, message string) (log *heldLog, reached <-chan struct{}, release func()) {
	at, let := make(chan struct{}), make(chan struct{})
	release = sync.OnceFunc(func() { close(let) })
	t.Cleanup(release)
	log = &heldLog{message: message, reached: sync.OnceFunc(func() { close(at) }), let: let, mu: new(sync.Mutex), lines: new(strings.Builder)}
	log.Handler = slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}) // Raft's messages have this level
	return log, at, release
}

func (h *heldLog) Write(b []byte) (int, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.lines.Write(b)
}

func (h *heldLog) has(text string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return strings.Contains(h.lines.String(), text)
}

func (h *heldLog) Handle(ctx context.Context, r slog.Record) error {
	if r.Message == h.message {
		h.reached()
		<-h.let
	}
	return h.Handler.Handle(ctx, r)
}

func (h *heldLog) WithAttrs(attrs []slog.Attr) slog.Handler {
	with := *h
	with.Handler = h.Handler.WithAttrs(attrs)
	return &with
}

// TestStartIsSeen: a node that is reading a long log is healthy, and reports its progress over HTTP and
// in its log.
func TestStartIsSeen(t *testing.T) {
	t.Parallel()
	config := single(t)
	config.HTTP = freeport.Address(t)
	n := lead(t, config)
	put(t, n, "k", "v")
	last := n.consensus.Raft.LastIndex()
	stop(t, n)

	log, during, release := holdAt(t, "initial configuration") // Raft logs this after it has read the log
	config.Logger, config.tuning.StartupReport = slog.New(log), time.Millisecond
	started := make(chan *Node, 1)
	go func() {
		n, err := Start(bounded(t), config)
		if err != nil {
			t.Errorf("start: %v", err)
		}
		started <- n
	}()
	within(t, "Raft's reading of the log", func() bool { <-during; return true })
	state := fmt.Sprintf("starting: reading its log, entry %d of %[1]d", last)
	for _, page := range []struct {
		path, mentions string
		code           int
	}{
		{"/healthz", "ok", http.StatusOK},
		{"/readyz", state, http.StatusServiceUnavailable},
		{"/v1/status", state, http.StatusServiceUnavailable},
		{"/v1/backup", state, http.StatusServiceUnavailable},
		{"/v1/members", `"no_leader"`, http.StatusServiceUnavailable}, // with this code, a joining node tries again
	} {
		resp, body := fetch(t, "GET", "http://"+config.HTTP+page.path)
		if resp.StatusCode != page.code || !strings.Contains(body, page.mentions) {
			t.Errorf("%s: %s %q; want %d with %q", page.path, resp.Status, body, page.code, page.mentions)
		}
	}
	eventually(t, "the log says how far it is", func() bool { return log.has(`state="` + state) })
	if log.has("waiting for a leader") {
		t.Error("the log blames the other nodes")
	}
	release()
	if n = <-started; n == nil {
		return
	}
	defer stop(t, n)
	waitReady(t, n)
	if resp, body := fetch(t, "GET", n.HTTPURL()+"/readyz"); resp.StatusCode != http.StatusOK {
		t.Errorf("/readyz after the start: %s %q", resp.Status, body)
	}
}

// TestStartIsStopped: if the context of Start ends while the node reads its log, Start returns, and the
// next start succeeds.
func TestStartIsStopped(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ during, next string }{ // messages of Raft's log
		{"starting restore from snapshot", "restored from snapshot"},
		{"restored from snapshot", "initial configuration"},
	} {
		t.Run(c.during, func(t *testing.T) {
			t.Parallel()
			config := single(t)
			n := lead(t, config)
			put(t, n, "k", "v")
			takeSnapshot(t, n)
			put(t, n, "l", "v")
			stop(t, n)

			stopped := config
			log, reached, release := holdAt(t, c.during)
			stopped.Logger = slog.New(log)
			ctx, cancel := context.WithCancel(bounded(t))
			go func() {
				<-reached
				cancel()
				release()
			}()
			if n, err := Start(ctx, stopped); !errors.Is(err, context.Canceled) || errors.Is(err, ErrCorrupt) {
				t.Errorf("start: %v", err)
				if err == nil {
					stop(t, n)
				}
			}
			if log.has(c.next) {
				t.Errorf("it has gone on to log %q", c.next)
			}
			if log.has("level=ERROR") || log.has("level=WARN") {
				t.Errorf("it complains:\n%s", log.lines)
			}
			n = lead(t, config)
			for _, key := range []string{"k", "l"} {
				if _, err := n.Get(bounded(t), key); err != nil {
					t.Errorf("%s: %v", key, err)
				}
			}
		})
	}
}

// TestStateChangesWhileItIsTold: the reason for which a node is not ready may disappear while unready
// reads it.
func TestStateChangesWhileItIsTold(t *testing.T) {
	t.Parallel()
	n := lead(t, inMemoryAlone(t))
	why := "waiting for the test"
	var wg sync.WaitGroup
	done := make(chan struct{})
	wg.Go(func() {
		for {
			select {
			case <-done:
				return
			default:
				n.members.Waiting.Store(&why)
				n.members.Waiting.Store(nil)
			}
		}
	})
	for range 200_000 {
		if got := n.unready(); got != "" && got != why {
			t.Errorf("it is not ready: %s", got)
			break
		}
	}
	close(done)
	wg.Wait()
}
