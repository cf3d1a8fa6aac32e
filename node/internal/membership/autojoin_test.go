package membership

import (
	"testing"

	"github.com/watchcast/watchcast/node/internal/datadir"
)

// TestSlowInitialMemberDoesNotJoin: a cluster that was bootstrapped with this data directory would reject its join, so
// the node must finish bootstrapping instead.
func TestSlowInitialMemberDoesNotJoin(t *testing.T) {
	self := datadir.Identity{Node: "n1", Directory: "d1"}
	own, lost := map[string]string{"n1": "d1"}, map[string]string{"n1": "lost"}
	for _, c := range []struct {
		name          string
		peer          Introduction
		join, blocked bool
	}{
		{"empty node", Introduction{}, false, false},
		{"faster initial member", Introduction{Founded: true, Founders: own}, false, true},
		{"faster additional member", Introduction{Founded: true, Joined: own}, false, true},
		{"node in the middle of its join", Introduction{Cluster: "c"}, false, true},
		{"member that knows a lost directory", Introduction{Founded: true, Founders: lost, Joined: lost}, true, true},
	} {
		s := survey{nodes: map[string]Introduction{"n2:7000": c.peer}}
		if join, blocked := s.mustJoin(self), s.obstacle() != ""; join != c.join || blocked != c.blocked {
			t.Errorf("%s: join %v, bootstrap blocked %v; want %v, %v", c.name, join, blocked, c.join, c.blocked)
		}
	}
}
