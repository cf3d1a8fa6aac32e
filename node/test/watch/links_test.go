package watch_test

import (
	"fmt"
	"maps"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestMirrorWaitsForWhatItMissed: a change is lost without any other sign, or a backup is restored.
// The mirror must not show the next change on top of its old state.
func TestMirrorWaitsForWhatItMissed(t *testing.T) {
	t.Parallel()
	for _, external := range []bool{false, true} {
		for _, restore := range []bool{false, true} {
			t.Run(fmt.Sprintf("external=%v,restore=%v", external, restore), func(t *testing.T) {
				t.Parallel()
				config := clustertest.Single(t)
				if external {
					config = clustertest.OnBroker(t, clustertest.ExternalBroker(t))
				}
				n := clustertest.StartReady(t, config)
				var losing, restoring atomic.Bool
				var lost atomic.Int64
				link := faultnet.NewLossyLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), func(subject string) bool {
					if restoring.Load() && strings.HasPrefix(subject, "_watch.") {
						return true
					}
					if !losing.Load() || !hasEvents(subject) {
						return false
					}
					lost.Add(1)
					return true
				})
				m, err := clustertest.NewClient(t, link.URL(), noVerify).Mirror(wait.Bounded(t), "app.>")
				if err != nil {
					t.Fatal(err)
				}
				defer m.Close()
				put := func(key string) map[string]string {
					revision := clustertest.Put(t, n, key, "x")
					var state *fanout.State
					wait.Eventually(t, "the mirror shows "+key, func() bool { state = m.State(); return state.Revision() >= revision })
					keys := make(map[string]string)
					for e := range state.All() {
						keys[e.Key] = string(e.Value)
					}
					return keys
				}
				put("app.first") // costs a catch-up in any case
				backup, _ := clustertest.BackupOf(t, n)
				put("app.second")
				if restore {
					restoring.Store(true) // no beacon announces it
					clustertest.RestoreInto(t, n, backup)
				} else {
					losing.Store(true)
					clustertest.Put(t, n, "app.lost", "x")
					wait.Eventually(t, "the event is dropped", func() bool { return lost.Load() > 0 })
					losing.Store(false)
				}
				if got, want := put("app.next"), clustertest.KeysOf(t, n, "app.>"); !maps.Equal(got, want) {
					t.Errorf("the mirror shows %v, want %v", got, want)
				}
			})
		}
	}
}

// TestLinksSurviveFailover: a new leader continues the links where its predecessor stopped, so a
// watch sees no gap.
func TestLinksSurviveFailover(t *testing.T) {
	t.Parallel()
	conn := clustertest.ExternalBroker(t)
	nodes := clustertest.StartCluster(t, 3, func(c *node.Config) {
		c.NATS, c.Routes, c.JoinRoutes, c.NATSURL = "", "", nil, conn.ConnectedUrl()
	})
	sub, err := conn.SubscribeSync("watch.app.>")
	if err != nil {
		t.Fatal(err)
	}
	if err := conn.Flush(); err != nil {
		t.Fatal(err)
	}
	before := clustertest.PutAtLeader(t, nodes, "app.a", "1")
	other := clustertest.PutAtLeader(t, nodes, "other", "1")
	leader, others := clustertest.Split(t, nodes)
	clustertest.Stop(t, leader)
	after := clustertest.PutAtLeader(t, others, "app.b", "1")
	for {
		m, err := sub.NextMsgWithContext(wait.Bounded(t))
		if err != nil {
			t.Fatal(err)
		}
		if m.Header.Get("Watch-Rev") == fmt.Sprint(after) {
			if got, want := m.Header.Get("Watch-After"), fmt.Sprint(other, before); got != want {
				t.Errorf("the new leader's first event has Watch-After %q, want %q", got, want)
			}
			return
		}
	}
}
