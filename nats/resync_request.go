package nats

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/nats-io/nats-server/v2/server/gsl"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats/protocol"
)

// Answers that no watch can use. It asks again.
var (
	// The leader of the known cluster sends beacons, so both use the same subjects.
	errIntruder = errors.New("nats: another cluster with the same subjects replied")
	// Only the next beacon can tell which cluster this is.
	errUnnamed = errors.New("nats: a node running an older version replied, and no beacon from its leader has arrived yet")
)

// part is the part that a watch has in a shared request.
type part struct {
	w      *Watch
	task   resyncTask
	lists  chan struct{} // semaphore that the watch holds while it receives a list of its own; otherwise nil
	healed int           // changes that were missing
	over   bool          // the watch has what it needs, or cannot use the answer
}

// share resyncs watches with as few requests as possible. It returns an error if some of them have to try
// again. Turns is the semaphore that the caller has entered.
func (r *resyncs) share(ctx context.Context, turns chan struct{}, watches []*Watch) (err error) {
	published, heard := r.c.monitor.state()
	var raw, lists, changes []*part
	for _, w := range watches {
		t, due := w.beginResync(published, heard)
		switch p := (&part{w: w, task: t}); {
		case !due:
		case w.o.Raw:
			raw = append(raw, p)
		case t.list:
			if turns == r.lists {
				p.lists = turns
			}
			lists = append(lists, p)
		default:
			changes = append(changes, p)
		}
	}
	return cmp.Or(r.shareAmong(ctx, raw), r.shareAmong(ctx, lists), r.shareAmong(ctx, changes))
}

// shareAmong resyncs watches that are all raw, or all list, or all ask for changes.
func (r *resyncs) shareAmong(ctx context.Context, all []*part) (err error) {
	for _, group := range r.groups(all, patternsBytes(r.c.o.Conn.MaxPayload())) {
		err = cmp.Or(r.shareGroup(ctx, group), err)
	}
	return err
}

// shareGroup resyncs watches with one request.
func (r *resyncs) shareGroup(ctx context.Context, group resyncGroup) error {
	err := r.ask(ctx, group)
	switch {
	case err == nil || ctx.Err() != nil || err == errIntruder || err == errUnnamed:
		return err
	case group.raw() && errors.Is(err, nats.ErrPermissionViolation): // it detects only losses of keys that it has seen before
		for _, p := range group.parts {
			p.w.finishResync(p.task, 0, 0)
		}
		return nil
	case errors.Is(err, ErrGone):
		for _, p := range group.parts {
			if p.task.floor == group.floor() {
				p.w.listAgain(false)
			}
		}
		return nil
	case r.divide(group, err):
		return r.shareAmong(ctx, group.parts)
	case errors.Is(err, &Error{Code: CodeBadRequest}), errors.Is(err, nats.ErrConnectionClosed), errors.Is(err, nats.ErrPermissionViolation): // the same again
		for _, p := range group.parts {
			p.w.fail(err)
		}
		return nil
	}
	return err
}

func (g *resyncGroup) raw() bool { return g.parts[0].w.o.Raw }

// floor returns the revision up to which all watches of the group have every change.
func (g *resyncGroup) floor() uint64 {
	return slices.MinFunc(g.parts, func(a, b *part) int { return cmp.Compare(a.task.floor, b.task.floor) }).task.floor
}

// ask requests the keys of a group, or what has changed among them, and gives each watch what it lacks. A raw watch
// only learns the revision, which shows whether the store was replaced. The leader tells it, whose broker knows the
// subscription by then. So the watch misses nothing above that revision without noticing.
func (r *resyncs) ask(ctx context.Context, group resyncGroup) error {
	request := listRequest{op: "since", patterns: group.patterns, any: true}
	switch {
	case group.raw():
		request.patterns, request.any = group.patterns[:1], false
	case group.parts[0].task.list:
		request.op = "list"
	default:
		request.header = sinceHeader(group.floor())
	}
	if request.header == nil {
		request.header = nats.Header{}
	}
	request.header[protocol.HeaderCluster] = []string{"?"}
	connection := r.c.connection()
	l, err := r.c.changes(ctx, request)
	if err != nil {
		return err
	}
	defer l.Close()
	heard, leads := r.c.monitor.cluster()
	switch {
	case heard == "":
	case l.cluster == "" && !leads:
		return errUnnamed
	case l.cluster != "" && l.cluster != heard && leads:
		return errIntruder
	}
	l.resume.anyState = true
	// This happens once per watch, so the chunks that its consumer keeps alive cannot pile up.
	l.shareValues = len(group.parts) == 1 && group.parts[0].task.first
	for _, p := range group.parts {
		p.task.connection = connection
		p.over = !p.w.beginAnswer(p.task, l.revision, cmp.Or(l.cluster, heard), heard)
	}
	distribute, err := group.distributor(ctx)
	if err != nil {
		return err
	}
	for changes, err := range l.batches {
		if err != nil {
			return err
		}
		distribute(changes, l.resume.at)
		if len(group.parts) == 1 && group.parts[0].over {
			return nil
		}
	}
	for _, p := range group.parts {
		p.finish(ctx, l.revision)
	}
	return nil
}

// distributor returns a function that gives each watch the changes that match its pattern.
func (g *resyncGroup) distributor(ctx context.Context) (func(changes []Change, revision uint64), error) {
	if len(g.patterns) == 1 {
		return func(changes []Change, revision uint64) {
			for _, p := range g.parts {
				p.take(ctx, changes, revision)
			}
		}, nil
	}
	index := gsl.NewSublist[*part]()
	for _, p := range g.parts {
		if err := index.Insert(fanout.PlainBlanks(p.w.pattern), p); err != nil {
			return nil, err // cannot happen, because the pattern was checked
		}
	}
	return func(changes []Change, revision uint64) {
		for i, c := range changes {
			index.Match(fanout.SubjectForm(c.Key), func(p *part) { p.take(ctx, changes[i:i+1], revision) })
		}
	}, nil
}

// take gives the watch changes that it may have missed, from the state at a revision. If the queue of the watch is
// full, its own list waits for the consumer. From a shared answer the watch drops the rest, as if events had found no
// room.
func (p *part) take(ctx context.Context, changes []Change, revision uint64) {
	for len(changes) > 0 && !p.over {
		rest, healed, err := p.w.applyChanges(p.task, changes, revision)
		changes, p.healed = rest, p.healed+healed
		switch {
		case err == errFull && p.lists != nil:
			err = p.waitForRoom(ctx)
		case err == errFull:
			p.w.listAgain(true)
		}
		p.over = err != nil
	}
}

// waitForRoom waits until half of the queue is free. Other watches can list meanwhile.
func (p *part) waitForRoom(ctx context.Context) error {
	<-p.lists
	defer func() { p.lists <- struct{}{} }()
	for {
		if roomy, err := p.w.awaitRoom(p.task); roomy || err != nil {
			return err
		}
		select {
		case <-p.w.room:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (p *part) finish(ctx context.Context, revision uint64) {
	if p.task.list && !p.over {
		for _, key := range p.w.unlisted(p.task, revision) {
			p.take(ctx, []Change{{Op: fanout.Delete, Key: key, Revision: revision}}, revision)
		}
	}
	if p.over {
		return
	}
	if p.task.until > 0 && p.w.gate == nil {
		revision = min(revision, p.task.until)
	}
	p.w.finishResync(p.task, revision, p.healed)
}
