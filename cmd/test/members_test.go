package test

import (
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// awaitMembers reruns node members until its output matches.
func awaitMembers(t *testing.T, addr, pattern string) {
	t.Helper()
	re := regexp.MustCompile(pattern)
	wait.Eventually(t, "node members prints "+pattern, func() bool {
		_, out, _ := call(t, "members", "--http", addr) // this fails until a re-added node learns of it
		return re.MatchString(out)
	})
}

// TestMembersCommands: two processes join a third one, one of them as a non-voter. The commands
// list and change the members, through any node.
func TestMembersCommands(t *testing.T) {
	t.Parallel()
	first := clitest.StartSeed(t, "n1")
	addr := first.HTTPAddr()
	second := clitest.StartProcess(t, []string{"WATCHCAST_JOIN=http://" + addr}, clitest.MemberArgs(t, "n2")...)
	second.AwaitReady()
	third := clitest.StartProcess(t, nil, clitest.MemberArgs(t, "n3", "--join", "http://"+second.HTTPAddr(), "--nonvoter")...)
	third.AwaitReady()
	awaitMembers(t, addr, `^ID +RAFT +ROLE +HEARD +LOG\nn1 +127\.0\.0\.1:\d+ +leader *\nn2 +127\.0\.0\.1:\d+ +voter +\d+(ms|s) ago +\d+\nn3 +127\.0\.0\.1:\d+ +non-voter +\S+ ago +\d+\n$`)
	awaitMembers(t, third.HTTPAddr(), `(?m)^n1 .* leader *$\n^n2 .* voter +\S+ ago +\d+$\n^n3 .* non-voter +\S+ ago +\d+$`)
	if _, said := clitest.MustRun(t, nil, cli.OK, "members", "--http", addr); said != "Voters: 2. Quorum: 2. Log format: 8.\n" {
		t.Errorf("node members: stderr %q, want 2 voters and a quorum of 2", said)
	}

	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"promote", "n3", "--http", third.HTTPAddr()}, "n3 is now a voter\n"},
		{[]string{"demote", "--http", addr, "n3"}, "n3 is now a non-voter\n"},
		{[]string{"transfer", "--http", third.HTTPAddr()}, "n2 is now the leader\n"},
		{[]string{"transfer", "--http", addr, "n1"}, "n1 is now the leader\n"},
		{[]string{"transfer", "--http", third.HTTPAddr(), "n1"}, "n1 is now the leader\n"},
		{[]string{"remove", "n3", "--http", second.HTTPAddr()}, "n3 is no longer a member\n"},
	} {
		out, said := clitest.MustRun(t, nil, cli.OK, c.args...)
		if out != c.want {
			t.Errorf("node %v printed %q, want %q", c.args, out, c.want)
		}
		if warns := c.args[0] == "demote" || c.args[0] == "remove"; strings.Contains(said, "has two voters") != warns {
			t.Errorf("node %v: stderr %q; want a warning about two voters: %v", c.args, said, warns)
		}
	}
	third.AwaitStderr(`level=ERROR msg="this node was removed from its cluster; stop it`)
	if _, said := clitest.MustRun(t, nil, cli.Failed, "health", "--http", third.HTTPAddr()); !strings.Contains(said, "removed from its cluster") {
		t.Errorf("node health: stderr %q, want an error that the node was removed", said)
	}
	raft := third.Cmd.Args[slices.Index(third.Cmd.Args, "--raft")+1]
	if out, _ := clitest.MustRun(t, nil, cli.OK, "add", "n3", raft, "--http", addr); !strings.HasPrefix(out, "n3 is now a member") {
		t.Errorf("node add printed %q", out)
	}
	awaitMembers(t, third.HTTPAddr(), `(?m)^n3 .* non-voter`)
	if out, _ := clitest.MustRun(t, nil, cli.OK, "remove", "n3", "--http", addr); out != "n3 is no longer a member\n" {
		t.Errorf("node remove printed %q", out)
	}
	third.Signal(syscall.SIGTERM)
	if code := third.Wait(); code != cli.OK {
		t.Errorf("the removed node exited with code %d, want 0", code)
	}
	// The leader leaves. The environment variable has its address, as on the node's host.
	if out, said := clitest.MustRun(t, []string{"WATCHCAST_HTTP=" + addr}, cli.OK, "leave"); out != "n1 is no longer a member\n" || said != "" {
		t.Errorf("node leave printed %q, and %q on stderr", out, said)
	}
	awaitMembers(t, second.HTTPAddr(), `^ID.*\nn2 .* leader *\n$`)
}

// TestAddRemovedWhileStopped: a node was removed while it was stopped, and shuts down its Raft once
// it learns that. The command that adds it back says that it needs a restart, after which the node
// participates again.
func TestAddRemovedWhileStopped(t *testing.T) {
	t.Parallel()
	first := clitest.StartSeed(t, "n1")
	addr := first.HTTPAddr()
	args := clitest.MemberArgs(t, "n2", "--join", "http://"+addr, "--nonvoter")
	args[slices.Index(args, "--election-timeout")+1] = "250ms" // the node waits for multiples of this
	stop := func(p *clitest.Process) {
		p.Signal(syscall.SIGTERM)
		if code := p.Wait(); code != cli.OK {
			t.Errorf("exit code %d, want 0", code)
		}
	}
	second := clitest.StartProcess(t, nil, args...)
	second.AwaitStderr("msg=joined") // with an empty log it would join again after the restart
	stop(second)
	clitest.MustRun(t, nil, cli.OK, "remove", "n2", "--http", addr)
	second = clitest.StartProcess(t, nil, args...)
	second.AwaitStderr("this node was removed from its cluster")

	raft := args[slices.Index(args, "--raft")+1]
	if out, _ := clitest.MustRun(t, nil, cli.OK, "add", "n2", raft, "--http", addr); !strings.Contains(out, "only after a restart") {
		t.Errorf("node add printed %q", out)
	}
	stop(second)
	clitest.StartProcess(t, nil, args...).AwaitReady()
	awaitMembers(t, addr, `(?m)^n2 .* non-voter +\S+ ago`)
	if out, _ := clitest.MustRun(t, nil, cli.OK, "add", "n2", raft, "--http", addr); strings.Contains(out, "restart") {
		t.Errorf("after the restart, node add printed %q; want no advice to restart", out)
	}
}

// TestMembersCommandsRejected: each error gets one line and an exit code.
func TestMembersCommandsRejected(t *testing.T) {
	t.Parallel()
	n := clitest.StartSeed(t, "n1")
	addr := n.HTTPAddr()
	stranger := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(stranger.Close)
	there := stranger.Listener.Addr().String()
	for _, c := range []struct {
		name string
		code int
		args []string
		want string
	}{
		{"unknown member", cli.Failed, []string{"remove", "n9", "--http", addr}, `node remove: no such member: "n9"; the cluster has n1`},
		{"add nobody", cli.Failed, []string{"add", "n9", freeport.Address(t), "--http", addr}, `node add: unreachable from the leader: n9`},
		{"add without an address", cli.Usage, []string{"add", "n9", "--http", addr}, `node add: .*<raft>.*; see node add --help`},
		{"promote unknown", cli.Failed, []string{"promote", "n9", "--http", addr}, `node promote: no such member`},
		{"last voter", cli.Failed, []string{"leave", "--http", addr}, `node leave: the last voter: without n1 the cluster would have no voters`},
		{"no id", cli.Usage, []string{"remove", "--http", addr}, `node remove: .*<id>.*; see node remove --help`},
		{"an empty id", cli.Usage, []string{"promote", "", "--http", addr}, `node promote: <id>: "" is not a node ID; members lists the IDs; see node promote --help`},
		{"a dot", cli.Usage, []string{"remove", ".", "--http", addr}, `node remove: <id>: "\." is not a node ID`},
		{"two dots", cli.Usage, []string{"remove", "..", "--http", addr}, `node remove: <id>: "\.\." is not a node ID`},
		{"an empty id of a leader", cli.Usage, []string{"transfer", "", "--http", addr}, `node transfer: .*: "" is not a node ID`},
		{"a dot of several", cli.Failed, []string{"remove", "n1/..", "--http", addr}, `node remove: .*no such member`},
		{"an id too many", cli.Usage, []string{"members", "n1", "--http", addr}, `node members: unexpected argument n1`},
		{"unknown flag", cli.Usage, []string{"demote", "--htp", addr, "n1"}, `node demote: unknown flag --htp`},
		{"no time", cli.Usage, []string{"members", "--timeout=-5s", "--http", addr}, `node members: --timeout is -5s; pass a positive duration, such as 15s`},
		{"no time for a change", cli.Usage, []string{"remove", "n1", "--timeout=0s", "--http", addr}, `node remove: .*--timeout is 0s; pass a positive duration`},
		{"nobody there", cli.Failed, []string{"members", "--http", freeport.Address(t)}, `node members: cannot reach a node at .*refused; is it running`},
		{"another server", cli.Failed, []string{"members", "--http", there}, `node members: .* responded with 404 Not Found; is this a Watchcast node`},
		{"no HTTP", cli.Failed, []string{"members", "--http", "off"}, `node members: --http is off`},
		{"join nowhere", cli.Usage, []string{"--dev", "--join", "here or there", "--raft", "127.0.0.1:1"}, `node: --join is "http://here or there"; use the address of a node`},
		{"join without Raft", cli.Usage, []string{"--dev", "--join", "http://" + addr}, `node: --join needs --raft`},
		{"a taken id", cli.Failed, clitest.MemberArgs(t, "n1", "--join", "http://"+addr), `node: cannot join http://` + addr + `: rejected: already used by a member: n1 is at`},
	} {
		t.Run(c.name, func(t *testing.T) {
			code, _, said := call(t, c.args...)
			if code != c.code {
				t.Errorf("exit code %d, want %d", code, c.code)
			}
			if strings.Count(said, "\n") != 1 || !regexp.MustCompile(`^`+c.want).MatchString(said) {
				t.Errorf("stderr %q; want one line that starts with %q", said, c.want)
			}
		})
	}
}

// TestMembersCommandsInterrupted: if the command is interrupted or times out, it says that the
// change may have been made.
func TestMembersCommandsInterrupted(t *testing.T) {
	t.Parallel()
	mute, err := net.Listen("tcp", "127.0.0.1:0") // accepts connections, but never responds
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mute.Close() })
	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"members"}, "node members: interrupted\n"},
		{[]string{"remove", "n1"}, "node remove: interrupted; the change may have been made, or may still be; see node members\n"},
		{[]string{"health"}, "node health: interrupted\n"},
	} {
		p := clitest.StartProcess(t, nil, append(c.args, "--http", mute.Addr().String(), "--timeout", wait.Timeout.String())...)
		conn, err := mute.Accept()
		if err != nil {
			t.Fatal(err)
		}
		p.Signal(os.Interrupt)
		if code, said := p.Wait(), p.Stderr.String(); code != cli.Failed || said != c.want {
			t.Errorf("exit code %d, stderr %q; want %d and %q", code, said, cli.Failed, c.want)
		}
		conn.Close()
	}
	_, said := clitest.MustRun(t, nil, cli.Failed, "members", "--http", mute.Addr().String(), "--timeout", "50ms")
	if want := "node members: the node at " + mute.Addr().String() + " did not respond within 50ms\n"; said != want {
		t.Errorf("stderr %q; want %q", said, want)
	}
}

// TestNodeHangsUp: a node that exits during a request may have made the change.
func TestNodeHangsUp(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	file := filepath.Join(t.TempDir(), "state.backup")
	clitest.MustRun(t, nil, cli.OK, "backup", file, "--http", n.HTTPURL())
	s := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	t.Cleanup(s.Close)
	for args, want := range map[string]string{
		"members":         "",
		"remove n1":       "; the change may have been made, or may still be; see node members",
		"restore " + file: "; the backup may or may not have been restored, so restore it again",
	} {
		words := clitest.Fields(args)
		_, said := clitest.MustRun(t, nil, cli.Failed, append(words, "--http", s.URL)...)
		want = "node " + words[0] + ": the node at " + s.URL + " hung up before it responded; has it exited? see its log" + want + "\n"
		if said != want {
			t.Errorf("stderr %q; want %q", said, want)
		}
	}
}

// TestMembersWithoutLeader: the list says that there is no leader.
func TestMembersWithoutLeader(t *testing.T) {
	t.Parallel()
	for leader, want := range map[string]bool{"n1": false, "": true} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			json.NewEncoder(w).Encode(node.Membership{Leader: leader, Members: []node.Member{{ID: "n1", Voter: true, Leader: leader == "n1"}, {ID: "n2", Voter: true}}})
		}))
		defer s.Close()
		code, out, said := call(t, "members", "--http", strings.TrimPrefix(s.URL, "http://"))
		if code != cli.OK || !strings.Contains(out, "n2") || strings.Contains(said, "There is no leader") != want {
			t.Errorf("leader %q: exit code %d, stdout %q, stderr %q", leader, code, out, said)
		}
	}
}
