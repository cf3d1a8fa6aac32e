package transport

import (
	"context"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/datadir"
)

// TestOtherProcessIsAskedOnce: whether a process runs on a copy is found out once. If the old machine of a member does not
// answer, the member waits for that only with its first connection.
func TestOtherProcessIsAskedOnce(t *testing.T) {
	t.Parallel()
	a := NewPeerAuth(datadir.NewIdentityFile(datadir.Identity{Node: "n1"}), LeastRecent, wait.Logger(t), func(err error) { t.Error(err) }, func(string, bool) {})
	asked := 0
	a.SetFindOther(func(_ context.Context, p Process) string {
		asked++
		return map[string]string{"copy": "10.0.0.7:7000"}[p.Run]
	})
	for _, c := range []struct {
		run, other string
		asked      int
	}{{"member", "", 1}, {"member", "", 1}, {"copy", "10.0.0.7:7000", 2}, {"copy", "10.0.0.7:7000", 2}, {"member", "", 3}, {"", "", 3}} {
		if other := a.otherProcess(Process{Identity: datadir.Identity{Node: "n2"}, Run: c.run}); other != c.other || asked != c.asked {
			t.Errorf("process %q: the other one is at %q, after %d questions; want %q, %d", c.run, other, asked, c.other, c.asked)
		}
	}
}
