package storage_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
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
	config := clustertest.Single(t)
	config.HTTP = freeport.Address(t)
	n := clustertest.StartReady(t, config)
	clustertest.Put(t, n, "k", "v")
	last := clustertest.Inside(n).Consensus.Raft.LastIndex()
	clustertest.Stop(t, n)

	log, during, release := holdAt(t, "initial configuration") // Raft logs this after it has read the log
	config.Logger, clustertest.Tuning(&config).StartupReport = slog.New(log), time.Millisecond
	started := make(chan *node.Node, 1)
	go func() {
		n, err := node.Start(wait.Bounded(t), config)
		if err != nil {
			t.Errorf("start: %v", err)
		}
		started <- n
	}()
	wait.Within(t, "Raft's reading of the log", func() bool { <-during; return true })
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
		resp, body := clustertest.Fetch(t, "GET", "http://"+config.HTTP+page.path)
		if resp.StatusCode != page.code || !strings.Contains(body, page.mentions) {
			t.Errorf("%s: %s %q; want %d with %q", page.path, resp.Status, body, page.code, page.mentions)
		}
	}
	wait.Eventually(t, "the log says how far it is", func() bool { return log.has(`state="` + state) })
	if log.has("waiting for a leader") {
		t.Error("the log blames the other nodes")
	}
	release()
	if n = <-started; n == nil {
		return
	}
	defer clustertest.Stop(t, n)
	clustertest.WaitReady(t, n)
	if resp, body := clustertest.Fetch(t, "GET", n.HTTPURL()+"/readyz"); resp.StatusCode != http.StatusOK {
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
			config := clustertest.Single(t)
			n := clustertest.StartReady(t, config)
			clustertest.Put(t, n, "k", "v")
			clustertest.TakeSnapshot(t, n)
			clustertest.Put(t, n, "l", "v")
			clustertest.Stop(t, n)

			stopped := config
			log, reached, release := holdAt(t, c.during)
			stopped.Logger = slog.New(log)
			ctx, cancel := context.WithCancel(wait.Bounded(t))
			go func() {
				<-reached
				cancel()
				release()
			}()
			if n, err := node.Start(ctx, stopped); !errors.Is(err, context.Canceled) || errors.Is(err, node.ErrCorrupt) {
				t.Errorf("start: %v", err)
				if err == nil {
					clustertest.Stop(t, n)
				}
			}
			if log.has(c.next) {
				t.Errorf("it has gone on to log %q", c.next)
			}
			if log.has("level=ERROR") || log.has("level=WARN") {
				t.Errorf("it complains:\n%s", log.lines)
			}
			n = clustertest.StartReady(t, config)
			for _, key := range []string{"k", "l"} {
				if _, err := n.Get(wait.Bounded(t), key); err != nil {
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
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	why := "waiting for the test"
	var wg sync.WaitGroup
	done := make(chan struct{})
	wg.Go(func() {
		for {
			select {
			case <-done:
				return
			default:
				clustertest.Inside(n).Members.Waiting.Store(&why)
				clustertest.Inside(n).Members.Waiting.Store(nil)
			}
		}
	})
	for range 200_000 {
		if got := clustertest.Inside(n).Unready(); got != "" && got != why {
			t.Errorf("it is not ready: %s", got)
			break
		}
	}
	close(done)
	wg.Wait()
}

// TestStartFailsBesideStandingDisk: Start fails after the node was elected. The disk of the only other
// node hangs, but that still answers heartbeats, so the node stays leader. Start still returns.
func TestStartFailsBesideStandingDisk(t *testing.T) {
	t.Parallel()
	other := clustertest.StartSeed(t)
	c := clustertest.JoinConfig(t, other, "n2")
	c.HTTP = freeport.Address(t)
	clustertest.QuickClose(&c)
	n, err := node.Start(wait.Bounded(t), c)
	if err != nil {
		t.Fatal(err)
	}
	clustertest.AwaitMember(t, other, "n2", true)
	// The node can be elected only if its log is as long as that of the other one.
	level := func() bool {
		return clustertest.Inside(n).Consensus.Raft.LastIndex() == clustertest.Inside(other).Consensus.Raft.LastIndex()
	}
	wait.Eventually(t, "n2 has everything", level)
	clustertest.Stop(t, n)
	// After a restart the other node does not lead. Otherwise it would do so for nearly its election timeout.
	clustertest.Shutdown(t, other)
	other = clustertest.Start(t, clustertest.ConfigOf(other))
	disk := hungDisk{of: clustertest.Inside(other).Consensus.Store.Writing()}
	observer := raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if l, ok := o.Data.(raft.LeaderObservation); ok && l.LeaderID == "n2" { // the other node has voted for n2
			disk.stand(true)
		}
		return false
	})
	// The node learns that Join has another cluster only when it leads.
	through := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for leads := false; !leads && r.Context().Err() == nil; lifecycle.Pause(r.Context(), consensus.LeaderPoll) {
			leads = disk.stands() && statusOf(r, c.HTTP).Leader == "n2"
		}
		json.NewEncoder(w).Encode(node.Status{Cluster: "another"})
	}))
	t.Cleanup(through.Close)
	t.Cleanup(func() { disk.stand(false) }) // cleanups run in reverse order, so this comes before the nodes close
	c.Join, c.ElectionTimeout = through.URL, 500*time.Millisecond
	for range 10 {
		wait.Eventually(t, "there is no leader", func() bool { return other.Leader() == "" })
		clustertest.Inside(other).Consensus.Raft.RegisterObserver(observer)
		err := wait.Within(t, "Start", func() (err error) { n, err = node.Start(wait.Bounded(t), c); return err })
		clustertest.Inside(other).Consensus.Raft.DeregisterObserver(observer)
		if err != nil {
			errstest.OneLine(t, err, node.ErrJoin, "another")
			if !errors.Is(err, node.ErrOtherCluster) {
				t.Errorf("%v; want %v", err, node.ErrOtherCluster)
			}
			return
		}
		disk.stand(false) // the node was not elected during the join, so try again
		wait.Eventually(t, "n2 has everything", level)
		clustertest.Stop(t, n)
	}
	t.Fatal("n2 was never elected while it asked")
}

// hungDisk is a disk that can be made to hang.
type hungDisk struct {
	of sync.Locker // each write to the disk takes this lock

	mu    sync.Mutex
	still bool
}

func (d *hungDisk) stand(still bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case still && !d.still:
		d.of.Lock()
	case !still && d.still:
		d.of.Unlock()
	}
	d.still = still
}

func (d *hungDisk) stands() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.still
}

// statusOf returns the status of a node, within the context of another request.
func statusOf(r *http.Request, addr string) (s node.Status) {
	request, err := http.NewRequestWithContext(r.Context(), http.MethodGet, "http://"+addr+"/v1/status", nil)
	if err != nil {
		return s
	}
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		return s
	}
	defer answer.Body.Close()
	json.NewDecoder(answer.Body).Decode(&s)
	return s
}
