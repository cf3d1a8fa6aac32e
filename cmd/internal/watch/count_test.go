package watch

import (
	"fmt"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
)

// script runs a watch again and again, each time from the last position that it has printed.
type script struct {
	t        *testing.T
	node     *node.Node
	args     string
	position string
}

// expect runs the watch with --count, and checks its sorted keys. It writes the live keys as a
// batch once the watch has caught up, and returns standard error.
func (s *script) expect(count int, want string, live ...string) string {
	s.t.Helper()
	args := append(strings.Fields(s.args), "--json", "--count", fmt.Sprint(count))
	if s.position != "" {
		args = append(args, "--from", s.position)
	}
	c := clitest.Start(s.t, Watch, s.node.NATSURL(), args...)
	if len(live) > 0 {
		c.AwaitStderr("changes follow")
		putBatch(s.t, s.node, live...)
	}
	got, positions := changesOf(s.t, c)
	if got != want {
		s.t.Fatalf("watch %s --from %s --count %d printed %s, want %s", s.args, s.position, count, got, want)
	}
	s.position = positions[len(positions)-1]
	return c.Stderr.String()
}

func putBatch(t *testing.T, n *node.Node, keys ...string) uint64 {
	t.Helper()
	var ops []node.Op
	for _, key := range keys {
		ops = append(ops, node.OpPut(key, nil))
	}
	revision, err := n.Batch(wait.Bounded(t), ops)
	if err != nil {
		t.Fatal(err)
	}
	return revision
}

// TestCountedLoopAdvances: a loop over --from and --count gets pending and live changes once,
// oldest first, and stays before a batch that it has not finished.
func TestCountedLoopAdvances(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	for _, patterns := range []string{"job.*", "job.>", "job.a job.* quiet"} {
		s := &script{t, n, patterns, currentPosition(t, n)}
		for _, key := range strings.Fields("job.f job.e other job.d job.c job.a job.b") {
			putBatch(t, n, key)
		}
		stderr := s.expect(1, "job.f") + s.expect(3, "job.c job.d job.e") + s.expect(1, "job.a") +
			s.expect(2, "job.b job.x", "job.x") + s.expect(1, "job.a", "job.a") + s.expect(2, "job.a job.b", "job.a", "job.b")
		if strings.Contains(stderr, "--") {
			t.Errorf("%s: stderr = %q, want no warning", patterns, stderr)
		}
		for _, live := range [][]string{{"job.y", "job.z"}, nil} {
			if stderr := s.expect(1, "job.y", live...); !strings.Contains(stderr, "--every") {
				t.Errorf("%s: stderr within a batch = %q, want a warning that names --every", patterns, stderr)
			}
		}
		s.expect(2, "job.y job.z")
	}
}

// TestLastPositionPassesNoLostChange: a lost change is printed instead of the later one that has
// arrived. If the store cannot tell what was lost, the position stays.
func TestLastPositionPassesNoLostChange(t *testing.T) {
	t.Parallel()
	n, stderr := clitest.StartNode(t), &clitest.Buffer{}
	from, _, arrived := putBatch(t, n, "job.seen"), putBatch(t, n, "job.lost"), putBatch(t, n, "job.arrived")
	expect := func(key string, position uint64) {
		t.Helper()
		set := &watchSet{updates: make(chan update, 1), positions: make([]clusterid.Position, 1)}
		set.updates <- update{
			Update:   nats.Update{Kind: nats.Changed, Event: &fanout.Event{Key: "job.arrived", Revision: arrived}},
			position: clusterid.Position{Revision: from},
		}
		c := newCountedWatch(set, clientOf(t, n), connect.NewReporter("watch", stderr), &watchLoop{patterns: []string{"job.*", "job.>"}, count: 1}, false)
		if u, err := c.next(wait.Bounded(t), nil); err != nil || u.Event.Key != key || u.position.Revision != position {
			t.Errorf("got %v at position %s, %v; want %s at %d", u.Event, u.position, err, key, position)
		}
	}
	expect("job.lost", arrived-1)
	restoreOwnBackup(t, n)
	expect("job.arrived", from)
	if !strings.HasPrefix(stderr.String(), "watch: cannot advance the last position") {
		t.Errorf("stderr = %q, want a warning about the position", stderr)
	}
}

// TestCountPrintsNoOldDelete: a live change can arrive among the current values. It has no position
// to prove, and a request for the changes since revision 0 would replace it with a delete from
// before the start.
func TestCountPrintsNoOldDelete(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	putBatch(t, n, "job.ancient")
	clitest.Delete(t, n, "job.ancient")
	set := &watchSet{updates: make(chan update, 1), positions: make([]clusterid.Position, 1)}
	set.updates <- update{Update: nats.Update{Kind: nats.Changed, Event: &fanout.Event{Key: "job.busy", Revision: putBatch(t, n, "job.busy")}}}
	c := newCountedWatch(set, clientOf(t, n), connect.NewReporter("watch", &clitest.Buffer{}), &watchLoop{patterns: []string{"job.>"}, count: 1}, false)
	if u, err := c.next(wait.Bounded(t), nil); err != nil || u.Event.Key != "job.busy" {
		t.Errorf("got %v, %v; want the put of job.busy", u.Event, err)
	}
}

// TestCountWithoutPositionsDoesNotWarn: --new prints no positions without --json, so it may split a
// batch silently.
func TestCountWithoutPositionsDoesNotWarn(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	c := clitest.Start(t, Watch, n.NATSURL(), "job.>", "--new", "--count", "1")
	c.AwaitStderr("changes follow")
	putBatch(t, n, "job.a", "job.b")
	if code, stderr := c.Wait(), c.Stderr.String(); code != 0 || strings.Contains(stderr, "--count") {
		t.Errorf("exit code %d, stderr %q; want 0 and no warning", code, stderr)
	}
}
