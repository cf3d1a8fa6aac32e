package fanout

import (
	"cmp"
	"context"
	"errors"
	"math"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
)

const (
	// maxLayerWait is how long a change may wait for the other layers before the mirror is stale.
	maxLayerWait = 3 * time.Second
	// maxHeldBytes bounds the changes that queue up behind it.
	maxHeldBytes = 64 << 20
)

var errLayerBehind = errors.New("fanout: a change is waiting for another layer to catch up")

// join feeds one mirror from an ordinary mirror per layer, so that it never shows part of a batch.
//
// A change appears immediately if its revision is known to be complete: it is a single write, or all
// events of its batch have arrived. Otherwise it is only staged until every layer has reached its
// revision. Later changes queue up in the meantime, or a busy layer would keep moving that goal.
//
// The layers' feeds do the work, one at a time, so a change passes through no further goroutine.
type join struct {
	w       *MirrorWriter
	members []*joinMember
	blocked chan struct{} // one slot: a wait has started

	// mu guards w, the fields below, and those of the members. It is locked after a member's writer.
	mu      sync.Mutex
	started bool              // all members have a state
	skipped uint64            // staged catch-ups may include batches up to this revision
	missing map[uint64]uint32 // for each staged batch, the number of its events that are not
	held    int64             // bytes in the members' queues
	since   time.Time         // when the wait started; zero unless something is staged
	owed    uint64            // a stale mirror is fresh again once it shows this revision
}

// joinMember is the mirror of a layer.
type joinMember struct {
	join   *join
	mirror *Mirror
	latest *State
	queue  []joinStep // from the staged state to latest
}

// joinStep is the changes of one revision, or the result of a catch-up, which cannot be split.
type joinStep struct {
	changes []*Event
	first   uint64 // the lowest revision that it may include
	skipped uint64 // of a catch-up: the highest one
}

// mirrorLayers implements [internal.MirrorLayers].
func mirrorLayers(ctx context.Context, patterns []string, open func(context.Context, string) (*Mirror, error)) (*Mirror, error) {
	j := &join{blocked: make(chan struct{}, 1), missing: make(map[uint64]uint32)}
	opening, abort := context.WithCancel(ctx)
	defer abort()
	var wg sync.WaitGroup
	var failed sync.Once
	var err error
	for _, pattern := range patterns {
		member := &joinMember{join: j}
		j.members = append(j.members, member)
		wg.Go(func() {
			var failure error
			if member.mirror, failure = open(opening, pattern); failure != nil {
				failed.Do(func() { err = failure; abort() })
			}
		})
	}
	if wg.Wait(); err != nil {
		j.closeMembers()
		return nil, err
	}
	return NewMirror(ctx, func(ctx context.Context, w *MirrorWriter) error {
		j.w, w.merger = w, newMerger(parseLayers(patterns))
		return j.run(ctx)
	})
}

func (j *join) closeMembers() {
	for _, m := range j.members {
		m.mirror.Close()
	}
}

// run keeps the mirror up to date until ctx ends or a member closes.
func (j *join) run(ctx context.Context) error {
	ctx, end := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer j.closeMembers()
	defer end(nil)
	for _, m := range j.members {
		if !m.attach() {
			return errTakenOver
		}
		if joined := m.mirror.writer.Load().onLayer.Load(); joined != nil && len(j.members) > 1 {
			(*joined)()
		}
	}
	j.w.OnStale(j.memberErr)
	j.w.OnWait(func() { j.ask(math.MaxUint64) })
	j.mu.Lock()
	j.started = true
	j.judge() // first, because the first Commit returns the mirror
	j.reload()
	j.advance()
	j.mu.Unlock()
	for _, m := range j.members {
		wg.Go(func() {
			for range m.mirror.Staleness(ctx) {
				j.mu.Lock()
				j.judge()
				j.mu.Unlock()
			}
			end(m.mirror.Err())
		})
	}
	j.prompt(ctx)
	return context.Cause(ctx)
}

// prompt makes the members that hold up a change ask their source, until ctx ends. It gives the rest
// of a batch time to arrive first.
func (j *join) prompt(ctx context.Context) {
	for pause := time.Duration(0); timing.Sleep(ctx, pause); {
		j.mu.Lock()
		waited, goal := time.Since(j.since), j.goal()
		idle, expectsEvents := j.since.IsZero(), j.skipped == 0
		j.judge()
		j.mu.Unlock()
		switch pause = 0; {
		case idle:
			select {
			case <-j.blocked:
			case <-ctx.Done():
			}
		case waited < refreshDelay && expectsEvents:
			pause = refreshDelay - waited
		case waited < 10*refreshDelay:
			j.ask(goal)
			pause = refreshDelay
		default: // a member that seems to be ahead may have yet to notice that the store was replaced
			j.ask(math.MaxUint64)
			pause = min(waited, maxLayerWait)
		}
	}
}

// ask requests the current revision for the members that have not reached goal.
func (j *join) ask(goal uint64) {
	for _, m := range j.members {
		if refresh := m.mirror.writer.Load().refresh.Load(); refresh != nil && m.mirror.State().revision < goal {
			(*refresh)()
		}
	}
}

// attach makes the member's writer pass on its commits. It returns false if that has another owner.
func (m *joinMember) attach() bool {
	w := m.mirror.writer.Load()
	if w == nil {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.guard != nil {
		return false
	}
	w.guard = func(_, _ *State, _ error) error { return nil } // the joined mirror's guard judges all layers together
	if w.whyRefused() != nil {
		w.replace()
	}
	m.latest = w.latest
	w.member.Store(m)
	return true
}

// add receives a commit of the member. Its changes up to the revision skipped are a catch-up.
func (m *joinMember) add(next *State, changes []*Event, skipped uint64) {
	j := m.join
	j.mu.Lock()
	defer j.mu.Unlock()
	last := m.latest
	if m.latest = next; !j.started {
		return
	}
	if next.revision < last.revision || clusterid.Differ(last.cluster, next.cluster) || j.held > maxHeldBytes {
		j.reload()
	} else {
		m.enqueue(last.revision, changes, skipped)
	}
	j.advance()
}

// enqueue splits the changes that follow a revision into steps.
func (m *joinMember) enqueue(after uint64, changes []*Event, skipped uint64) {
	if skipped > after {
		m.queue = append(m.queue, joinStep{first: after + 1, skipped: skipped})
	}
	start := len(m.queue)
	for _, e := range changes {
		inCatchUp := skipped > after && e.Revision <= skipped
		if n := len(m.queue); !inCatchUp && (n == start || m.queue[n-1].first != e.Revision) {
			m.queue = append(m.queue, joinStep{first: e.Revision})
		}
		step := &m.queue[len(m.queue)-1]
		step.changes = append(step.changes, e)
		m.join.held += e.bytes()
	}
}

// reload stages the latest state of each member, as if all had caught up.
func (j *join) reload() {
	j.w.Restart()
	j.skipped, j.held, j.w.deleted = j.newest(), 0, 0
	clear(j.missing)
	for i, m := range j.members {
		m.queue, j.w.deleted = nil, max(j.w.deleted, m.latest.deleted)
		j.w.merger.load(i, m.latest, &j.w.entries)
	}
}

// advance stages and commits as many queued steps as it can.
func (j *join) advance() {
	for {
		m := j.earliest()
		if m != nil && m.queue[0].first <= j.goal() {
			j.stage(m)
			continue
		}
		revision, cluster, whole := j.staged()
		if !whole {
			if j.since.IsZero() {
				j.since = time.Now()
				timing.Wake(j.blocked)
			}
			break
		}
		j.skipped, j.since = 0, time.Time{}
		clear(j.missing)
		if m == nil || m.queue[0].mayWait() { // otherwise one commit serves several steps
			j.w.SetClusterID(cluster)
			j.w.Commit(revision)
		}
		if m == nil {
			break
		}
		j.stage(m)
	}
	if j.w.stale.Load() != nil {
		j.judge()
	}
}

// mayWait reports whether other layers may have changes of the same revisions.
func (s *joinStep) mayWait() bool {
	return s.skipped > 0 || len(s.changes) < int(s.changes[0].BatchSize)
}

// earliest returns the member whose queue starts at the lowest revision, or nil if all are empty.
func (j *join) earliest() (earliest *joinMember) {
	for _, m := range j.members {
		if len(m.queue) > 0 && (earliest == nil || m.queue[0].first < earliest.queue[0].first) {
			earliest = m
		}
	}
	return earliest
}

// stage applies the first step of a member's queue.
func (j *join) stage(m *joinMember) {
	step := m.queue[0]
	m.queue[0] = joinStep{}
	m.queue = m.queue[1:]
	j.w.first.add(step.first) // for a catch-up, which may hide changes before its own
	for _, e := range step.changes {
		j.w.Apply(e)
		j.held -= e.bytes()
	}
	if step.skipped > 0 {
		j.skipped = max(j.skipped, step.skipped)
	} else if step.mayWait() {
		j.missing[step.first] = cmp.Or(j.missing[step.first], step.changes[0].BatchSize) - uint32(len(step.changes))
		if j.missing[step.first] == 0 {
			delete(j.missing, step.first)
		}
	}
}

// goal returns the revision that all members must reach before the staged changes can be shown.
func (j *join) goal() uint64 {
	goal := j.skipped
	for revision := range j.missing {
		goal = max(goal, revision)
	}
	return goal
}

// staged returns the revision up to which every change is staged. whole is false if the staged keys
// may include part of a batch, or come from two clusters.
func (j *join) staged() (revision uint64, cluster string, whole bool) {
	revision = math.MaxUint64
	for _, m := range j.members {
		if clusterid.Differ(cluster, m.latest.cluster) {
			return 0, "", false
		}
		cluster, revision = cmp.Or(cluster, m.latest.cluster), min(revision, m.latest.revision)
		if len(m.queue) > 0 {
			revision = min(revision, m.queue[0].first-1)
		}
	}
	return revision, cluster, revision >= j.goal()
}

// newest returns the highest revision that a member has reached.
func (j *join) newest() (revision uint64) {
	for _, m := range j.members {
		revision = max(revision, m.latest.revision)
	}
	return revision
}

// memberErr returns why a member is stale, or nil. It needs no lock.
func (j *join) memberErr() error {
	for _, m := range j.members {
		if why := m.mirror.Stale(); why != nil {
			return why
		}
	}
	return nil
}

// judge updates whether the mirror is stale. When the last member has recovered, the mirror must
// first show what that has brought.
func (j *join) judge() {
	why := j.memberErr()
	if why == nil && !j.since.IsZero() && time.Since(j.since) > maxLayerWait {
		why = errLayerBehind
	}
	if why != nil {
		j.owed = math.MaxUint64
		j.w.Stale(why)
		return
	}
	j.owed = min(j.owed, j.newest())
	if j.since.IsZero() || j.w.latest != nil && j.w.latest.revision >= j.owed {
		j.w.Stale(nil)
	}
}
