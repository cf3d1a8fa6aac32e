package watch_test

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// deafLink passes a client's connection, and drops its beacons or its events on demand.
type deafLink struct {
	*faultnet.Link
	noBeacons, noEvents atomic.Bool
	dropped, passed     atomic.Int64 // events
	heard               atomic.Bool  // a beacon has passed
}

func newDeafLink(t *testing.T, url string) *deafLink {
	k := new(deafLink)
	k.Link = faultnet.NewLossyLink(t, strings.TrimPrefix(url, "nats://"), func(subject string) bool {
		switch {
		case strings.HasPrefix(subject, "_watch.") && k.noBeacons.Load():
			return true
		case !hasEvents(subject):
			k.heard.CompareAndSwap(false, subject == "_watch.beacon")
			return false
		case k.noEvents.Load():
			k.dropped.Add(1)
			return true
		}
		k.passed.Add(1)
		return false
	})
	return k
}

// lose runs a write, and drops its event.
func (k *deafLink) lose(t *testing.T, write func()) {
	k.noEvents.Store(true)
	write()
	wait.Eventually(t, "the event is dropped", func() bool { return k.dropped.Load() > 0 })
	k.noEvents.Store(false)
}

func keysIn(state *fanout.State) map[string]string {
	keys := make(map[string]string)
	for e := range state.All() {
		keys[e.Key] = string(e.Value)
	}
	return keys
}

// TestMirrorPassesNoLossWhileBeaconsAreLate: the mirror is stale when an event arrives that does
// not follow its state. Whenever it shows that event, it must show the store's other keys too.
func TestMirrorPassesNoLossWhileBeaconsAreLate(t *testing.T) {
	t.Parallel()
	type scene struct {
		nodes  []*node.Node
		link   *deafLink
		backup []byte // lacks app.second
	}
	lose := func(t *testing.T, s *scene) {
		s.link.lose(t, func() { clustertest.PutAtLeader(t, s.nodes, "app.lost", "x") })
	}
	rebuild := func(t *testing.T, s *scene) {
		config := clustertest.ConfigOf(s.nodes[0])
		clustertest.Stop(t, s.nodes[0])
		config.DataDir, config.InMemory, config.FromBackup = t.TempDir(), false, filepath.Join(t.TempDir(), "state.backup")
		if err := os.WriteFile(config.FromBackup, s.backup, 0o600); err != nil {
			t.Fatal(err)
		}
		s.nodes[0] = clustertest.StartReady(t, config)
		for i := range 20 { // until its revisions continue the mirror's
			clustertest.Put(t, s.nodes[0], "other", fmt.Sprint(i))
		}
	}
	const unheard = "rebuild before the client's first beacon"
	for name, c := range map[string]struct {
		nodes    int
		external bool
		fault    func(*testing.T, *scene)
	}{
		"lost event": {1, false, lose},
		"restore":    {1, false, func(t *testing.T, s *scene) { clustertest.RestoreInto(t, s.nodes[0], s.backup) }},
		"failover": {3, false, func(t *testing.T, s *scene) {
			lose(t, s)
			leader, others := clustertest.Split(t, s.nodes)
			clustertest.Stop(t, leader)
			s.nodes = others
		}},
		"rebuild": {1, true, rebuild},
		unheard:   {1, true, rebuild},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var s scene
			var url string
			if c.external {
				conn := clustertest.ExternalBroker(t)
				s.nodes, url = []*node.Node{clustertest.StartReady(t, clustertest.OnBroker(t, conn))}, conn.ConnectedUrl()
			} else {
				s.nodes = clustertest.StartCluster(t, c.nodes)
				leader, others := clustertest.Split(t, s.nodes)
				url = append(others, leader)[0].NATSURL() // of a node that stays
			}
			clustertest.PutAtLeader(t, s.nodes, "app.first", "x")
			s.backup, _ = clustertest.BackupOf(t, s.nodes[0])
			for i := range 10 { // so that a rebuilt cluster starts below the mirror's revision
				clustertest.PutAtLeader(t, s.nodes, "app.second", fmt.Sprint(i))
			}
			s.link = newDeafLink(t, url)
			s.link.noBeacons.Store(name == unheard)
			m, err := clustertest.NewClient(t, s.link.URL(), noVerify).Mirror(wait.Bounded(t), "app.>")
			if err != nil {
				t.Fatal(err)
			}
			defer m.Close()
			firstShowing := func(key string) (keys map[string]string) {
				wait.Eventually(t, "the mirror shows "+key, func() bool { keys = keysIn(m.State()); return keys[key] != "" })
				return keys
			}
			clustertest.PutAtLeader(t, s.nodes, "app.third", "x") // the first event costs a catch-up in any case
			firstShowing("app.third")
			wait.Eventually(t, "a beacon passes", func() bool { return name == unheard || s.link.heard.Load() })

			s.link.noBeacons.Store(true)
			wait.Eventually(t, "the mirror is stale", func() bool { return m.Stale() != nil })
			c.fault(t, &s)
			passed := s.link.passed.Load()
			wait.Eventually(t, "an event reaches the mirror", func() bool { // a new leader may not know the subscription yet
				clustertest.PutAtLeader(t, s.nodes, "app.next", "x")
				return s.link.passed.Load() > passed
			})
			s.link.noBeacons.Store(false)
			if got, want := firstShowing("app.next"), clustertest.KeysOf(t, s.nodes[0], "app.>"); !maps.Equal(got, want) {
				t.Errorf("the mirror shows %v, want %v", got, want)
			}
		})
	}
}

// TestWatchFromOfOneKeyPassesNoRestore: the restore brings back the revision that the watch has
// delivered last, so the next event's previous revision hides both the restore and a lost change.
func TestWatchFromOfOneKeyPassesNoRestore(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	link := newDeafLink(t, n.NATSURL())
	w := startFrom(t, clustertest.NewClient(t, link.URL(), noVerify), "a.b", n.Revision(), nats.WatchOptions{})
	wantNext(t, w, "synced")
	clustertest.Put(t, n, "a.b", "saved")
	wantNext(t, w, "a.b=saved")
	backup, _ := clustertest.BackupOf(t, n)
	link.noBeacons.Store(true)
	link.lose(t, func() { clustertest.Put(t, n, "a.b", "lost") })
	clustertest.RestoreInto(t, n, backup)
	clustertest.Put(t, n, "a.b", "next")
	wantNext(t, w, "gone")
}
