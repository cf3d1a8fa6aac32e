package admin

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestMembersAtRemovedNode: a removed node does not list the members, because its list may be
// stale. It can restart at any time.
func TestMembersAtRemovedNode(t *testing.T) {
	t.Parallel()
	first := clitest.StartSeed(t, "n1")
	second := clitest.StartProcess(t, nil, clitest.MemberArgs(t, "n2", "--join", "http://"+first.HTTPAddr(), "--nonvoter")...)
	second.AwaitStderr("msg=joined")
	clitest.MustRun(t, nil, cli.OK, "leave", "--http", second.HTTPAddr())
	out, said := clitest.MustRun(t, nil, cli.Failed, "members", "--http", second.HTTPAddr())
	want := "node members: the node at " + second.HTTPAddr() + " was removed from its cluster, so it cannot list " +
		"the members; pass the --http of another node\n"
	if out != "" || said != want {
		t.Errorf("node members: stdout %q, stderr %q; want %q", out, said, want)
	}
	restarts := false
	f := httpFlags{HTTP: second.HTTPAddr()}
	f.inTurn(wait.Bounded(t), func(error) {}, func() error { restarts = true; return errors.New("no restart") })
	if !restarts {
		t.Error("a node that the cluster does not need waited for its turn to restart")
	}
}

// TestMembersMarksUnreachableNodes: operators pick the ID for remove from this table, so it marks a
// dead follower and a dead former leader. A follower's own list has no contacts, and marks nobody.
func TestMembersMarksUnreachableNodes(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		fromLeader     bool
		contact, table string
	}{
		{true, `{"ago_ms":12,"last_index":7}`, "n2 b:7000 voter 12ms ago 7"},
		{true, `{"ago_ms":30364,"last_index":7}`, "n2 b:7000 voter unreachable for 30s 7"},
		{true, "null", "n2 b:7000 voter unreachable"},
		{false, "null", "n2 b:7000 voter"},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Has("leader") && !c.fromLeader {
				w.WriteHeader(http.StatusServiceUnavailable)
				return
			}
			fmt.Fprintf(w, `{"leader":"n1","members":[{"id":"n1","raft":"a:7000","voter":true,"leader":true},
				{"id":"n2","raft":"b:7000","voter":true,"contact":%s}]}`, c.contact)
		}))
		t.Cleanup(server.Close)
		out, _ := clitest.MustRun(t, nil, cli.OK, "members", "--http", server.URL)
		if got, want := strings.Join(strings.Fields(out), " "), "ID RAFT ROLE HEARD LOG n1 a:7000 leader "+c.table; got != want {
			t.Errorf("members printed %q, want %q", got, want)
		}
	}
}

func TestBackupFindsTheLeaderInAList(t *testing.T) {
	t.Parallel()
	leader := clitest.StartSeed(t, "n1")
	follower := clitest.StartProcess(t, nil, clitest.MemberArgs(t, "n2", "--join", "http://"+leader.HTTPAddr(), "--nonvoter")...)
	follower.AwaitReady()
	clitest.MustRun(t, nil, cli.OK, "backup", filepath.Join(t.TempDir(), "state.backup"), "--http", follower.HTTPAddr()+","+leader.HTTPAddr())
}
