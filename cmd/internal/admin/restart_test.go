package admin

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/base/errno"
	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestSimultaneousRestartsTakeTurns: three nodes are told to restart simultaneously while a client
// writes. Each restarts, but never two at a time, and no acknowledged write is lost. Two commands
// for the same node also take turns.
func TestSimultaneousRestartsTakeTurns(t *testing.T) {
	t.Parallel()
	c := clitest.NewCluster(t, 3, nil)
	var web []string
	for i, args := range c.Args {
		web = append(web, freeport.Address(t))
		args[slices.Index(args, "--http")+1] = web[i]
		c.Nodes[i] = clitest.StartProcess(t, c.Env, args...)
	}
	for _, n := range c.Nodes {
		n.AwaitReady()
	}
	first, second := &turn{httpFlags: httpFlags{HTTP: web[0]}, token: "1"}, &turn{httpFlags: httpFlags{HTTP: web[0]}, token: "2"}
	wait.Eventually(t, "all nodes are current, and n1 gets its turn", func() bool { return first.take(t.Context()) == nil })
	if err := second.take(wait.Bounded(t)); err == nil || !strings.Contains(err.Error(), "n1 restarts") {
		t.Errorf("a second command for the same node returned %v, want an error that n1 is restarting", err)
	}
	first.release(t.Context())
	var commands sync.WaitGroup
	var down atomic.Int32
	begin, ended := make(chan int), make(chan struct{})
	for i := range c.Nodes {
		commands.Go(func() {
			say := func(err error) { t.Logf("n%d: %v", i+1, err) }
			if err := (httpFlags{HTTP: web[i]}).inTurn(t.Context(), say, func() error {
				if down.Add(1) > 1 {
					t.Error("two nodes restarted simultaneously")
				}
				defer down.Add(-1)
				begin <- i
				<-ended
				return nil
			}); err != nil {
				t.Errorf("n%d: %v", i+1, err)
			}
		})
	}
	acknowledged := make(map[string]uint64)
	conn := c.Dial()
	for restarted := range c.Nodes {
		var i int
		select {
		case i = <-begin:
		case <-wait.Bounded(t).Done():
			t.Fatalf("timed out after %d nodes had restarted", restarted)
		}
		c.Nodes[i].Signal(syscall.SIGTERM)
		c.Nodes[i].Wait()
		for key, revision := range clitest.PutSome(t, conn, fmt.Sprintf("while%d", restarted), 20) {
			acknowledged[key] = revision
		}
		c.Restart(i)
		ended <- struct{}{}
	}
	commands.Wait()
	c.WantAll(acknowledged)
}

// Raising the quota takes a restart, so a full store must not prevent one.
func TestRestartGetsItsTurnInAFullStore(t *testing.T) {
	t.Parallel()
	nodes := nodetest.Cluster(t, 3, func(c *node.Config) { c.MaxDataBytes = 1 })
	for _, n := range nodes {
		mine := &turn{httpFlags: httpFlags{HTTP: n.HTTPURL()}, token: "1"}
		wait.Eventually(t, "the node gets its turn", func() bool { return mine.take(t.Context()) == nil })
		if mine.revision == 0 {
			t.Error("the node does not hold the key")
		}
		mine.release(t.Context())
	}
}

// wobbly fakes the parts of node n1 of three that taking a turn needs.
type wobbly struct {
	down, lost, silent bool // n3 goes down when n1 has its turn; the first response to a write is lost; there are no metrics
	old                bool // a member runs a release before 0.22
	starting           bool // it is not ready

	mu     sync.Mutex
	holder string // value of the key
}

func (n *wobbly) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	n.mu.Lock()
	defer n.mu.Unlock()
	contact := &node.Contact{}
	if n.holder != "" && n.down {
		contact.AgoMS = time.Minute.Milliseconds()
	}
	format := 8
	if n.old {
		format = 7
	}
	switch body, _ := io.ReadAll(r.Body); {
	case r.URL.Path == "/v1/status":
		json.NewEncoder(w).Encode(node.Status{ID: "n1"})
	case r.URL.Path == "/v1/members":
		json.NewEncoder(w).Encode(node.Membership{Leader: "n2", Format: format, Members: []node.Member{
			{ID: "n1", Voter: true, Contact: &node.Contact{}}, {ID: "n2", Voter: true, Leader: true}, {ID: "n3", Voter: true, Contact: contact}}})
	case r.URL.Path == readyPath && n.starting:
		w.WriteHeader(http.StatusServiceUnavailable)
	case r.URL.Path == readyPath:
		io.WriteString(w, "ready\n")
	case r.URL.Path == "/metrics" && n.silent:
		w.WriteHeader(http.StatusInternalServerError)
	case r.URL.Path == "/metrics":
		io.WriteString(w, "# HELP watchcast_users_differ\n")
	case r.Method == http.MethodDelete:
		n.holder = ""
	case r.Method == http.MethodGet:
		w.Header().Set("ETag", `"7"`)
		io.WriteString(w, n.holder)
	case n.holder == "":
		n.holder = string(body)
		if n.lost {
			panic(http.ErrAbortHandler) // closes the connection without a response
		}
		io.WriteString(w, `{"revision": 7}`)
	case r.Header.Get("If-Match") == `"7"`:
		io.WriteString(w, `{"revision": 8}`)
	default:
		w.WriteHeader(http.StatusPreconditionFailed)
	}
}

// TestTurnInFailingCluster: a node gives up its turn if another has gone down since the first
// check, or if it does not restart. If only the response that granted its turn was lost, it keeps
// the turn. It gets none while a member is too old for a rolling upgrade.
func TestTurnInFailingCluster(t *testing.T) {
	t.Parallel()
	take := func(f httpFlags) error { return (&turn{httpFlags: f, token: "1"}).take(t.Context()) }
	takeLater := func(f httpFlags) error {
		return (&turn{httpFlags: f, oldFormatSince: time.Now().Add(-formatGrace)}).take(t.Context())
	}
	restart := func(f httpFlags) error {
		return f.inTurn(t.Context(), func(error) {}, func() error { return errors.New("no restart") })
	}
	for _, c := range []struct {
		name   string
		node   *wobbly
		do     func(httpFlags) error
		want   string // the error
		holder string
	}{
		{"n3 goes down", &wobbly{down: true}, take, "the cluster needs this node because others are down or behind: n3", ""},
		{"a lost answer", &wobbly{lost: true}, take, "<nil>", "n1 1"},
		{"a command that fails", &wobbly{}, restart, "no restart", ""},
		{"a format that may still rise", &wobbly{old: true}, take, "does not have the current log format yet", ""},
		{"a leader that replays its log", &wobbly{old: true, starting: true}, takeLater, "log format yet, and the node at", ""},
		{"an old release", &wobbly{old: true}, takeLater, "stop all nodes and then upgrade them all", ""},
		{"no metrics", &wobbly{silent: true}, restart, "responded to /metrics with 500", ""},
	} {
		s := httptest.NewServer(c.node)
		t.Cleanup(s.Close)
		err := c.do(httpFlags{HTTP: s.URL})
		c.node.mu.Lock()
		if !strings.Contains(fmt.Sprint(err), c.want) || c.node.holder != c.holder {
			t.Errorf("%s: %v, and the turn belongs to %q; want %s and %q", c.name, err, c.node.holder, c.want, c.holder)
		}
		c.node.mu.Unlock()
	}
}

// TestNotReadyAfterRestart: the command gives up on a node whose process has been missing for two
// minutes. One that responds may take longer.
func TestNotReadyAfterRestart(t *testing.T) {
	refused, busy := fmt.Errorf("no response: %w", errno.ConnRefused), errors.New("it is not ready")
	for _, c := range []struct {
		err   error
		after time.Duration
		waits bool
	}{{refused, turnTTL - 1, true}, {refused, turnTTL, false}, {busy, time.Hour, true}} {
		err := notReadyError(c.err, c.after)
		if _, waits := errors.AsType[notYet](err); waits != c.waits {
			t.Errorf("error %v after %v: wrong decision whether to keep waiting: %v", c.err, c.after, err)
		}
	}
}

// TestUnhealthyVoters covers which voters must be healthy before a node may restart.
func TestUnhealthyVoters(t *testing.T) {
	voter := func(id string, agoMS int64, last uint64) node.Member {
		return node.Member{ID: id, Voter: true, Contact: &node.Contact{AgoMS: agoMS, LastIndex: last}}
	}
	self, leader := voter("self", 5, 9000), node.Member{ID: "l", Voter: true, Leader: true}
	down, never, behind := voter("down", 5000, 9000), node.Member{ID: "never", Voter: true}, voter("behind", 5, 100)
	for _, c := range []struct {
		name    string
		members []node.Member
		missing string
	}{
		{"alone", []node.Member{{ID: "self", Voter: true, Leader: true}}, ""},
		{"one of two", []node.Member{self, leader}, ""},
		{"three that are well", []node.Member{self, leader, voter("b", 5, 8999)}, ""},
		{"one of three is down", []node.Member{self, leader, down}, "down"},
		{"one of three has not answered yet", []node.Member{self, leader, never}, "never"},
		{"one of three is behind", []node.Member{self, leader, behind}, "behind"},
		{"one of five is down", []node.Member{self, leader, down, voter("b", 5, 9000), voter("c", 5, 9000)}, ""},
		{"two of five are down", []node.Member{self, leader, down, never, voter("c", 5, 9000)}, "down never"},
		{"a non-voter restarts", []node.Member{{ID: "self"}, leader, voter("b", 5, 9000), down}, ""},
	} {
		if missing := strings.Join(unhealthyVoters(c.members, "self", 0), " "); missing != c.missing {
			t.Errorf("%s: missing = %q; want %q", c.name, missing, c.missing)
		}
	}
}

// TestRestartCommand: a single node restarts without writing a key that watchers would see. A usage
// error gets one line and an exit code.
func TestRestartCommand(t *testing.T) {
	t.Parallel()
	n := clitest.StartProcess(t, nil, clitest.NodeArgs(t.TempDir())...)
	n.AwaitReady()
	for _, c := range []struct {
		args []string
		code int
		want string
	}{
		{nil, cli.Usage, "there is no command; put it after --"},
		{[]string{"--", "nosuch"}, cli.Usage, "the command after -- cannot run"},
		{[]string{"--http", freeport.Address(t), "--", "true"}, cli.Failed, "cannot reach a node"},
		{[]string{"--http", n.HTTPAddr(), "--", "false"}, cli.Failed, "false: exit status 1"},
		{[]string{"--http", n.HTTPAddr(), "--", "true"}, cli.Failed, "the command exited, but the node has not restarted"},
	} {
		code, _, said := clitest.Run(t, append([]string{"restart"}, c.args...)...)
		if code != c.code || strings.Count(said, "\n") != 1 || !strings.Contains(said, c.want) {
			t.Errorf("restart %q: exit code %d, stderr %q; want %d, %q", c.args, code, said, c.code, c.want)
		}
	}
	f := httpFlags{HTTP: n.HTTPAddr()}
	f.inTurn(t.Context(), func(error) {}, func() error {
		if err := (&turn{httpFlags: f}).send(t.Context(), http.MethodGet, turnPath, "", "", "", nil); err == nil {
			t.Error("a single node wrote the restart key, want no key")
		}
		return errors.New("no restart")
	})
}

// TestRestartSparesANodeThatCannotStart: the command does not stop a node whose config file has a
// fault, or that has rejected its users. It finds the node even if the admin commands' variables are
// set.
func TestRestartSparesANodeThatCannotStart(t *testing.T) {
	t.Parallel()
	const validUsers = "authorization { users = [{user: admin, password: secret}] }"
	users := clitest.TempFile(t, "users.conf", validUsers)
	n := clitest.StartProcess(t, nil, append(clitest.NodeArgs(t.TempDir()), "--nats-config", users)...)
	n.AwaitReady()
	config := clitest.TempFile(t, "watchcast.yaml", "http: "+n.HTTPAddr()+"\nlog-levle: debug")
	env := []string{
		"WATCHCAST_HTTP=https://127.0.0.1:1,https://127.0.0.1:2", "WATCHCAST_HTTP_CA=ca.pem", "WATCHCAST_USER=admin", "WATCHCAST_PASSWORD=secret",
	}
	restart := func(code int, want string) {
		t.Helper()
		if _, said := clitest.MustRun(t, env, code, "restart", "--config", config, "--", "false"); !strings.Contains(said, want) {
			t.Errorf("stderr %q, want %q", said, want)
		}
	}
	awaitMetric := func(want bool) {
		wait.Eventually(t, "the node notices its users file", func() bool {
			metrics, err := httpFlags{HTTP: n.HTTPAddr(), User: "admin", Password: "secret"}.getText(t.Context(), "/metrics")
			return err == nil && reloadFailing.Match(metrics) == want
		})
	}
	restart(cli.Usage, `did you mean "log-level"`)

	clitest.WriteFile(t, config, "http: "+n.HTTPAddr())
	clitest.WriteFile(t, users, "authorization {")
	awaitMetric(true)
	restart(cli.Failed, "the node keeps running, because it has rejected a changed file")

	clitest.WriteFile(t, users, validUsers)
	awaitMetric(false)
	restart(cli.Failed, "false: exit status 1")

	// The node rejects this change too, but a restart is what it asks for.
	dir := filepath.Join(t.TempDir(), "certs")
	clitest.MustRun(t, nil, cli.OK, "certs", dir, "--peers=n1=127.0.0.1")
	cert, key, ca := certs.Files(filepath.Join(dir, "n1"))
	clitest.WriteFile(t, users, fmt.Sprintf("%s\ntls { cert_file: %q, key_file: %q, ca_file: %q, verify_and_map: true }", validUsers, cert, key, ca))
	awaitMetric(true)
	restart(cli.Failed, "false: exit status 1")
}
