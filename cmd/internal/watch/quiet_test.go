package watch

import (
	"encoding/json"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/clusterid"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
)

// TestPositionAdvancesWhilePatternIsQuiet: the position follows the busy pattern, but waits at a change to the quiet one that was
// lost in transit, until that is printed.
func TestPositionAdvancesWhilePatternIsQuiet(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	var lost atomic.Bool
	var beacons atomic.Int64
	link := faultnet.NewLossyLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), func(subject string) bool {
		if subject == "_watch.beacon" {
			beacons.Add(1)
		}
		return subject == "watch.flags.lost" && !lost.Swap(true)
	})
	s := clitest.Start(t, Watch, link.URL(), "--json", "jobs.>", "flags.>")
	s.AwaitStderr("changes follow")

	// printedUntil keeps one pattern busy until the position reaches a revision. It returns the keys up to that line.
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
	clitest.Put(t, n, "jobs.first", "")
	printedUntil(n.Revision())
	clitest.Put(t, n, "flags.lost", "")
	revision, before := n.Revision(), beacons.Load()
	s.Await("beacons report later revisions", func() bool {
		clitest.Put(t, n, "jobs.tick", "")
		return beacons.Load() > before+2
	})
	clitest.Put(t, n, "flags.lost", "") // reveals the loss sooner than a verification would
	if !slices.Contains(printedUntil(revision), "flags.lost") {
		t.Error("the position passed a change before it was printed")
	}
	if stderr := s.Stderr.String(); strings.Contains(stderr, "kind(") {
		t.Errorf("standard error shows progress updates: %s", stderr)
	}
	s.Stop()
}
