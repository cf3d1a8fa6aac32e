package nats

import (
	"context"
	"errors"
	"fmt"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats/internal/catchup"
)

// WatchFrom starts a watch that returns every change after a position once, in revision order. The
// changes of a batch are queued together, and the last update of each revision has its Revision
// set. Take the position from [Changes.Position] of a list, or from [Watch.Position]. [Synced]
// follows the changes that were made before the call.
//
// The watch remembers no keys, and never skips a change: a node replays what it has missed. If that
// is impossible, the watch ends with [ErrGone], because the consumer is too far behind, a value
// that it lacks was purged, or the store was restored or replaced.
//
// It starts, fails and ends like [Client.Watch]. The error also wraps [fanout.ErrBadOption] for a
// malformed position, and for options other than MaxPending, MaxPendingBytes and Prev.
func (c *Client) WatchFrom(ctx context.Context, pattern, position string, o WatchOptions) (*Watch, error) {
	from, err := clusterid.ParsePosition(position)
	if err != nil {
		return nil, fmt.Errorf("%w: %w; pass the Position of a list or a watch", fanout.ErrBadOption, err)
	}
	if o != (WatchOptions{MaxPending: o.MaxPending, MaxPendingBytes: o.MaxPendingBytes, Prev: o.Prev}) {
		return nil, fmt.Errorf("%w: WatchOptions.Raw, MaxKeys and KeepKeys do not apply to WatchFrom; omit them", fanout.ErrBadOption)
	}
	return c.startWatch(ctx, pattern, o, watchSpec{kind: replayWatch, start: &from})
}

// Replay fetches what the watch lacks. After an error that does not end the watch, the next
// resync continues from the position. A watch with keys makes do with their difference.
func (p *member) Replay(ctx context.Context) error {
	w := p.w
	err := p.replayOnce(ctx, true)
	if errors.Is(err, ErrGone) && w.kind == replayWatch {
		err = p.replayElsewhere(ctx, err)
	}
	unsupported := errors.Is(err, &Error{Code: CodeBadRequest})
	unavailable := unsupported || errors.Is(err, ErrGone) || errors.Is(err, ErrTooLarge)
	switch {
	case err == errFull:
		w.replyFailed(catchup.BacklogFull)
		return nil
	case unavailable && w.kind.heals():
		w.mu.Lock()
		defer w.mu.Unlock()
		w.replays = !unsupported
		w.scheduleResync(catchup.EventsGone)
		return nil
	case unsupported:
		w.fail(fmt.Errorf("nats: this node cannot serve such a replay; upgrade it, or use the default watch: %w", err))
	case unavailable, errors.Is(err, natsgo.ErrConnectionClosed), errors.Is(err, natsgo.ErrPermissionViolation):
		w.fail(err)
	}
	return err
}

// Limits of [member.replayElsewhere].
const (
	// The NATS server picks a node at random, so if only one of three has the events, one watch in
	// 5,000 misses it.
	otherNodeAttempts = 20
	// A rejection can cost a node a scan of its ring, so a fleet that has lost its place gets fewer
	// attempts.
	otherNodeTime = 2 * time.Second
)

// replayElsewhere tries the leader and then any node, after one has replied with gone. A node that
// is new or has crashed holds only the events since its snapshot. If all lack them, the watch just
// ends a little later.
func (p *member) replayElsewhere(ctx context.Context, gone error) error {
	began := time.Now()
	err := p.replayOnce(ctx, false)
	if errors.Is(err, ErrRequestForbidden) {
		err = gone
	}
	for i := 0; i < otherNodeAttempts && errors.Is(err, ErrGone) && time.Since(began) < otherNodeTime; i++ {
		err = p.replayOnce(ctx, true)
	}
	w := p.w
	w.mu.Lock()
	isVerified := w.phase != awaitingReply
	w.mu.Unlock()
	if isVerified {
		return err
	}
	return w.client.explainGone(ctx, w.pattern, *w.start, err)
}

// replayOnce requests the events from any node or from the leader, and queues them. Only a watch
// without keys waits for its consumer. It locks Watch.mu.
func (p *member) replayOnce(ctx context.Context, anyNode bool) error {
	w, group := p.w, catchup.Group{Members: []catchup.Member{p}}
	w.mu.Lock()
	after := w.through
	w.mu.Unlock()
	p.task.Newest = max(p.task.Newest, after)
	request := listRequest{op: "since", patterns: []string{w.pattern}, any: anyNode, background: true}
	request.header, request.minRevision = sinceHeader(after), group.MinRevision()
	request.header.Set(protocol.HeaderReplay, "true")
	if w.o.Prev {
		request.header.Set(protocol.HeaderWithPrev, "true")
	}
	l, err := w.client.openReply(ctx, []*member{p}, request)
	if err != nil {
		return err
	}
	defer l.Close()
	if p.done {
		return nil
	}
	err = l.eachRevision(func(events []*fanout.Event) error {
		if w.o.Prev {
			events = protocol.JoinPrevious(events)
		}
		for {
			if err := p.queue(events); err != errFull || w.kind.heals() {
				return err
			}
			if err := p.waitForRoom(ctx); err != nil {
				return err
			}
		}
	})
	if err == nil {
		w.finishResync(p.task, l.revision, false, p.counts)
	}
	return err
}

// queue passes on the replayed events of one revision. They pass only above the position, like
// published ones, so the two may overlap freely. It locks Watch.mu.
func (p *member) queue(events []*fanout.Event) error {
	w, revision := p.w, events[0].Revision
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil || w.resync.Obsolete(p.task) {
		return errObsolete
	}
	w.noteReplyProgress(revision)
	switch {
	case revision <= w.through:
		return nil
	case w.backlog.full():
		return errFull
	}
	w.deliver(events, true)
	if p.task.Reason != catchup.NoReason || revision <= p.task.Published { // a verification can overtake later events
		p.counts.healed += len(events)
	}
	return nil
}

// eachRevision visits the events of a replay, one complete revision at a time, although that may
// span chunks. It reuses the slice.
func (l *Changes) eachRevision(visit func([]*fanout.Event) error) error {
	var events []*fanout.Event
	for !l.current.Last {
		m, err := l.nextChunk()
		if err != nil {
			return err
		}
		for e, err := range protocol.DecodeBundle(m) {
			if err == nil && len(events) > 0 && e.Revision != events[0].Revision {
				err = visit(events)
				events = events[:0]
			}
			if err != nil {
				return err
			}
			events = append(events, e)
		}
		l.finishChunk(m)
	}
	if len(events) == 0 {
		return nil
	}
	return visit(events)
}
