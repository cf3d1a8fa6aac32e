package storage_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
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

// holdAt returns a logger that blocks the start when Raft logs message. It also returns a channel
// that is closed then, and a function that releases the start.
func holdAt(t *testing.T, message string) (log *heldLog, reached <-chan struct{}, release func()) {
	at, let := make(chan struct{}), make(chan struct{})
	release = sync.OnceFunc(func() { close(let) })
	t.Cleanup(release)
	log = &heldLog{message: message, reached: sync.OnceFunc(func() { close(at) }),
		let: let, mu: new(sync.Mutex), lines: new(strings.Builder)}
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

// TestStartupReportsProgress: a node that is reading a long log is healthy, and reports its
// progress over HTTP and in its log.
func TestStartupReportsProgress(t *testing.T) {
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
	wait.Within(t, "Raft's log replay", func() bool { <-during; return true })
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
	wait.Eventually(t, "the log reports the startup progress", func() bool { return log.has(`state="` + state) })
	if log.has("waiting for a leader") {
		t.Error("the log blames the other nodes")
	}
	release()
	n = wait.Receive(t, "Start returns", started)
	if n == nil {
		return
	}
	defer clustertest.Stop(t, n)
	clustertest.WaitReady(t, n)
	if resp, body := clustertest.Fetch(t, "GET", n.HTTPURL()+"/readyz"); resp.StatusCode != http.StatusOK {
		t.Errorf("/readyz after the start: %s %q; want 200", resp.Status, body)
	}
}

// TestStartupCanBeCancelled: if the context of Start ends while the node reads its log, Start
// returns, and the next start succeeds.
func TestStartupCanBeCancelled(t *testing.T) {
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
				t.Errorf("the canceled start continued and logged %q", c.next)
			}
			if log.has("level=ERROR") || log.has("level=WARN") {
				t.Errorf("the node logged warnings or errors:\n%s", log.lines)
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

// TestUnreadyReasonChangesConcurrently: the reason why a node is not ready may be cleared while it
// is being read.
func TestUnreadyReasonChangesConcurrently(t *testing.T) {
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
			t.Errorf("the node is unready for an unexpected reason: %s", got)
			break
		}
	}
	close(done)
	wg.Wait()
}

// TestFailedStartReturnsWithHungPeerDisk: Start fails after the node was elected. The only other
// node's disk hangs, but it still responds to heartbeats, so this node remains the leader. Start
// must still return.
func TestFailedStartReturnsWithHungPeerDisk(t *testing.T) {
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
	wait.Eventually(t, "n2 catches up", level)
	clustertest.Stop(t, n)
	// Restart the other node so that it steps down. Otherwise it would remain the leader for nearly
	// an election timeout.
	clustertest.Shutdown(t, other)
	other = clustertest.Start(t, clustertest.ConfigOf(other))
	disk := hungDisk{of: clustertest.Inside(other).Consensus.Store.Writing()}
	observer := raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if l, ok := o.Data.(raft.LeaderObservation); ok && l.LeaderID == "n2" { // the other node has voted for n2
			disk.hang(true)
		}
		return false
	})
	// The node discovers that Join points to another cluster only once it is the leader.
	through := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for leads := false; !leads && r.Context().Err() == nil; timing.Sleep(r.Context(), consensus.LeaderPoll) {
			leads = disk.isHung() && statusOf(r, c.HTTP).Leader == "n2"
		}
		json.NewEncoder(w).Encode(node.Status{Cluster: "another"})
	}))
	t.Cleanup(through.Close)
	t.Cleanup(func() { disk.hang(false) }) // cleanups run in reverse order, so this comes before the nodes close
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
		disk.hang(false) // the node was not elected during the join, so try again
		wait.Eventually(t, "n2 catches up", level)
		clustertest.Stop(t, n)
	}
	t.Fatal("n2 was never elected during its query")
}

// hungDisk is a disk that can be made to hang.
type hungDisk struct {
	of sync.Locker // each write to the disk takes this lock

	mu   sync.Mutex
	hung bool
}

func (d *hungDisk) hang(still bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case still && !d.hung:
		d.of.Lock()
	case !still && d.hung:
		d.of.Unlock()
	}
	d.hung = still
}

func (d *hungDisk) isHung() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.hung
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

// TestPortInUse: the error for an address in use names the field. The failed start leaves nothing
// running or locked, so the node starts immediately on a free address.
func TestPortInUse(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		field string
		set   func(c *node.Config, addr string)
	}{
		{"NATS", func(c *node.Config, addr string) { c.NATS = addr }},
		{"HTTP", func(c *node.Config, addr string) { c.HTTP = addr }},
		{"Routes", func(c *node.Config, addr string) { c.Routes, c.ClusterSecret = addr, "long enough" }},
		{"Raft", func(c *node.Config, addr string) { c.Raft = addr }},
	} {
		t.Run(c.field, func(t *testing.T) {
			t.Parallel()
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			config := clustertest.Single(t)
			c.set(&config, l.Addr().String())
			for range 2 {
				_, err = node.Start(wait.Bounded(t), config)
				errstest.OneLine(t, err, node.ErrListen, c.field, l.Addr().String())
			}
			c.set(&config, freeport.Address(t))
			n := clustertest.StartReady(t, config)
			revision := clustertest.Put(t, n, "k", "v")
			clustertest.WantValue(t, n, "k", "v", revision)
		})
	}
}

// TestNonLocalListenAddressIsRejected: a node cannot listen on an address that this host does not
// have.
func TestNonLocalListenAddressIsRejected(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	config.NATS, config.Insecure = "192.0.2.1:4222", true
	_, err := node.Start(wait.Bounded(t), config)
	errstest.OneLine(t, err, node.ErrListen, "NATS", "192.0.2.1:4222")
}

// TestTooManyOpenFilesAdvice: if the log's next segment cannot be opened for lack of file
// descriptors, the error advises raising the limit, not checking the disk.
func TestTooManyOpenFilesAdvice(t *testing.T) {
	err := (&datadir.Dir{Path: "d"}).WriteFailed(&fs.PathError{Op: "open", Path: "d/raft/1.wal", Err: syscall.EMFILE})
	if want := "too many open files; raise the open-file limit (ulimit -n)"; !errors.Is(err, node.ErrStorage) || !strings.Contains(err.Error(), want) {
		t.Errorf("%v; want %q", err, want)
	}
}
