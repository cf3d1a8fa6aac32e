package nats

import (
	"cmp"
	"context"
	"time"

	"github.com/nats-io/nats-server/v2/server/gsl"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats/internal/catchup"
)

// resyncWatch implements [catchup.Watch], without adding methods to the public type.
type resyncWatch struct{ *Watch }

func (w resyncWatch) Pattern() string             { return w.pattern }
func (w resyncWatch) Schedule() *catchup.Schedule { return &w.resync }
func (w resyncWatch) End(err error)               { w.endResync(err) }

func (w resyncWatch) Begin(slot catchup.Slot) (catchup.Member, bool) {
	task, due := w.beginResync(slot.Alone())
	return &member{w: w.Watch, task: task, slot: slot}, due
}

// member implements [catchup.Member]: it is one watch in a request.
type member struct {
	w      *Watch
	task   catchup.Task
	slot   catchup.Slot
	counts replyCounts
	done   bool // the watch has what it needs, or cannot use the reply
}

func (p *member) Pattern() string             { return p.w.pattern }
func (p *member) Task() catchup.Task          { return p.task }
func (p *member) Skip()                       { p.w.finishResync(p.task, 0, false, replyCounts{}) }
func (p *member) Retry(reason catchup.Reason) { p.w.replyFailed(reason) }
func (p *member) Fail(err error)              { p.w.fail(err) }

// resyncClient implements [catchup.Client].
type resyncClient struct{ *Client }

func (c resyncClient) Limits() (int64, bool) { return c.o.Conn.MaxPayload(), c.conn.HasPrivateInbox() }
func (c resyncClient) ForgetDenial()         { c.leaderOnly.Store(0) }

// Fetch requests a group's keys or their changes, and gives each watch what it is missing. A raw
// watch only learns the revision, which shows whether the store was replaced. That request goes to
// the leader, whose NATS server has the subscription by then, so the watch notices every loss above
// that revision.
func (c resyncClient) Fetch(ctx context.Context, group catchup.Group) error {
	members := make([]*member, len(group.Members))
	for i, p := range group.Members {
		members[i] = p.(*member)
	}
	request := listRequest{op: "since", patterns: group.Patterns, any: true, background: true}
	switch group.Kind() {
	case catchup.FetchProof:
		request.patterns, request.any = group.Patterns[:1], false
	case catchup.FetchList:
		request.op = "list"
	default:
		request.header, request.minRevision = sinceHeader(group.Floor()), group.MinRevision()
	}
	if request.header == nil {
		request.header = natsgo.Header{}
	}
	l, err := c.openReply(ctx, members, request)
	if err != nil {
		return err
	}
	defer l.Close()
	l.resume.anyState = true
	// This happens once per watch, so the chunks that its consumer keeps alive cannot pile up.
	l.shareValues = len(members) == 1 && members[0].task.First
	distribute, err := distributor(ctx, members, group.Patterns)
	if err != nil {
		return err
	}
	for changes, err := range l.batches {
		if err != nil {
			return err
		}
		distribute(changes, l.resume.at)
		if len(members) == 1 && members[0].done {
			return nil
		}
	}
	for _, p := range members {
		p.finish(ctx, l.revision, l.resume.at != l.revision)
	}
	return nil
}

// openReply sends a request, checks which cluster has replied, and prepares the watches for the reply.
func (c *Client) openReply(ctx context.Context, members []*member, request listRequest) (*Changes, error) {
	request.header[protocol.HeaderCluster] = []string{"?"}
	l, err := c.changes(ctx, request)
	if err != nil {
		return nil, err
	}
	var heard string
	var leads bool
	c.monitor.withView(func(v *leaderView) { heard, leads = v.last.Cluster, v.leads(time.Now()) })
	switch {
	case heard == "":
	case l.cluster == "" && !leads:
		l.Close()
		return nil, catchup.ErrUnknownCluster
	case l.cluster != "" && l.cluster != heard && leads:
		l.Close()
		return nil, catchup.ErrOtherCluster
	}
	for _, p := range members {
		p.done = !p.w.beginReply(p.task, l.revision, cmp.Or(l.cluster, heard), heard)
	}
	if heard == "" { // a first beacon since then has found the watches without a cluster to compare
		c.monitor.withView(func(v *leaderView) { heard = v.last.Cluster })
		for _, p := range members {
			p.w.checkCluster(heard)
		}
	}
	return l, nil
}

// distributor returns a function that gives each watch the changes that match its pattern.
func distributor(ctx context.Context, members []*member, patterns []string) (func(changes []Change, revision uint64), error) {
	if len(patterns) == 1 {
		return func(changes []Change, revision uint64) {
			for _, p := range members {
				p.apply(ctx, changes, revision)
			}
		}, nil
	}
	index := gsl.NewSublist[*member]()
	for _, p := range members {
		if err := index.Insert(fanout.PlainBlanks(p.w.pattern), p); err != nil {
			return nil, err // cannot happen, because the pattern was checked
		}
	}
	return func(changes []Change, revision uint64) {
		for i, c := range changes {
			index.Match(fanout.SubjectForm(c.Key), func(p *member) { p.apply(ctx, changes[i:i+1], revision) })
		}
	}, nil
}

// apply gives the watch changes from the state at a revision. If the backlog is full, the watch's
// own list waits for the consumer, whereas the rest of a shared reply is dropped, as in an
// overflow.
func (p *member) apply(ctx context.Context, changes []Change, revision uint64) {
	for len(changes) > 0 && !p.done {
		var err error
		changes, err = p.w.applyChanges(p.task, changes, revision, &p.counts)
		switch {
		case err == errFull && p.slot.Alone():
			err = p.waitForRoom(ctx)
		case err == errFull:
			p.w.replyFailed(catchup.ReplyDropped)
		}
		p.done = err != nil
	}
}

// waitForRoom waits until the backlog is at most half full. Other watches can list in the meantime.
func (p *member) waitForRoom(ctx context.Context) error {
	p.slot.Release()
	defer p.slot.Reacquire()
	for {
		room, err := p.w.awaitRoom(p.task)
		if room == nil {
			return err
		}
		select {
		case <-room:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (p *member) finish(ctx context.Context, revision uint64, mixed bool) {
	if p.task.Kind == catchup.FetchList && !p.done {
		for _, key := range p.w.unlisted(p.task) {
			p.apply(ctx, []Change{{Op: fanout.Delete, Key: key, Revision: revision}}, revision)
		}
	}
	if !p.done {
		p.w.finishResync(p.task, revision, mixed, p.counts)
	}
}
