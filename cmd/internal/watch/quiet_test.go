package watch

import (
	"encoding/json"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
)

// TestPositionAdvancesWhilePatternIsQuiet: the position follows the busy pattern, but waits at a
// change to either one that was lost in transit, until that is printed.
func TestPositionAdvancesWhilePatternIsQuiet(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	var loseNext atomic.Value // a subject
	var beacons atomic.Int64
	link := faultnet.NewLossyLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), func(subject string) bool {
		if subject == "_watch.beacon" {
			beacons.Add(1)
		}
		return loseNext.CompareAndSwap(subject, "")
	})
	s := clitest.Start(t, Watch, link.URL(), "--json", "jobs.*", "flags.*") // prefixes would switch to bundles
	s.AwaitStderr("changes follow")

	// printedUntil keeps one pattern busy until the position reaches a revision. It returns the
	// keys up to that line.
	printedUntil := func(revision uint64) (keys []string) {
		s.Await("the position advances", func() bool {
			keys = nil
			for line := range strings.Lines(s.Stdout.String()) {
				var o object
				if err := json.Unmarshal([]byte(line), &o); err != nil {
					t.Fatal(err)
				}
				keys = append(keys, o.Key)
				if at, _ := clusterid.ParsePosition(o.Position); at.Revision >= revision {
					return true
				}
			}
			clitest.Put(t, n, "jobs.tick", "")
			return false
		})
		return keys
	}
	lose := func(key string) {
		loseNext.Store("watch." + key)
		clitest.Put(t, n, key, "")
		s.Await("the event is dropped", func() bool { return loseNext.Load() == "" })
	}
	for _, key := range []string{"jobs.lost", "flags.lost"} {
		lose(key)
		revision, before := n.Revision(), beacons.Load()
		if key == "flags.lost" { // a resync of the busy pattern leaves only the quiet one to hold the position back
			lose("jobs.resync")
			clitest.Put(t, n, "jobs.resync", "")
		}
		s.Await("beacons report later revisions", func() bool {
			clitest.Put(t, n, "jobs.tick", "")
			return beacons.Load() > before+2
		})
		clitest.Put(t, n, key, "") // reveals the loss sooner than a verification would
		if !slices.Contains(printedUntil(revision), key) {
			t.Errorf("the position passed %s before it was printed", key)
		}
	}
	if stderr := s.Stderr.String(); strings.Contains(stderr, "kind(") {
		t.Errorf("standard error shows progress updates: %s", stderr)
	}
	s.Stop()
}
