package membership

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// TestStrangerLosesItsRouteAfterTheUpgrade: a member of 0.22 does not name its server, so any server is
// admitted. Once it does, the others are strangers, but not merely because it is silent.
func TestStrangerLosesItsRouteAfterTheUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newNATSServers()
		s.record("n2", Introduction{Routes: "n2:6222"})
		if !s.admits("stranger") || !s.admits("upgraded") {
			t.Fatal("a server that may be that of n2 is not admitted")
		}
		time.Sleep(time.Hour)
		if strangers, inDoubt := s.takeStrangers(); strangers != nil || !inDoubt {
			t.Errorf("while n2 is silent, the strangers are %q, and in doubt: %v", strangers, inDoubt)
		}
		s.record("n2", Introduction{Server: "upgraded"})
		if strangers, inDoubt := s.takeStrangers(); !slices.Equal(strangers, []string{"stranger"}) || inDoubt {
			t.Errorf("after the upgrade, the strangers are %q, and in doubt: %v", strangers, inDoubt)
		}
		if s.admits("stranger") {
			t.Error("the stranger is admitted again")
		}
	})
}
