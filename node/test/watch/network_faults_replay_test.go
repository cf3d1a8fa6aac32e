package watch_test

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
)

// replayer consumes [nats.Client.WatchFrom], and records what it gets. The rings hold all changes
// of a trial, so no fault may end its watch.
type replayer struct {
	pattern string
	options nats.WatchOptions
	restart int // changes after which it stops, even within a batch, and resumes from its position; 0 for never

	t       *testing.T
	name    string
	start   uint64
	reached atomic.Uint64 // its position
	ended   atomic.Bool
	stop    func()

	// Read these after stop.
	changes []*fanout.Event
	opening time.Duration // of the last call of WatchFrom
	err     error
}

// startReplayers starts a replayer for each kind of link between events, one that overflows, and
// one that keeps restarting.
func startReplayers(t *testing.T, where string, client *nats.Client) []*replayer {
	t.Helper()
	start, err := client.Revision(wait.Bounded(t))
	if err != nil {
		t.Fatal(err)
	}
	all := []*replayer{
		{pattern: "once.>"},
		{pattern: "*.0.*"},
		{pattern: keyOf(1, 0)},
		{pattern: ">", options: nats.WatchOptions{MaxPending: 2}},
		{pattern: "k.>", restart: 37},
	}
	for _, r := range all {
		ctx, cancel := context.WithCancel(context.Background())
		var wg sync.WaitGroup
		r.t, r.name, r.start = t, "WatchFrom of "+r.pattern+" "+where, start
		r.stop = func() { cancel(); wg.Wait() }
		t.Cleanup(func() {
			if r.stop(); t.Failed() {
				t.Logf("%s reached revision %d; its latest start took %v", r.name, r.reached.Load(), r.opening)
			}
		})
		wg.Go(func() {
			defer r.ended.Store(true)
			for at := (clusterid.Position{Revision: start}); r.err == nil; {
				at, r.err = r.follow(ctx, client, at)
			}
		})
	}
	return all
}

// follow runs one watch, and returns its last position. It keeps only the changes that the position
// covers.
func (r *replayer) follow(ctx context.Context, client *nats.Client, at clusterid.Position) (clusterid.Position, error) {
	began := time.Now()
	w, err := client.WatchFrom(ctx, r.pattern, at.String(), r.options)
	r.opening = time.Since(began)
	if err != nil {
		return at, err
	}
	defer w.Stop()
	var batch []*fanout.Event
	for n := 0; r.restart == 0 || n < r.restart; {
		u, err := w.Next(ctx)
		switch {
		case err != nil:
			return at, err
		case len(batch) > 0 && (u.Kind != nats.Changed || u.Event.Revision != batch[0].Revision):
			return at, fmt.Errorf("%+v interrupted revision %d", u, batch[0].Revision)
		case u.Kind == nats.Changed && u.Event.Revision <= at.Revision:
			return at, fmt.Errorf("revision %d followed the position %s", u.Event.Revision, at)
		case u.Kind == nats.Changed:
			batch = append(batch, u.Event)
			n++
		}
		if at, err = clusterid.ParsePosition(w.Position()); err != nil {
			return at, err
		}
		if len(batch) > 0 && at.Revision >= batch[0].Revision {
			r.changes, batch = append(r.changes, batch...), nil
		}
		r.reached.Store(at.Revision)
	}
	return at, nil
}

// check requires exactly the committed changes, in their order. If the replayer's node was killed,
// that holds up to its position.
func (r *replayer) check(committed []*fanout.Event, killed bool) {
	r.t.Helper()
	want := matching(r.t, committed, r.pattern)
	if !killed {
		wait.Eventually(r.t, r.name+" has the last change", func() bool { return r.ended.Load() || r.reached.Load() >= want[len(want)-1].Revision })
	}
	ended := r.ended.Load()
	if r.stop(); ended {
		r.t.Errorf("%s ended: %v", r.name, r.err)
	}
	end := min(r.reached.Load(), committed[len(committed)-1].Revision)
	want = slices.DeleteFunc(want, func(e *fanout.Event) bool { return e.Revision <= r.start || e.Revision > end })
	got := slices.DeleteFunc(r.changes, func(e *fanout.Event) bool { return e.Revision > end })
	for i := range min(len(got), len(want)) {
		if g, w := got[i], want[i]; g.Revision != w.Revision || g.Key != w.Key || g.Op != w.Op || !bytes.Equal(g.Value, w.Value) {
			r.t.Errorf("%s: change %d is %s %s at revision %d, want %s %s at %d with the committed value", r.name, i, g.Op, g.Key, g.Revision, w.Op, w.Key, w.Revision)
			return
		}
	}
	if len(got) != len(want) {
		r.t.Errorf("%s returned %d changes up to revision %d, want %d", r.name, len(got), end, len(want))
	}
}
